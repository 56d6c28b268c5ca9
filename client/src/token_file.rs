//! The caller's token. Its file can be replaced while the program runs.

use crate::config::ConfigError;
use claviger_host::private_file::is_accessible_to_other_users;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tonic::Request;
use tonic::metadata::AsciiMetadataValue;
use zeroize::Zeroizing;

/// The size of the longest token that nodes accept.
const TOKEN_BYTES_MAX: usize = 8 << 10;
/// Leaves room for a byte order mark and line ends.
const FILE_BYTES_MAX: usize = TOKEN_BYTES_MAX + 64;
/// The file is read again when the last reading is this old, and when a node refuses the token.
const REREAD_AFTER: Duration = Duration::from_secs(1);

const AUTHORIZATION: &str = "authorization";
const UTF8_BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The value of the header `authorization`.
#[derive(Clone, PartialEq)]
pub(crate) struct BearerToken(AsciiMetadataValue);

impl BearerToken {
    pub(crate) fn add_to<T>(&self, request: &mut Request<T>) {
        request.metadata_mut().insert(AUTHORIZATION, self.0.clone());
    }
}

/// Creates a request for a stream. It copies the token from the request `like`, but not the deadline.
pub(crate) fn new_request_with_token_of<T, U>(like: &Request<T>, message: U) -> Request<U> {
    let mut request = Request::new(message);
    if let Some(token) = like.metadata().get(AUTHORIZATION) {
        request.metadata_mut().insert(AUTHORIZATION, token.clone());
    }
    request
}

/// Removes the deadline from the request for a response stream, which may stay open indefinitely.
pub(crate) fn remove_deadline<T>(request: Request<T>) -> Request<T> {
    new_request_with_token_of(&request, ()).map(|()| request.into_inner())
}

pub(crate) struct TokenFile {
    path: PathBuf,
    newest: Mutex<NewestToken>,
}

#[derive(Clone)]
struct NewestToken {
    /// The last good token.
    token: BearerToken,
    /// The time of the last attempt to read the file.
    tried_at: Instant,
}

impl TokenFile {
    pub(crate) fn load(path: &Path) -> Result<Self, ConfigError> {
        let name = path.to_string_lossy();
        // If the user gave a token in place of a path, do not let the error message print the token.
        if (name.starts_with("claviger_CLAV") || name.starts_with("eyJ")) && !path.exists() {
            let reason = "its name looks like a token: save the token in a file, and name that file";
            return Err(ConfigError::Unreadable("the token file".into(), reason.into()));
        }

        let newest = NewestToken { token: read_token(path)?, tried_at: Instant::now() };
        Ok(TokenFile { path: path.into(), newest: Mutex::new(newest) })
    }

    pub(crate) fn copy(&self) -> Self {
        TokenFile { path: self.path.clone(), newest: Mutex::new(self.lock().clone()) }
    }

    /// Returns the current token. If the file is temporarily unusable, for example while it is being replaced, returns the old token.
    pub(crate) fn current(&self) -> BearerToken {
        let newest = self.lock();
        if newest.tried_at.elapsed() < REREAD_AFTER {
            return newest.token.clone();
        }

        let old = newest.token.clone();
        drop(newest);
        self.reread().unwrap_or(old)
    }

    pub(crate) fn reread(&self) -> Result<BearerToken, ConfigError> {
        let mut newest = self.lock();
        newest.tried_at = Instant::now();

        // Read the path again only if it is not a pipe or another special file, because a pipe can be read only once.
        if fs::metadata(&self.path).ok().is_none_or(|metadata| metadata.is_file()) {
            newest.token = read_token(&self.path)?;
        }
        Ok(newest.token.clone())
    }

    fn lock(&self) -> MutexGuard<'_, NewestToken> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read_token(path: &Path) -> Result<BearerToken, ConfigError> {
    let unreadable = |reason: &str| ConfigError::Unreadable(path.into(), reason.into());
    let io_error = |error: std::io::Error| unreadable(&error.to_string());

    let file = File::open(path).map_err(io_error)?;
    let metadata = file.metadata().map_err(io_error)?;
    let mut bytes = Zeroizing::new(Vec::with_capacity(FILE_BYTES_MAX + 1));
    file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(io_error)?;

    let token = parse_token(&bytes).map_err(unreadable)?;
    // Only access keys must be private. Other tokens expire soon, and Kubernetes mounts its JWTs with mode 0644.
    if is_access_key(token) && metadata.is_file() && is_accessible_to_other_users(path, &metadata) {
        return Err(unreadable(&format!("other users can read this access key; {}", claviger_host::os::MAKE_PRIVATE)));
    }

    let header = Zeroizing::new([&b"Bearer "[..], token].concat());
    let mut value = AsciiMetadataValue::try_from(&header[..]).map_err(|_| unreadable("holds no token"))?;
    value.set_sensitive(true);
    Ok(BearerToken(value))
}

/// An access key has the form `claviger_ID_SECRET`. A login token has one more part.
fn is_access_key(token: &[u8]) -> bool {
    token.starts_with(b"claviger_") && token.split(|byte| *byte == b'_').count() == 3
}

/// Extracts the token from the file's contents. The error messages never quote the contents, because they may be secret.
fn parse_token(file: &[u8]) -> Result<&[u8], &'static str> {
    let token = file.strip_prefix(UTF8_BYTE_ORDER_MARK).unwrap_or(file).trim_ascii();
    match token {
        [] => Err("is empty: there is no token in it"),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Err("is UTF-16 text: save the token as UTF-8"),
        [b'{' | b'"', ..] => Err("is JSON: save only the token, as `jq -r` prints it"),
        _ if token.starts_with(b"-----BEGIN ") => Err("holds a certificate or a key in PEM, not a token"),
        _ if token.len() > TOKEN_BYTES_MAX || file.len() > FILE_BYTES_MAX => {
            Err("is longer than any token; the limit is 8 KiB")
        }
        _ if !token.iter().all(u8::is_ascii_graphic) => Err("must hold only the token, as one word on one line"),
        _ => Ok(token),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};

    #[test]
    fn token_is_read_as_people_save_it() {
        for file in ["a.b.c", "a.b.c\n", "a.b.c\r\n", "\u{feff}a.b.c\r\n", " a.b.c \n\n"] {
            assert_eq!(parse_token(file.as_bytes()), Ok(&b"a.b.c"[..]), "{file:?}");
        }
        for (file, cause) in [
            (&b"\r\n"[..], "is empty"),
            (b"\xff\xfea\0", "UTF-16"),
            (b"{\"value\":\"a.b.c\"}", "is JSON"),
            (b"-----BEGIN PRIVATE KEY-----\n", "PEM"),
            (&[b'a'; TOKEN_BYTES_MAX + 1], "8 KiB"),
            (b"a.b.c\nd.e.f\n", "one word"),
            (b"Bearer a.b.c", "one word"),
        ] {
            assert!(parse_token(file).unwrap_err().contains(cause), "{cause}");
        }
    }

    #[test]
    fn token_follows_a_swapped_link_and_outlasts_a_missing_file() {
        let folder = std::env::temp_dir().join(hex::encode(crate::random::random_bytes::<8>()));
        fs::create_dir(&folder).unwrap();
        let (link, point_at) = (folder.join("token"), |token: &str| {
            fs::write(folder.join(token), token).unwrap();
            fs::set_permissions(folder.join(token), fs::Permissions::from_mode(0o644)).unwrap();
            symlink(token, folder.join("next")).unwrap();
            fs::rename(folder.join("next"), folder.join("token")).unwrap();
        });
        point_at("first");
        let file = TokenFile::load(&link).unwrap();
        let a_second_later = || {
            file.lock().tried_at -= REREAD_AFTER;
            file.current().0
        };
        point_at("second");
        assert_eq!(a_second_later(), "Bearer second");
        point_at("claviger_ID_SECRET");
        assert!(file.reread().err().unwrap().to_string().contains("chmod 600"));
        fs::remove_dir_all(&folder).unwrap();
        assert_eq!(a_second_later(), "Bearer second");
    }

    #[test]
    fn token_in_place_of_its_file_is_not_echoed() {
        let error = TokenFile::load(Path::new("claviger_CLAVA_SECRET")).err().unwrap();
        assert!(!format!("{error} {error:?}").contains("SECRET"));
    }
}
