//! The workload `revocation`: encrypts through Transit at every node, with keys that are new, or that were just disabled or forbidden.

use super::PLAINTEXT;
use super::context::{Answer, CallFailure, WorkloadContext, create_key_request, key_name};
use super::pinned::DEADLINE;
use crate::history::{Call, ClientKind, Operation, Outcome, Revocation};
use crate::run_folder::{LabNode, now};
use claviger_client::{Client, Error, message, v1};
use claviger_harness::Result;
use claviger_harness::http::{HttpConnection, transit_encrypt_request};
use claviger_harness::pki::TestCredentials;
use futures_util::future::try_join_all;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::cell::RefCell;
use std::net::SocketAddrV4;
use std::time::Duration;

const NEW_KEY_PERIOD_MS: u64 = 1_500;
const CALL_PERIOD_MS: u64 = 300;
/// A key is revoked when this many newer keys exist. So a node that was cut off in the meantime still knows the key as usable.
const USABLE_KEYS: usize = 4;
/// The clients go on calling this many revoked keys, which takes longer than any answer may be stale.
const REVOKED_KEYS: usize = 4;
/// Keys with an even number have this prefix, and get disabled. The others lose their grant.
const DISABLED_PREFIX: &str = "to-disable-";

/// By key number, for each key whose creation and grant were acknowledged.
type Revocations = RefCell<Vec<Option<Revocation>>>;

pub async fn run(context: &WorkloadContext) -> Result<()> {
    let keys = Revocations::default();
    let calls = try_join_all(context.run.nodes.iter().map(|node| call_node(context, node, &keys)));
    tokio::try_join!(create_and_revoke_keys(context, &keys), calls).map(drop)
}

fn key_of_number(number: usize) -> String {
    format!("{}{number}", if is_to_disable(number) { DISABLED_PREFIX } else { "to-forbid-" })
}

fn is_to_disable(number: usize) -> bool {
    number.is_multiple_of(2)
}

/// Repeats each step in the next period until it is acknowledged.
async fn create_and_revoke_keys(context: &WorkloadContext, keys: &Revocations) -> Result<()> {
    let administrator = context.library_client(&context.run.keeper, &context.all_addresses())?;
    let (grantee, mut ticker) = (&context.run.services[1].uri, context.scaled_ticker(NEW_KEY_PERIOD_MS));
    while ticker.tick().await {
        let next = keys.borrow().len();
        if let Some(oldest) = next.checked_sub(USABLE_KEYS) {
            let began = keys.borrow_mut()[oldest].get_or_insert(Revocation { began: now(), acknowledged: None }).began;
            if revoke_key(&administrator, grantee, oldest).await.is_err() {
                continue;
            }
            keys.borrow_mut()[oldest] = Some(Revocation { began, acknowledged: Some(now()) });
        }
        if create_and_grant_key(&administrator, grantee, next).await.is_ok() {
            keys.borrow_mut().push(None);
        }
    }
    Ok(())
}

/// Disabled keys share one grant, because an identity can have only 256.
fn grants_for_key(number: usize) -> Vec<v1::Grant> {
    let keys = if is_to_disable(number) { format!("{DISABLED_PREFIX}*") } else { key_of_number(number) };
    vec![message!(v1::Grant { resource: key_name(&keys), rights: vec![v1::Right::Encrypt.into()] })]
}

async fn create_and_grant_key(administrator: &Client, grantee: &str, number: usize) -> Result<(), Error> {
    match administrator.create_key(create_key_request(&key_of_number(number), 0)).await {
        Err(Error::Refused { reason, .. }) if reason == "already_exists" => {}
        created => drop(created?),
    }
    let (tenant, grantee, grants) = ("default".into(), grantee.into(), grants_for_key(number));
    administrator.add_grants(message!(v1::AddGrantsRequest { tenant, grantee, grants })).await.map(drop)
}

async fn revoke_key(administrator: &Client, grantee: &str, number: usize) -> Result<(), Error> {
    if is_to_disable(number) {
        return administrator.disable_key(&key_name(&key_of_number(number))).await.map(drop);
    }
    let (tenant, grantee, grants) = ("default".into(), grantee.into(), grants_for_key(number));
    administrator.remove_grants(message!(v1::RemoveGrantsRequest { tenant, grantee, grants })).await.map(drop)
}

async fn call_node(context: &WorkloadContext, node: &LabNode, keys: &Revocations) -> Result<()> {
    let mut prng = ChaCha8Rng::seed_from_u64(context.run.seed ^ (node.id << 40));
    let (mut ticker, mut connection) = (context.scaled_ticker(CALL_PERIOD_MS), None);
    while ticker.tick().await {
        let count @ 1.. = keys.borrow().len() else { continue };
        let number = prng.random_range(count.saturating_sub(USABLE_KEYS + REVOKED_KEYS)..count);
        let call = context.begin_call(ClientKind::Revocation, Operation::Encrypt, &key_of_number(number));
        let result = encrypt_within(DEADLINE, context, node, &mut connection, &call.key).await;
        let (allow_stale_ms, revocation) = (node.allow_stale_ms(), keys.borrow()[number]);
        context.finish_call(Call { node: Some(node.id), allow_stale_ms, revocation, ..call }, result)?;
    }
    Ok(())
}

/// One call through Transit, as the second service.
pub(super) async fn encrypt_within(
    deadline: Duration,
    context: &WorkloadContext,
    node: &LabNode,
    idle: &mut Option<HttpConnection>,
    key: &str,
) -> Result<Answer, CallFailure> {
    match tokio::time::timeout(deadline, encrypt(context, node, idle, key)).await {
        Ok(Ok((status, body))) => classify_response(status, &body),
        Ok(Err(error)) => Err(CallFailure { outcome: Outcome::Failed, reason: error.to_string() }),
        Err(_) => Err(CallFailure { outcome: Outcome::Failed, reason: "timed out".into() }),
    }
}

/// Keeps the connection in `idle` only after a whole response.
async fn encrypt(
    context: &WorkloadContext,
    node: &LabNode,
    idle: &mut Option<HttpConnection>,
    key: &str,
) -> Result<(u16, String)> {
    let (run, service) = (&context.run, &context.run.services[1]);
    let credentials = TestCredentials { cert: service.cert.clone(), key: service.key.clone() };
    let mut connection = match idle.take() {
        Some(connection) => connection,
        None => {
            HttpConnection::open(SocketAddrV4::new(node.host.ip, run.ports.transit), &run.ca, Some(&credentials))
                .await?
        }
    };
    let response = connection.exchange(&transit_encrypt_request(&key_name(key), PLAINTEXT.as_bytes(), None)).await?;
    *idle = Some(connection);
    Ok(response)
}

/// Transit sends no reason, so this derives the audit log's outcome from the status and the message.
fn classify_response(status: u16, body: &str) -> Result<Answer, CallFailure> {
    let (outcome, reason) = match status {
        200 => return Ok(Answer::default()),
        403 => (Outcome::Refused, "denied"),
        400 if body.contains("the key is disabled") => (Outcome::Refused, "disabled"),
        400 if body.contains("there is no key") => (Outcome::Refused, "not_found"),
        _ => (Outcome::Failed, body),
    };
    Err(CallFailure { outcome, reason: reason.into() })
}
