//! The caller's current certificate. Its files can be replaced while the program runs.

use crate::config::ConfigError;
use crate::tls::{ClientCredentials, TlsFiles, load_credentials};
use std::sync::{Arc, Mutex, PoisonError};

/// The credentials from the last reading of the files.
pub(crate) struct ReloadingCredentials {
    files: TlsFiles,
    domain: Option<String>,
    newest: Mutex<Arc<ClientCredentials>>,
}

impl ReloadingCredentials {
    /// Reads the files for the first time. All of them must be valid.
    pub(crate) fn load(files: TlsFiles, domain: Option<&str>) -> Result<Self, ConfigError> {
        // Try twice: the kubelet may replace all files after we read the certificate and before we read its key.
        let first = load_credentials(&files, domain).or_else(|_| load_credentials(&files, domain))?;
        let newest = Mutex::new(Arc::new(first));
        Ok(ReloadingCredentials { files, domain: domain.map(str::to_owned), newest })
    }

    /// Returns an independent copy that shares no lock with the original.
    pub(crate) fn copy(&self) -> Self {
        let newest = Mutex::new(Arc::new(self.current().copy_without_sessions()));
        ReloadingCredentials { files: self.files.clone(), domain: self.domain.clone(), newest }
    }

    pub(crate) fn current(&self) -> Arc<ClientCredentials> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The current credentials, for a new connection. Reads the files again if a certificate has changed. While the
    /// files cannot be used, as in the middle of a renewal, the old credentials stay in use.
    pub(crate) fn reload_if_changed(&self) -> Arc<ClientCredentials> {
        let known = self.current();
        if known.has_same_certificates_as_files(&self.files) {
            return known;
        }

        let Ok(new) = load_credentials(&self.files, self.domain.as_deref()) else { return known };
        let new = Arc::new(new);
        *self.newest.lock().unwrap_or_else(PoisonError::into_inner) = new.clone();
        new
    }
}
