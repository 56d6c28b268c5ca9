//! The PIN of the node's HSM. A PIN that the token has refused is not tried again, not even after a restart: a few
//! wrong attempts lock a token for good.

use crate::config::Pkcs11Section;
use crate::tls;
use claviger_core::crypto::{SigningKey, constant_time_eq, sha256, sign};
use claviger_core::secret::SecretBytes;
use claviger_pkcs11::Pkcs11Settings;
use std::io::{BufRead, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

const DOMAIN: &[u8] = b"claviger/v1/refused-pin\0";
/// Longest PIN on standard input, in bytes.
const PIN_BYTES_MAX: usize = 4_096;

/// A marker file that remembers rejected PINs. For each PIN, it stores the hash of a signature made with the node's identity key. So
/// only this node can check whether a PIN is in the file.
struct RefusedPinMarker {
    file: PathBuf,
    identity: SigningKey,
}

pub struct PinSource {
    /// The name of the PIN's source in messages, usually a file name.
    from: String,
    read: Box<dyn Fn() -> Result<SecretBytes, String> + Send + Sync>,
}

impl PinSource {
    /// Returns a source that reads the PIN from `file` again for each login.
    pub fn from_file(file: PathBuf) -> PinSource {
        let from = file.display().to_string();
        PinSource { from, read: Box::new(move || tls::read_pin(&file).map_err(|error| error.to_string())) }
    }

    /// Reads the first line of standard input now.
    ///
    /// # Errors
    /// Fails if the line is empty or cannot be read.
    pub fn from_stdin() -> Result<PinSource, String> {
        // Allocate the full capacity now, because a growing buffer would leave copies of the PIN in memory.
        let mut line = Vec::with_capacity(PIN_BYTES_MAX);
        let read = io::stdin().lock().take(PIN_BYTES_MAX as u64).read_until(b'\n', &mut line);
        let line = SecretBytes::from_vec(line);
        let kept = SecretBytes::from_vec(line.expose().trim_ascii_end().to_vec());

        let from = "standard input".to_owned();
        if read.is_err() || kept.size_bytes() == 0 {
            return Err(format!("{from}: no PIN could be read"));
        }
        Ok(PinSource { from, read: Box::new(move || Ok(SecretBytes::from_vec(kept.expose().to_vec()))) })
    }

    pub fn read(&self) -> Result<SecretBytes, String> {
        (self.read)()
    }
}

/// Builds the settings for the HSM key. The node's data folder (`data`) and `identity` are used to remember a rejected PIN.
pub fn pkcs11_settings_with_pin_guard(
    hsm: &Pkcs11Section,
    pin: PinSource,
    data: &Path,
    identity: SigningKey,
) -> Pkcs11Settings {
    let Pkcs11Section { module, token, key, .. } = hsm.clone();
    let marker = Arc::new(RefusedPinMarker { file: data.join("hsm-pin-refused"), identity });
    let source = Arc::new(pin);
    let refusal_marker = marker.clone();
    let refusal_source = source.clone();

    let pin = Box::new(move || {
        let pin = source.read()?;
        if marker.was_refused(&pin).map_err(|error| format!("{}: {error}", marker.file.display()))? {
            let from = &source.from;
            let mark = marker.file.display();
            return Err(format!(
                "{from}: the token has refused this PIN; write the correct PIN, or remove {mark} if the token accepts this PIN \
                 now"
            ));
        }
        Ok(pin)
    });

    let on_pin_refused = Box::new(move || {
        let marked = refusal_source.read().and_then(|pin| refusal_marker.add(&pin).map_err(|e| e.to_string()));
        if let Err(why) = marked {
            tracing::warn!(
                why,
                "cannot record that the token refused the PIN: the node will try this PIN again after a restart"
            );
        }
    });

    Pkcs11Settings { module, token, key, pin, on_pin_refused }
}

impl RefusedPinMarker {
    fn fingerprint(&self, pin: &SecretBytes) -> [u8; 32] {
        let message = SecretBytes::from_vec([DOMAIN, pin.expose()].concat());
        sha256(&[&sign(&self.identity, message.expose()).0]).0
    }

    fn add(&self, pin: &SecretBytes) -> io::Result<()> {
        fs::OpenOptions::new().create(true).append(true).open(&self.file)?.write_all(&self.fingerprint(pin))
    }

    fn was_refused(&self, pin: &SecretBytes) -> io::Result<bool> {
        match fs::read(&self.file) {
            Ok(kept) => Ok(kept.chunks(32).any(|refused| constant_time_eq(refused, &self.fingerprint(pin)))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::secret::Secret32;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_pin_that_was_refused_is_not_tried_again_by_the_next_process() {
        let folder = tempfile::tempdir().unwrap();
        let pin_file = folder.path().join("pin");
        let write = |pin: &str| {
            fs::write(&pin_file, pin).unwrap();
            fs::set_permissions(&pin_file, fs::Permissions::from_mode(0o600)).unwrap();
        };
        let (module, token, key) = ("/usr/lib/hsm.so".into(), "t".into(), Some("k".into()));
        let hsm = Pkcs11Section { module, token, key, pin_file: pin_file.clone(), needed: false };
        let starts = || {
            let identity = SigningKey::from_seed(Secret32::copy_from(&[1; 32]).unwrap());
            pkcs11_settings_with_pin_guard(&hsm, PinSource::from_file(pin_file.clone()), folder.path(), identity)
        };
        let reads = || (starts().pin)().map(|pin| pin.expose().to_vec());
        write("1234\n");
        assert_eq!(reads(), Ok(b"1234".to_vec()));
        (starts().on_pin_refused)();
        assert!(reads().is_err_and(|error| error.contains("the token has refused this PIN")));
        write("4321");
        assert_eq!(reads(), Ok(b"4321".to_vec()));
        (starts().on_pin_refused)();
        write("1234");
        assert!(reads().is_err(), "the first refused PIN is still remembered");
        fs::remove_file(folder.path().join("hsm-pin-refused")).unwrap();
        assert_eq!(reads(), Ok(b"1234".to_vec()), "the operator has removed the marker");
    }
}
