//! Parses the host names and addresses that `--dns` adds to a certificate.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// The maximum length of a DNS name (RFC 1035 §2.3.4).
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// A DNS name or an IP address in a certificate. A client compares it with the host that it connects to.
#[derive(Clone, Debug)]
pub enum Host {
    Name(String),
    Address(IpAddr),
}

impl Host {
    /// Converts a host from an existing certificate, without validating or normalizing the name.
    pub fn from_certificate(text: &str) -> Host {
        text.parse().map_or_else(|_| Host::Name(text.to_owned()), Host::Address)
    }

    /// Returns true if `hosts`, which come from a certificate, include this host.
    pub fn is_among(&self, hosts: &[String]) -> bool {
        let text = self.to_string();
        hosts.iter().any(|host| host.eq_ignore_ascii_case(&text))
    }
}

impl FromStr for Host {
    type Err = &'static str;

    /// Parses an IP address or a DNS name. A name may contain underscores, because Docker Compose generates such names.
    fn from_str(text: &str) -> Result<Host, &'static str> {
        let text = text.trim();
        if let Ok(address) = text.parse() {
            return Ok(Host::Address(address));
        }

        // Clients drop a trailing dot before they compare names.
        let name = text.strip_suffix('.').unwrap_or(text);
        let labels = name.strip_prefix("*.").filter(|rest| rest.contains('.')).unwrap_or(name);
        let is_label = |label: &str| {
            (1..=LABEL_BYTES_MAX).contains(&label.len())
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
        };

        if name.is_empty() {
            Err("a name is empty; separate names with one comma, as in a.example.org,b.example.org")
        } else if name.contains('/') {
            Err("give only the host of a URL, such as keys.example.org")
        } else if name.contains(':') {
            Err("give the host without a port or brackets, such as keys.example.org or fd00::1")
        } else if !name.is_ascii() {
            Err("a DNS name must be plain ASCII; write an international name in Punycode (xn--)")
        } else if labels.contains('*') {
            Err("a wildcard must be the whole first label, followed by at least two more labels, as in *.example.org")
        } else if name.len() > NAME_BYTES_MAX || !labels.split('.').all(is_label) {
            Err(
                "a DNS name has up to 253 characters; each part between its dots must have 1 to 63 letters, digits, _ or hyphens, and cannot start or end with a hyphen",
            )
        } else if labels.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit())) {
            Err("this is not an IP address, and a DNS name cannot end in a number")
        } else {
            Ok(Host::Name(name.to_owned()))
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Name(name) => name.fmt(f),
            Host::Address(address) => address.fmt(f),
        }
    }
}
