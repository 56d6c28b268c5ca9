//! The caller's own certificate, to explain why a node refuses it.

use crate::config::Endpoint;
use crate::error::Error;
use claviger_host::x509::CertificateFields;
use prost_types::Timestamp;
use rustls::AlertDescription;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// A certificate, and the file that it was read from.
#[derive(Clone)]
pub(crate) struct OwnCertificate {
    file: PathBuf,
    /// The issuer and validity period. None if the client cannot parse the certificate, although nodes may still accept it.
    info: Option<IssuerAndValidity>,
}

#[derive(Clone)]
struct IssuerAndValidity {
    issuer: String,
    from: SystemTime,
    until: SystemTime,
}

impl OwnCertificate {
    pub(crate) fn new(file: PathBuf, der: &[u8]) -> Self {
        let info = CertificateFields::from_der(der).map(|fields| IssuerAndValidity {
            issuer: fields.issuer(),
            from: SystemTime::UNIX_EPOCH + Duration::from_millis(fields.not_before_ms()),
            until: SystemTime::UNIX_EPOCH + Duration::from_millis(fields.not_after_ms()),
        });
        OwnCertificate { file, info }
    }

    /// Returns true if the certificate is valid now, according to this machine's clock.
    pub(crate) fn is_valid_now(&self) -> bool {
        let now = SystemTime::now();
        self.info.as_ref().is_none_or(|info| info.from <= now && now <= info.until)
    }

    /// Explains why a node ended the handshake with this alert. Returns None if the alert is not about the certificate.
    pub(crate) fn denied_error_for_tls_alert(&self, node: &Endpoint, alert: AlertDescription) -> Option<Error> {
        let reason = match alert {
            AlertDescription::CertificateExpired => self.describe_validity(),
            AlertDescription::UnknownCA => {
                let issuer = self.info.as_ref().map_or("", |info| &info.issuer);
                format!("that node does not know its issuer, \"{issuer}\"")
            }
            AlertDescription::CertificateRevoked => "it was revoked".into(),
            AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::AccessDenied => format!("the node sent the TLS alert {alert:?}"),
            _ => return None,
        };

        let message = format!("{node} does not accept your certificate {}: {reason}", self.file.display());
        Some(Error::Denied { message })
    }

    /// Describes the certificate's validity period, compared with this machine's clock.
    pub(crate) fn describe_validity(&self) -> String {
        let Some(IssuerAndValidity { from, until, .. }) = &self.info else {
            return "it has expired, or is not valid yet".into();
        };

        let now = SystemTime::now();
        let what = if now > *until {
            "it has expired"
        } else if now < *from {
            "it is not valid yet"
        } else {
            "it has expired, or is not valid yet, by that node's clock"
        };

        let from = format_rfc3339(from);
        let until = format_rfc3339(until);
        let now = format_rfc3339(&now);
        format!("{what}; it is valid from {from} to {until}, and this machine's clock says {now}")
    }
}

/// Formats a time in RFC 3339, without fractions of a second.
fn format_rfc3339(time: &SystemTime) -> String {
    Timestamp { nanos: 0, ..Timestamp::from(*time) }.to_string()
}
