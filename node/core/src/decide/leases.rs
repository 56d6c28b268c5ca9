//! Leases that let learners keep using keys without a leader, under the rule `serve_cut_off`.
//!
//! A learner uses keys without a leader only while it holds a lease, and it stores the lease before it relies on it. So every node
//! can tell from its own records which learners may still answer, even after the rule's duration was shortened or the learner was
//! removed.

use super::draft::build_background_txn;
use super::{ClusterKeyPolicy, TxnContext};
use crate::cluster::member_list::MEMBERS_MAX;
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::drbg::Drbg;
use crate::encrypted_records::read_clear;
use crate::error::InternalError;
use crate::name::{NodeId, Revision};
use crate::record::{RecordKey, RecordView, Table};
use crate::time::UnixMs;
use crate::txn::{Precondition, Put, Txn};

const FORMAT: u16 = 1;
const MINUTE_MS: u64 = 60_000;

pub const LEASE_RENEWAL_MS: u64 = 5 * MINUTE_MS;
/// The holder treats its lease as valid for the `serve_cut_off` duration plus this margin. The margin is needed because the holder may
/// be cut off just before it would renew the lease.
pub const LEASE_HOLDER_SLACK_MS: u64 = LEASE_RENEWAL_MS + MINUTE_MS;
/// The margin that all other nodes add. It is larger than the holder's margin, because cluster time may lag by two minutes when the
/// lease is taken.
const LEASE_SLACK_MS: u64 = LEASE_HOLDER_SLACK_MS + 2 * super::AHEAD_MS_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub node: NodeId,
    /// The holder had applied this revision when it took the lease.
    pub revision: Revision,
    /// The `serve_cut_off` duration at the time when the holder took the lease.
    pub serve_cut_off_ms: u64,
    /// In cluster time.
    pub expires: UnixMs,
}

impl Lease {
    /// Returns how much longer after `now` the holder may still use keys without a leader, in the worst case.
    pub fn time_left_ms(&self, now: UnixMs) -> u64 {
        self.expires.ms_since(now).min(self.serve_cut_off_ms)
    }
}

impl Canonical for Lease {
    fn write(&self, w: &mut Writer) {
        w.u64(self.node.0).u64(self.revision.0).u64(self.serve_cut_off_ms).u64(self.expires.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Lease {
            node: NodeId::read(r)?,
            revision: Revision(r.u64()?),
            serve_cut_off_ms: r.u64()?,
            expires: UnixMs(r.u64()?),
        })
    }
}

struct LeaseList(Vec<Lease>);

impl Canonical for LeaseList {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).list(&self.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("the list of leases has an unknown format"));
        }
        Ok(LeaseList(r.list(MEMBERS_MAX)?))
    }
}

/// The leases are stored unencrypted, so that even a sealed node can report which learners may still answer calls.
fn record_key() -> RecordKey {
    RecordKey::from_number(Table::ApprovalPolicy, 2)
}

/// The leases that have not expired at `now`, in cluster time.
pub fn read_leases(view: &dyn RecordView, now: UnixMs) -> Result<Vec<Lease>, InternalError> {
    let mut leases = read_clear::<LeaseList>(view, &record_key())?.map_or_else(Vec::new, |(list, _)| list.0);
    leases.retain(|lease| lease.expires > now);
    Ok(leases)
}

/// Takes or renews the lease of `node`, which has applied `revision`. The lease's duration comes from the current `serve_cut_off` rule.
pub fn take_lease(
    txn_ctx: &TxnContext<'_>,
    node: NodeId,
    revision: Revision,
    drbg: &mut Drbg,
) -> Result<Txn, InternalError> {
    let serve_cut_off_ms = ClusterKeyPolicy::from_view(txn_ctx.view)?.serve_cut_off_ms;
    let expires = txn_ctx.now.plus_ms(serve_cut_off_ms + LEASE_SLACK_MS);

    replace_lease(txn_ctx, node, Some(Lease { node, revision, serve_cut_off_ms, expires }), drbg)
}

/// Ends the lease of `node`. The node must already have stopped relying on the lease. It does not matter whether it stopped before or
/// after the view of the records was taken.
pub fn end_lease(txn_ctx: &TxnContext<'_>, node: NodeId, drbg: &mut Drbg) -> Result<Txn, InternalError> {
    replace_lease(txn_ctx, node, None, drbg)
}

fn replace_lease(
    txn_ctx: &TxnContext<'_>,
    node: NodeId,
    new: Option<Lease>,
    drbg: &mut Drbg,
) -> Result<Txn, InternalError> {
    let mut leases = read_leases(txn_ctx.view, txn_ctx.now)?;
    leases.retain(|lease| lease.node != node);
    leases.extend(new);

    // These preconditions reject the lease if a concurrent change turns off `serve_cut_off` or removes the holder.
    let relied_on = [ClusterKeyPolicy::record_key(), RecordKey::singleton(Table::MemberList)];
    let preconditions = relied_on.map(|key| Precondition::Exact(key, txn_ctx.view.version(&key))).to_vec();

    let put = Put { key: record_key(), value: LeaseList(leases).to_bytes() };
    Ok(build_background_txn(txn_ctx, preconditions, vec![put], Vec::new(), drbg))
}
