//! Membership workload. An operator issues join tickets, promotes newcomers in place of voters or beside them, and
//! retires old nodes. The changes happen one after the other, at random times, during the planned faults.

use crate::api::{Errand, LOOK};
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::people::watch_next_keyring;
use crate::scene::Scene;
use crate::stranger::propose_as;
use crate::test_cluster::Life;
use bytes::Bytes;
use claviger_core::codec::Canonical;
use claviger_core::decide::{JoinTicketRequest, MemberRoleRequest};
use claviger_core::drbg::Fresh;
use claviger_core::error::Error;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::member_list::Role;
use claviger_core::name::{NodeId, TxnId};
use claviger_core::policy::Operation;
use claviger_core::record::{RecordKey, Table};
use claviger_core::secret::Secret32;
use claviger_core::ticket::{TICKET_MS_MAX, Ticket};
use claviger_core::txn::{Batch, Effect, Precondition, Put, Txn};
use claviger_ledger::Status;
use claviger_proto::peer::v1 as pb;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The id of a node that never joins.
const NOBODY: u64 = 1_000;
/// How long a newcomer tries to join with an invalid ticket.
const IN_VAIN: Duration = Duration::from_secs(30);

/// Joins the nodes of the remote region. Then each newcomer replaces a voter or becomes an additional one, while the
/// load lasts. A cluster that has grown sometimes shrinks again.
pub async fn replace_some(scene: Arc<Scene>) {
    join_far(&scene).await;
    let (dice, growth) = (scene.dice("registrar"), scene.dice("growth of members"));
    for newcomer in scene.cluster.newcomers() {
        tokio::time::sleep(Duration::from_millis(dice.roll(5_000..120_000))).await;
        let beside = scene.plan.grows && growth.once_in(2);
        let change = Change { scene: &scene, newcomer, old: old(&scene, &dice), beside, dice: &dice };
        if scene.is_over() || change.happens().await.is_none() {
            return;
        }
    }
    while scene.cluster.counted().len() as u64 > scene.plan.nodes && growth.once_in(2) {
        tokio::time::sleep(Duration::from_millis(growth.roll(5_000..60_000))).await;
        let gone = old(&scene, &growth);
        // A removal does not use `newcomer`.
        let change = Change { scene: &scene, newcomer: gone, old: gone, beside: false, dice: &growth };
        if change.goes().await.is_none() {
            return;
        }
    }
}

async fn join_far(scene: &Arc<Scene>) {
    let dice = scene.dice("registrar of the far nodes");
    for far in scene.cluster.far() {
        tokio::time::sleep(Duration::from_millis(dice.roll(1_000..60_000))).await;
        let change = Change { scene, newcomer: far, old: far, beside: true, dice: &dice };
        if scene.is_over() || change.joins().await.is_none() {
            return;
        }
        scene.cluster.follows(far);
    }
}

/// Picks a voter to replace or remove. It prefers one that is lost.
fn old(scene: &Scene, dice: &Dice) -> NodeId {
    let (voters, lost) = (scene.cluster.counted(), scene.cluster.lost());
    let gone: Vec<NodeId> = voters.iter().copied().filter(|node| lost.contains(node)).collect();
    let from = if gone.is_empty() || dice.once_in(3) { &voters } else { &gone };
    *dice.pick(from).expect("a cluster has voters")
}

/// A membership change in progress.
struct Change<'a> {
    scene: &'a Arc<Scene>,
    newcomer: NodeId,
    old: NodeId,
    /// True if the newcomer becomes an additional voter. False if it replaces `old`.
    beside: bool,
    dice: &'a Dice,
}

impl Change<'_> {
    /// Joins and promotes the newcomer, and usually retires the voter that it replaces. `None` if the load ends first.
    async fn happens(&self) -> Option<()> {
        let (cluster, new, old) = (&self.scene.cluster, self.newcomer, self.old);
        let how = if self.beside { "beside" } else { "in place of" };
        self.scene.trace.tell(0, &format!("node {new} will join {how} node {old}"));
        self.joins().await?;
        self.falls().await;
        self.votes().await?;
        self.until(|status, _| seat(status, new) == Some(true) && (self.beside || seat(status, old) != Some(true)))
            .await?;
        cluster.seat(new, true);
        self.scene.count(|tally| tally.members[1] += 1);
        self.scene.trace.tell(0, &format!("node {new} votes {how} node {old}"));
        if self.beside {
            return Some(());
        }
        cluster.seat(old, false);
        if self.dice.once_in(4) { Some(()) } else { self.leaves().await }
    }

    /// Joins the newcomer as a learner.
    async fn joins(&self) -> Option<()> {
        let new = self.newcomer;
        let ticket = self.ticket(new, TICKET_MS_MAX).await?;
        self.knocks_in_vain(&ticket).await?;
        self.scene.cluster.admit(new, &ticket);
        self.until(|status, _| seat(status, new) == Some(false)).await?;
        self.scene.count(|tally| tally.members[0] += 1);
        Some(())
    }

    /// Removes a voter without a replacement.
    async fn goes(&self) -> Option<()> {
        let old = self.old;
        self.scene.trace.tell(0, &format!("node {old} will be removed"));
        self.votes_no_more().await?;
        self.until(|status, _| seat(status, old) != Some(true)).await?;
        self.scene.cluster.seat(old, false);
        self.scene.trace.tell(0, &format!("node {old} is no longer a voter"));
        self.leaves().await
    }

    async fn leaves(&self) -> Option<()> {
        let (cluster, old) = (&self.scene.cluster, self.old);
        // In half of all cases, crash the node before it is retired.
        if self.dice.once_in(2) {
            cluster.crash(old).await;
        }
        cluster.retires(old);
        self.retired().await
    }

    /// Sometimes the newcomer first tries a ticket that is for another node, has expired, or is forged. It must not be
    /// admitted.
    async fn knocks_in_vain(&self, good: &str) -> Option<()> {
        let (cluster, dice) =
            (&self.scene.cluster, self.scene.dice(&format!("false tickets of node {}", self.newcomer)));
        let ticket = match dice.roll(0..6) {
            0 => self.ticket(NodeId(NOBODY), TICKET_MS_MAX).await?,
            1 => {
                let short = self.ticket(self.newcomer, 1).await?;
                // Tickets expire by cluster time, which advances at its own pace.
                let over = Ticket::from_text(&short).expect("it was written by a node").expires;
                self.until(|status, _| status.revision.cluster_time >= over).await?;
                short
            }
            2 => {
                let known = Ticket::from_text(good).expect("it was written by a node");
                Ticket { secret: Secret32::of(Fresh::drawn(dice.bytes())), ..known }.to_text()
            }
            _ => return Some(()),
        };
        self.scene.trace.tell(self.newcomer.0, "tries to join with an invalid ticket");
        cluster.admit(self.newcomer, &ticket);
        let since = self.scene.trace.elapsed();
        while self.scene.trace.elapsed() - since < IN_VAIN {
            self.wait().await?;
        }
        let known = |life: &Life| life.node.ledger().roster().is_some_and(|r| r.member(self.newcomer).is_some());
        let inside = cluster.lives().iter().find(|life| known(life)).map(|life| life.id);
        self.scene.board.expect(Invariant::MemberList, inside.is_none(), || {
            format!("node {} joined with an invalid ticket", self.newcomer)
        });
        // Restart it with the valid ticket.
        cluster.admit(self.newcomer, good);
        cluster.crash(self.newcomer).await;
        Some(())
    }

    /// Requests join tickets until a response arrives. A ticket whose response was lost is never used.
    async fn ticket(&self, node: NodeId, good_for_ms: u64) -> Option<String> {
        let req = JoinTicketRequest { node, good_for_ms };
        while !self.scene.is_over() {
            let req = (req.clone(), None);
            let errand = Errand::of_root(self.scene, Operation::CreateJoinTicket, self.dice);
            let given = errand.run(self.somebody(), |life, ctx| {
                Box::pin(async move {
                    life.node.membership().create_join_ticket(ctx, req).await.map(|(ticket, _)| ticket.to_text())
                })
            });
            if let Some(Ok(ticket)) = given.await.answer {
                return Some(ticket);
            }
            tokio::time::sleep(LOOK).await;
        }
        None
    }

    /// Sometimes crashes the newcomer right after it has joined. If other voters are lost, it must then not be
    /// promoted.
    async fn falls(&self) {
        if self.scene.dice(&format!("fall of node {}", self.newcomer)).once_in(3) {
            self.scene.cluster.crash(self.newcomer).await;
        }
    }

    async fn votes(&self) -> Option<()> {
        let in_place_of = (!self.beside).then_some(self.old);
        self.turns(MemberRoleRequest::one(self.newcomer, Role::Voter, in_place_of)).await
    }

    async fn votes_no_more(&self) -> Option<()> {
        self.turns(MemberRoleRequest::one(self.old, Role::Learner, None)).await
    }

    async fn turns(&self, req: MemberRoleRequest) -> Option<()> {
        while !self.is_in_role(req.nodes[0], req.role) {
            let before = self.scene.cluster.starts();
            let errand = Errand::of_root(self.scene, Operation::SetMemberRole, self.dice);
            let asked = req.clone();
            let set = errand.run(self.somebody(), move |life, ctx| {
                Box::pin(async move { life.node.membership().set_member_role(ctx, (asked, None)).await })
            });
            if let Some(Ok(_)) = self.sound("a role change", set.await.answer) {
                self.most_can_vote(&before);
            }
            self.wait().await?;
        }
        Some(())
    }

    /// Checks that a majority of the new voters was up at some time while the change was requested.
    fn most_can_vote(&self, before: &BTreeMap<NodeId, (u64, bool)>) {
        let after = self.scene.cluster.starts();
        let lived = |id: &NodeId| match (before.get(id), after.get(id)) {
            (Some(before), Some(after)) => before.1 || after.1 || before.0 < after.0,
            _ => false,
        };
        let rosters = self.scene.cluster.lives().into_iter().filter_map(|life| life.node.ledger().roster());
        let Some(voters) = rosters.max_by_key(|roster| roster.epoch).map(|roster| roster.voters()) else { return };
        let lived = voters.iter().filter(|id| lived(id)).count();
        self.scene.board.expect(Invariant::MemberList, lived > voters.len() / 2, || {
            format!("{lived} of {} voters were up during a membership change", voters.len())
        });
    }

    /// Retires the old node, and checks that the members who confirmed this reject it.
    async fn retired(&self) -> Option<()> {
        let node = self.old;
        while !self.is_in_role(node, Role::Retired) {
            let before = self.lives();
            let errand = Errand::of_root(self.scene, Operation::RetireMember, self.dice);
            let retired = errand.run(self.somebody(), move |life, ctx| {
                Box::pin(async move { life.node.unsealer().retire_member(ctx, (node, None)).await })
            });
            if let Some(Ok(retired)) = self.sound("a retirement", retired.await.answer) {
                self.nobody_listens(&before, &retired.unconfirmed);
                watch_next_keyring(self.scene, self.scene.cluster.lives().into_iter().next());
            }
            self.wait().await?;
        }
        self.scene.trace.tell(0, &format!("node {node} is retired"));
        self.scene.count(|tally| tally.members[2] += 1);
        self.comes_back().await;
        Some(())
    }

    /// An attacker has the retired node's certificate, disk and old transaction key, and proposes a batch with them.
    /// Then the same batch is proposed with the certificate of a current member.
    async fn comes_back(&self) {
        let (cluster, old) = (&self.scene.cluster, self.old);
        let Some((batch, id, record)) = self.outdated() else { return };
        self.scene.invariants.forged.outdated(id, record);
        let key = cluster.public(old);
        let others = cluster.lives().into_iter().filter(|life| life.id != old && life.node.has_left(&key));
        let to: Vec<Life> = others.collect();
        let Some(life) = self.dice.pick(&to) else { return };
        let line = life.node.ledger().roster().and_then(|roster| roster.member(old).cloned());
        let Some(line) = line else { return };
        let request = self.request(life, (old, line.disk.0), &batch);
        let answer = propose_as(self.scene, cluster.papers(old), life.id, request).await;
        self.scene.invariants.roster.turned_away("a retired node", answer.as_ref().copied());
        let accomplice = (life.id, life.node.ledger().disk_id().0);
        if let Some(other) = to.iter().find(|other| other.id != life.id) {
            let request = self.request(other, accomplice, &batch);
            // The monitor checks on every node, for the rest of the run, that the batch is not applied.
            let _ = propose_as(self.scene, cluster.papers(life.id), other.id, request).await;
        }
    }

    /// A batch that writes one record, signed with the cluster's first transaction key.
    fn outdated(&self) -> Option<(Bytes, TxnId, RecordKey)> {
        let life = self.scene.cluster.lives().into_iter().find(|life| life.node.is_open())?;
        let (view, eye) = (life.node.ledger().view(), self.scene.eye.get()?);
        let (record, id) = (RecordKey::hashed(Table::Denied, self.dice.bytes()), TxnId(self.dice.bytes()));
        let revision = view.revision();
        let txn = Txn {
            id,
            txn_count: revision.txn_count,
            decided_at: revision.cluster_time,
            preconditions: vec![Precondition::Exact(record, 0)],
            puts: vec![Put { key: record, value: self.dice.bytes::<40>().to_vec() }],
            deletes: Vec::new(),
            effect: Effect::Records,
        };
        let header = &view.head()?.header;
        let (lineage, generation) = (header.lineage, header.generation);
        let batch = Batch { lineage, generation, author: self.old, signer: 1, txns: vec![txn] };
        Some((eye.sign(batch).to_bytes().into(), id, record))
    }

    fn request(&self, to: &Life, (sender, disk): (NodeId, [u8; 16]), batch: &Bytes) -> pb::ProposeRequest {
        let lineage = to.node.ledger().lineage().map_or_else(Vec::new, |lineage| lineage.0.to_vec());
        let sender_disk = disk.to_vec().into();
        let feature_level = FeatureLevel::SUPPORTED.0;
        let envelope =
            pb::Envelope { lineage: lineage.into(), sender: sender.0, sender_disk, target: to.id.0, feature_level };
        pb::ProposeRequest { envelope: Some(envelope), batch: batch.clone() }
    }

    fn lives(&self) -> BTreeMap<NodeId, u64> {
        self.scene.cluster.lives().iter().map(|life| (life.id, life.number)).collect()
    }

    /// Checks that each member that confirmed the retirement rejects the retired node. Members that have restarted
    /// since are exempt, because they may have to catch up again.
    fn nobody_listens(&self, before: &BTreeMap<NodeId, u64>, unconfirmed: &[NodeId]) {
        let key = self.scene.cluster.public(self.old);
        let confirmed = |life: &Life| {
            life.id != self.old && before.get(&life.id) == Some(&life.number) && !unconfirmed.contains(&life.id)
        };
        for life in self.scene.cluster.lives().into_iter().filter(confirmed) {
            self.scene.board.expect(Invariant::MemberList, life.node.has_left(&key), || {
                format!("node {} has confirmed that node {} is retired, but still accepts it", life.id, self.old)
            });
        }
    }

    /// Reports an internal error as a violation, and returns the response unchanged.
    fn sound<T>(&self, what: &str, answer: Option<Result<T, Error>>) -> Option<Result<T, Error>> {
        if let Some(Err(Error::Internal(cause))) = &answer {
            self.scene.board.broke(Invariant::Sound, format!("{what} fails with an internal error: {cause}"));
        }
        answer
    }

    fn is_in_role(&self, node: NodeId, role: Role) -> bool {
        let says = |life: &Life| {
            let view = life.node.ledger().view();
            view.roster().and_then(|roster| roster.member(node)).is_some_and(|line| line.role == role)
        };
        self.scene.cluster.lives().iter().any(says)
    }

    /// Waits until a leader has no membership change in progress, and its status meets `condition`.
    async fn until(&self, good: impl Fn(&Status, &Life) -> bool) -> Option<()> {
        loop {
            let leads = |life: &Life| {
                let status = life.node.ledger().status();
                status.leader == Some(life.id) && !status.moving && good(&status, life)
            };
            if self.scene.cluster.lives().iter().any(leads) {
                return Some(());
            }
            self.wait().await?;
        }
    }

    async fn wait(&self) -> Option<()> {
        tokio::time::sleep(LOOK).await;
        (!self.scene.is_over()).then_some(())
    }

    fn somebody(&self) -> NodeId {
        *self.dice.pick(&self.scene.cluster.counted()).expect("a cluster has voters")
    }
}

/// Whether a node is a voter. `None` if it is not in Raft's membership.
fn seat(status: &Status, node: NodeId) -> Option<bool> {
    status.members.iter().find(|(member, _)| *member == node).map(|(_, votes)| *votes)
}
