//! Encrypts and decrypts files and pipes of any size. Reads, sends and writes at the same time, and shows a progress
//! bar. An output file gets its name only when it is complete; after an error or an interrupt it is deleted. SIGKILL
//! leaves a hidden file whose name ends with `.part`; if it holds plaintext, only its owner can read it.

use crate::base64::Encoder;
use crate::commands::crypt::CryptArgs;
use crate::failure::Failure;
use crate::files::{self, ReadableBy, TempFile};
use crate::input::RejoinedInput;
use crate::output::CommandReport;
use claviger_client::{Client, StreamDone, StreamError};
use claviger_host::{os, signals};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::future::Future;
use tokio::io::{AsyncWrite, AsyncWriteExt};

const BAR: &str = "{bar:30} {bytes}/{total_bytes} {bytes_per_sec} {eta}";
const SPINNER: &str = "{spinner} {bytes} {bytes_per_sec}";

/// Encrypts or decrypts one stream.
pub struct StreamTransfer<'a> {
    /// The key's full name.
    pub key: &'a str,
    pub job: &'a CryptArgs,
    /// If true, no progress bar is shown.
    pub quiet: bool,
    /// Who may read the output file.
    pub readers: ReadableBy,
}

impl StreamTransfer<'_> {
    pub async fn encrypt(&self, client: &Client, from: RejoinedInput<'_>) -> Result<CommandReport, Failure> {
        let name = from.name.clone();
        let bar = self.progress_bar(from.bytes);
        let input = bar.wrap_async_read(from.input);

        let pass = async |to: Output| {
            if !self.job.base64 {
                return client.encrypt_stream(self.key, &self.job.context, input, to).await;
            }

            let mut to = Encoder::new(to);
            let done = client.encrypt_stream(self.key, &self.job.context, input, &mut to).await?;
            to.shutdown().await.map_err(StreamError::Write)?;
            Ok(done)
        };

        self.run_transfer_to_file_or_stdout(&name, &bar, pass).await
    }

    pub async fn decrypt(&self, client: &Client, from: RejoinedInput<'_>) -> Result<CommandReport, Failure> {
        let name = from.name.clone();
        let bar = self.progress_bar(from.bytes);
        let input = bar.wrap_async_read(from.input);

        let pass = async |to: Output| client.decrypt_stream(self.key, &self.job.context, input, to).await;
        self.run_transfer_to_file_or_stdout(&name, &bar, pass).await
    }

    async fn run_transfer_to_file_or_stdout(
        &self,
        name: &str,
        bar: &ProgressBar,
        pass: impl AsyncFnOnce(Output) -> Result<StreamDone, StreamError>,
    ) -> Result<CommandReport, Failure> {
        let Some(path) = self.job.output_path() else {
            // Write to a duplicate of standard output, because the standard library's buffer would keep a copy of the data in memory.
            let output = tokio::fs::File::from_std(os::duplicate_stream(std::io::stdout())?);
            let result = run_until_interrupted(pass(Box::new(output))).await;
            bar.finish_and_clear();
            result.map_err(|failure| {
                add_input_name_and_next_step(name, failure, "the output is incomplete: delete it")
            })?;
            return Ok(CommandReport::silent());
        };

        let (file, temp_file) = TempFile::create(path, self.readers)?;
        let out = file.try_clone().map_err(|e| files::file_error(path, e))?;
        let result = run_until_interrupted(pass(Box::new(tokio::fs::File::from_std(out)))).await;
        bar.finish_and_clear();
        result.map_err(|failure| add_input_name_and_next_step(name, failure, "nothing was written; start again"))?;

        temp_file.persist(&file)?;
        Ok(CommandReport::silent())
    }

    /// Draws the bar only if standard error is a terminal.
    fn progress_bar(&self, bytes: Option<u64>) -> ProgressBar {
        let target = if self.quiet { ProgressDrawTarget::hidden() } else { ProgressDrawTarget::stderr() };
        let bar = ProgressBar::with_draw_target(bytes, target);
        let template = if bytes.is_some() { BAR } else { SPINNER };
        bar.with_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()))
    }
}

type Output = Box<dyn AsyncWrite + Unpin>;

/// Adds the name of the input to the error, and sets `next` as the advice on what to do with the output.
fn add_input_name_and_next_step(name: &str, failure: Failure, next: &str) -> Failure {
    let next = failure.next.map_or(next.to_owned(), |also| format!("{also}; {next}"));
    Failure { message: format!("{name}: {}", failure.message), next: Some(next), ..failure }
}

/// Runs the transfer. On SIGINT, SIGTERM or SIGHUP, returns an error, so that the unfinished output file is deleted.
async fn run_until_interrupted(
    transfer: impl Future<Output = Result<StreamDone, StreamError>>,
) -> Result<StreamDone, Failure> {
    let stop = signals::listen_for_stop()?;
    tokio::select! {
        biased;
        reason = stop => Err(Failure::new(reason)),
        result = transfer => Ok(result?),
    }
}
