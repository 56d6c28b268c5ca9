//! Why a caller's certificate or token was refused.

use super::Error;
use std::fmt;

/// Why a certificate or a token does not identify a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unauthenticated {
    NoCertificate,
    BadCertificate,
    NoIdentity,
    /// The certificate has more than one SAN URI.
    SeveralIdentities,
    /// The certificate's SAN URI is not a valid [`crate::spiffe::SpiffeId`].
    ForeignIdentity,
    /// The certificate names a workload, but the cluster's feature level is too low to support workloads.
    WorkloadNeedsUpgrade,
    Token(TokenRefused),
}

/// Why a token is refused. The reasons listed after `Invalid` are returned only if the token's secret or signature is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenRefused {
    Missing,
    /// The request has two tokens that differ.
    Conflicting,
    TooLong,
    Malformed,
    /// The JWT lacks `kid` or `exp`, or has `crit`.
    UnsupportedJwt,
    /// The ID or `kid` is unknown, or the secret, MAC or signature is wrong. The error never reveals which of these is the cause.
    Invalid,
    Expired,
    CredentialExpired,
    NotYetValid,
    TooOld,
    OtherAudience,
    UnknownSubject,
    OtherClaims,
    /// The JWT matches several credentials of its subject, and none of them is more specific than the others.
    Ambiguous,
}

impl TokenRefused {
    pub fn message(self) -> &'static str {
        match self {
            Self::Missing => "this port needs a token, and the request has none",
            Self::Conflicting => "the request has two tokens that differ",
            Self::TooLong => "the token is more than 8 KiB long",
            Self::Malformed => "the token is not an access key, a login token or a JWT",
            Self::UnsupportedJwt => "a JWT needs `kid` and `exp`, and must not have `crit`",
            Self::Invalid => {
                "the token is not valid: its credential is unknown, no issuer has its `iss` and `kid`, or its secret or signature is wrong"
            }
            Self::Expired => "the token has expired",
            Self::CredentialExpired => "the credential has expired; an administrator must create a new one",
            Self::NotYetValid => "the token is not valid yet; check the clocks of its issuer and of this node",
            Self::TooOld => {
                "the JWT is older than the maximum age set for its issuer, or it has no `iat` and is valid for longer than that age"
            }
            Self::OtherAudience => "the JWT's `aud` has none of the audiences that are configured for its issuer",
            Self::UnknownSubject => "the JWT's issuer has no credential for its subject",
            Self::OtherClaims => {
                "the JWT lacks a claim that its subject's credential requires, or the claim has a different value"
            }
            Self::Ambiguous => {
                "the JWT matches several credentials of its subject; an administrator must give them claims that tell them apart"
            }
        }
    }
}

impl From<TokenRefused> for Error {
    fn from(reason: TokenRefused) -> Self {
        Error::Unauthenticated(Unauthenticated::Token(reason))
    }
}

impl fmt::Display for Unauthenticated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Unauthenticated::NoCertificate => "there is no client certificate",
            Unauthenticated::BadCertificate => "the client certificate cannot be parsed",
            Unauthenticated::NoIdentity => "the certificate has no SAN URI",
            Unauthenticated::SeveralIdentities => "the certificate has more than one SAN URI",
            Unauthenticated::ForeignIdentity => {
                "the certificate's SAN URI is not spiffe://{domain}/claviger/{kind}/{name}, and is not a workload's SPIFFE ID either"
            }
            Unauthenticated::WorkloadNeedsUpgrade => {
                "the certificate's SAN URI is not spiffe://{domain}/claviger/{kind}/{name}; other SPIFFE IDs need an \
                 initialized cluster with feature level 7"
            }
            Unauthenticated::Token(reason) => reason.message(),
        })
    }
}

impl std::error::Error for Unauthenticated {}
