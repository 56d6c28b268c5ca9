//! Reads keys from files as people have them: PEM or DER, with or without other blocks around.

use crate::failure::Failure;
use crate::files;
use std::path::Path;
use zeroize::Zeroizing;

const FILE_BYTES_MAX: usize = 64 << 10;

/// The one PEM block of the file whose label ends with `label`; the whole file if it is not PEM.
pub fn der_or_raw(path: &Path, label: &str) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let bytes = files::read(path, FILE_BYTES_MAX)?;
    let has = |text: &[u8]| bytes.windows(text.len()).any(|window| window == text);
    if has(b"B\0E\0G\0I\0N\0") {
        return Err(files::at(path, "is UTF-16 text").next("save it as UTF-8"));
    }
    if !has(b"-----BEGIN ") {
        return Ok(bytes);
    }
    if has(b"ENCRYPTED") {
        return Err(files::at(path, "is encrypted with a passphrase")
            .next("give it as <(openssl pkey -in FILE), which writes no file"));
    }
    if has(b"BEGIN OPENSSH") {
        return Err(
            files::at(path, "is in the format of OpenSSH").next("convert a copy: `ssh-keygen -p -m PKCS8 -f FILE`")
        );
    }
    let mut blocks = pem::parse_many(&bytes).map_err(|_| files::at(path, "is damaged: it is not valid PEM"))?;
    blocks.retain(|block| block.tag().ends_with(label));
    match <[pem::Pem; 1]>::try_from(blocks) {
        Ok([block]) => Ok(Zeroizing::new(block.into_contents())),
        Err(blocks) => {
            Err(files::at(path, format!("has {} whole PEM blocks with a {label}, and must have one", blocks.len())))
        }
    }
}
