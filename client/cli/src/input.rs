//! A command's input: a file, or the standard input.

use crate::base64::Decoder;
use crate::failure::Failure;
use crate::files;
use claviger_host::os::{FileId, duplicate_stream};
use std::io::Cursor;
use std::path::Path;
use tokio::io::{AsyncRead, AsyncReadExt, Chain};
use zeroize::Zeroizing;

type Input = Box<dyn AsyncRead + Unpin>;

/// An input: a file or a pipe.
pub struct InputSource {
    /// The name of the input in messages.
    pub name: String,
    input: Input,
    /// Its length, if that is known.
    bytes: Option<u64>,
}

impl InputSource {
    /// Opens a file. Opens standard input instead if there is no path, or if the path is `-`.
    pub fn open(file: Option<&Path>) -> Result<InputSource, Failure> {
        let Some(path) = file.filter(|path| *path != Path::new("-")) else {
            let input = Box::new(tokio::fs::File::from_std(duplicate_stream(std::io::stdin())?));
            return Ok(InputSource { name: "the standard input".into(), input, bytes: None });
        };

        let file = std::fs::File::open(path).map_err(|e| files::file_error(path, e))?;
        let known = file.metadata().map_err(|e| files::file_error(path, e))?;
        let bytes = known.is_file().then_some(known.len());
        let input = Box::new(tokio::fs::File::from_std(file));
        Ok(InputSource { name: path.display().to_string(), input, bytes })
    }

    /// Reads the first `bytes_max` bytes, or the whole input if it is shorter. The buffer is never reallocated, so no copy of a secret is
    /// left in memory.
    pub async fn read_up_to(&mut self, bytes_max: usize) -> Result<Zeroizing<Vec<u8>>, Failure> {
        let mut head = Zeroizing::new(vec![0; bytes_max]);
        let mut filled = 0;
        while filled < bytes_max {
            match self.input.read(&mut head[filled..]).await {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(e) => return Err(Failure::new(format!("{}: {e}", self.name))),
            }
        }

        head.truncate(filled);
        Ok(head)
    }

    /// Decodes the input from Base64.
    pub fn decode_base64(self) -> InputSource {
        InputSource { input: Box::new(Decoder::new(self.input)), bytes: None, ..self }
    }

    /// Returns the length of the whole input in bytes. `read` is the number of bytes already consumed. If the length is not known, this
    /// reads the input to its end.
    pub async fn total_length(mut self, read: usize) -> Result<u64, Failure> {
        if let Some(bytes) = self.bytes {
            return Ok(bytes);
        }
        let rest = tokio::io::copy(&mut self.input, &mut tokio::io::sink()).await;
        rest.map(|rest| rest + read as u64).map_err(|e| Failure::new(format!("{}: {e}", self.name)))
    }

    /// Returns the whole input, by putting the `head` that was already read back in front.
    pub fn prepend_head(self, head: &[u8]) -> RejoinedInput<'_> {
        RejoinedInput { name: self.name, input: Cursor::new(head).chain(self.input), bytes: self.bytes }
    }
}

pub struct RejoinedInput<'a> {
    pub name: String,
    pub input: Chain<Cursor<&'a [u8]>, Input>,
    pub bytes: Option<u64>,
}

/// Fails if standard output is redirected to the input file. With `>`, the shell has already emptied that file when this program starts.
pub fn check_stdout_is_not_input(file: Option<&Path>) -> Result<(), Failure> {
    let Ok(output) = duplicate_stream(std::io::stdout()) else { return Ok(()) };
    if !is_input_file(file, FileId::of_file(&output)) {
        return Ok(());
    }

    let name = file.map_or("the input".into(), |file| file.display().to_string());
    Err(match output.metadata()?.len() {
        0 => Failure::new(format!("{name} is also the output, and the shell has emptied it"))
            .with_next_step("restore its content from a copy, and write to another file: -o FILE"),
        _ => Failure::new(format!("{name} is also the output")).with_next_step("write to another file: -o FILE"),
    })
}

/// Returns true if the input and `output` are the same regular file.
pub fn is_input_file(file: Option<&Path>, output: Option<FileId>) -> bool {
    let input = match file.filter(|path| *path != Path::new("-")) {
        Some(path) => FileId::of_path(path),
        None => duplicate_stream(std::io::stdin()).ok().and_then(|input| FileId::of_file(&input)),
    };
    input.is_some() && input == output
}
