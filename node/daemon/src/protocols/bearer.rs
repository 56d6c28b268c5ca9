//! Finds the token in a request's headers, and asks the service to check it.

use claviger_core::error::{Error, InvalidRequest, TokenRefused, Unauthenticated};
use claviger_server::{ClientConnection, PresentedCredential, Session};
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderName};

static VAULT_TOKEN: HeaderName = HeaderName::from_static("x-vault-token");

/// Returns the token in `X-Vault-Token` or `Authorization: Bearer`. Ignores other schemes, because they are meant for proxies.
pub fn find_token(headers: &HeaderMap) -> Result<&[u8], TokenRefused> {
    let bearers = headers.get_all(AUTHORIZATION).into_iter().filter_map(|value| {
        let (scheme, token) = value.as_bytes().split_at_checked("Bearer ".len())?;
        scheme.eq_ignore_ascii_case(b"Bearer ").then_some(token)
    });
    let all = headers.get_all(&VAULT_TOKEN).into_iter().map(|value| value.as_bytes()).chain(bearers);
    let mut tokens = all.map(<[u8]>::trim_ascii).filter(|token| !token.is_empty());
    let first = tokens.next().ok_or(TokenRefused::Missing)?;
    if tokens.all(|other| other == first) { Ok(first) } else { Err(TokenRefused::Conflicting) }
}

/// Authenticates the result of [`find_token`]. `stranger` is the unauthenticated session. Returns that session's connection, with
/// its caller set to the identity that the token proves.
///
/// # Errors
/// Fails if the token is missing or invalid. If the node cannot check any tokens, that error takes precedence, so that clients retry.
pub async fn authenticate(stranger: &Session, token: Result<&[u8], TokenRefused>) -> Result<ClientConnection, Error> {
    let presented = PresentedCredential::Token(token.unwrap_or_default());
    match (stranger.authenticate(presented).await, token) {
        (Err(Error::Unauthenticated(_)), Err(why)) => Err(Error::Unauthenticated(Unauthenticated::Token(why))),
        (checked, _) => checked,
    }
}

/// For health checks: fails while the cluster's feature level is too low for tokens.
pub async fn check_feature_level(stranger: &Session) -> Result<(), Error> {
    match authenticate(stranger, Err(TokenRefused::Missing)).await {
        Err(error @ Error::InvalidRequest(InvalidRequest::NeedsUpgrade)) => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token_in(lines: &[(&'static str, &'static str)]) -> Result<Vec<u8>, TokenRefused> {
        let headers = lines.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()));
        find_token(&headers.collect()).map(<[u8]>::to_vec)
    }

    #[test]
    fn either_header_holds_the_token_and_all_must_agree() {
        let (vault, bearer) = ("x-vault-token", "authorization");
        for lines in [
            &[(vault, "a")][..],
            &[(bearer, "bearer  a")],
            &[(vault, "a"), (bearer, "Bearer a")],
            &[(vault, ""), (bearer, "Bearer a")],
            &[(vault, "a"), (bearer, "Basic b")],
        ] {
            assert_eq!(token_in(lines), Ok(b"a".to_vec()), "{lines:?}");
        }
        for lines in [&[][..], &[(vault, "")], &[(bearer, "Bearer")], &[(bearer, "Basic abc")], &[(bearer, "abcdefgh")]]
        {
            assert_eq!(token_in(lines), Err(TokenRefused::Missing), "{lines:?}");
        }
        for lines in [[(vault, "a"), (vault, "b")], [(vault, "a"), (bearer, "Bearer b")]] {
            assert_eq!(token_in(&lines), Err(TokenRefused::Conflicting), "{lines:?}");
        }
    }
}
