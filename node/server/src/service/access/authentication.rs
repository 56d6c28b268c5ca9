//! Authenticates requests that come with a token, exchanges tokens for login tokens, and stores when credentials were used.

use crate::authenticator::{Authenticator, FailedAuthentication, PresentedCredential, VerifiedToken};
use crate::connection::ClientConnection;
use crate::seal::UnsealedKeys;
use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::credential::CredentialId;
use claviger_core::decide;
use claviger_core::error::{Error, InvalidRequest, TokenRefused, Unauthenticated};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::policy::{Caller, Login, Operation};
use claviger_core::secret::SecretBytes;
use claviger_core::time::UnixMs;
use claviger_env::entropy;
use claviger_ledger::LedgerView;

const USES_PER_TRANSACTION: usize = 128;

/// The result of a login. It holds the new credentials in the form that each protocol needs.
pub struct LoginOutput {
    pub id: CredentialId,
    pub expires: UnixMs,
    pub token: SecretBytes,
    pub aws_secret_key: SecretBytes,
    pub aws_session_token: String,
}

impl Service {
    /// Authenticates one request, and returns a copy of the connection that names the request's caller. Writes no audit record.
    ///
    /// # Errors
    /// Returns `Unauthenticated` only after a read index, so that a new credential works on every node at once. A sealed node cannot read
    /// credentials, and returns `Sealed`.
    pub async fn authenticate(
        &self,
        connection: &ClientConnection,
        presented: PresentedCredential<'_>,
    ) -> Result<ClientConnection, Error> {
        self.check_token(connection, presented).await.map_err(|failed| failed.error)
    }

    /// As [`Service::authenticate`], but the error also names the credential of a refused token.
    pub(crate) async fn check_token(
        &self,
        connection: &ClientConnection,
        presented: PresentedCredential<'_>,
    ) -> Result<ClientConnection, FailedAuthentication> {
        let view = self.ledger.view();
        let revision = view.applied_position().revision;
        let mut verified = self.verify_token(presented, &view);
        drop(view);

        if verified.as_ref().is_err_and(|failed| may_pass_with_newer_records(&failed.error)) {
            // Boxed, so that the futures of requests with a valid token stay small.
            Box::pin(self.await_freshness(ReadOptions::default(), self.default_read_timeouts())).await?;
            let view = self.ledger.view();
            if view.applied_position().revision != revision {
                verified = self.verify_token(presented, &view);
            }
        }

        verified.map(|(caller, token)| connection.with_token(caller, token))
    }

    fn verify_token(
        &self,
        presented: PresentedCredential<'_>,
        view: &LedgerView,
    ) -> Result<(Caller, VerifiedToken), FailedAuthentication> {
        let opened = self.seal.unsealed_keys().or_else(|sealed| {
            // Distinguish a node without a cluster from a sealed node.
            self.check_seal_state_permits_operation(Operation::Login).and(Err(sealed))
        })?;
        if view.feature_level() < FeatureLevel::CREDENTIALS {
            return Err(InvalidRequest::NeedsUpgrade.into());
        }

        self.authenticator(&opened, view).verify(presented)
    }

    pub(super) fn authenticator<'a>(&self, opened: &'a UnsealedKeys, view: &'a LedgerView) -> Authenticator<'a> {
        let now = self.env.clock.now();
        Authenticator { cache: &opened.credentials, encrypted_records: opened.encrypted_record_reader(), view, now }
    }

    /// Returns true if this node has applied the deletion of the connection's credential.
    pub fn is_credential_deleted(&self, connection: &ClientConnection) -> bool {
        connection.caller().is_some_and(|caller| caller.is_credential_deleted(&self.ledger.view()))
    }

    /// The login expires at the earliest of these: after `lifetime_ms`, after the credential's login lifetime, when the credential
    /// expires, or when the call's own login token expires. Without the last limit, a stolen login token could renew itself forever.
    pub async fn login(&self, ctx: &RequestContext, lifetime_ms: Option<u64>) -> Result<LoginOutput, Error> {
        if lifetime_ms.is_some_and(|ms| ms < 1_000) {
            return Err(InvalidRequest::BadField("lifetime", "must be at least one second").into());
        }

        let read_view = self.await_view_and_authorize_cluster_call::<Login>(ctx).await?;
        ctx.bind_answer_to_read_view(&read_view);

        let token = ctx.origin().token.as_ref().ok_or(Error::Denied)?;
        let id = token.credential.id;
        let authenticator = self.authenticator(read_view.unsealed_keys()?, &read_view.ledger);
        let secret = &authenticator.open_credential(&id)?.ok_or(TokenRefused::Invalid)?.secret;

        let limit = if token.is_from_login { token.expires } else { token.credential.expires };
        let longest_ms = token.credential.login_ms_max();
        let wanted = authenticator.now.plus_ms(lifetime_ms.map_or(longest_ms, |ms| ms.min(longest_ms)));
        let end = limit.map_or(wanted, |limit| limit.min(wanted)).0 / 1_000;

        Ok(LoginOutput {
            id,
            expires: UnixMs(end * 1_000),
            token: secret.make_login_token(id, end),
            aws_secret_key: secret.derive_aws_session_secret(end).to_secret_bytes(),
            aws_session_token: end.to_string(),
        })
    }

    /// Stores one batch of uses of credentials. Returns true if more may be pending.
    pub(crate) async fn store_batch_of_credential_uses(&self) -> Result<bool, Error> {
        let (uses, txn) = {
            let opened = self.seal.unsealed_keys()?;
            let view = self.ledger.view();
            let uses = opened.credentials.unstored_uses(USES_PER_TRANSACTION);
            if uses.is_empty() {
                return Ok(false);
            }

            let drbg = &mut entropy::new_drbg(&*self.env.entropy);
            let txn = decide::store_credential_uses(&opened.txn_ctx(&view, self.env.clock.now()), &uses, drbg)?;
            (uses, txn)
        };

        if let Some(txn) = txn
            && !self.try_commit_once(txn).await?
        {
            return Ok(false);
        }

        self.seal.unsealed_keys()?.credentials.mark_uses_stored(&uses);
        Ok(uses.len() == USES_PER_TRANSACTION)
    }
}

/// Returns false for refusals that depend only on the token and the clock.
fn may_pass_with_newer_records(error: &Error) -> bool {
    use TokenRefused::{Ambiguous, CredentialExpired, Invalid, OtherAudience, OtherClaims, TooOld, UnknownSubject};
    matches!(
        error,
        Error::Unauthenticated(Unauthenticated::Token(
            Invalid | CredentialExpired | TooOld | OtherAudience | UnknownSubject | OtherClaims | Ambiguous
        ))
    )
}
