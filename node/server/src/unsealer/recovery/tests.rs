//! One of three nodes recovers, alone or with another.

mod region;

use super::{Recovery, RecoveryConsentRequest, RecoveryRequest, is_quorum};
use crate::InitRequest;
use crate::node::{Env, Node};
use crate::test_cluster::{LIMIT, Person, TestCluster, identity_key, opens, simulate};
use crate::unsealer::resharing::tests::agreed;
use claviger_core::custody::ceremony::ShareWhy;
use claviger_core::custody::key_slot::SlotKind;
use claviger_core::decide;
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::name::NodeId;
use claviger_core::policy::Operation;
use claviger_env::memory_disk::MemoryDisk;
use claviger_env::network::{Frame, FrameKind, PeerCertificate};
use claviger_env::{entropy, runtime};
use claviger_ledger::{RaftRole, Restored};
use claviger_proto::peer::v1 as peer;
use futures_util::{poll, stream};
use prost::Message;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The message of the refusal.
fn wanted<T>(answer: Result<T, Error>) -> &'static str {
    match answer.err() {
        Some(Error::InvalidRequest(
            InvalidRequest::BadRequest(why) | InvalidRequest::Unmet(why) | InvalidRequest::InTheWay(_, why),
        )) => why,
        Some(Error::InvalidRequest(InvalidRequest::NoCeremony)) => "nothing is asked for",
        Some(other) => panic!("{other:?}"),
        None => "nothing",
    }
}

impl TestCluster {
    async fn begins(&self, n: u64) -> Result<Recovery, Error> {
        let node = self.node(n);
        let ctx = node.service().ctx(Some(&self.admin.der), Operation::BeginRecovery);
        node.unsealer().begin_recovery(&ctx, RecoveryRequest::default()).await
    }

    /// As [`TestCluster::begins`], with nodes that stay.
    async fn begins_with(&self, n: u64, stay: &[u64]) -> Result<Recovery, Error> {
        let node = self.node(n);
        let ctx = node.service().ctx(Some(&self.admin.der), Operation::BeginRecovery);
        let stay = stay.iter().copied().map(NodeId).collect();
        node.unsealer().begin_recovery(&ctx, RecoveryRequest { stay, ..RecoveryRequest::default() }).await
    }

    async fn rehearses(&self, n: u64) -> Result<Recovery, Error> {
        let node = self.node(n);
        let ctx = node.service().ctx(Some(&self.admin.der), Operation::BeginRecovery);
        node.unsealer().begin_restore_rehearsal(&ctx).await
    }

    async fn shows(&self, n: u64) -> Result<Recovery, Error> {
        let node = self.node(n);
        let ctx = node.service().ctx(Some(&self.admin.der), Operation::GetRecovery);
        node.unsealer().get_recovery(&ctx, ()).await
    }

    /// A custodian signs the mandate that the node has requested.
    async fn consents(&self, n: u64, custodian: usize, recovery: &Recovery) -> Result<Recovery, Error> {
        let (node, who, share) = (self.node(n), &self.custodians[custodian], &self.shares[custodian]);
        let mandate = recovery.gathering.mandate();
        let req = RecoveryConsentRequest { mandate: mandate.digest(), consent: who.agrees(&mandate.digest(), share) };
        let ctx = node.service().ctx(Some(&who.der), Operation::ConsentToRecovery);
        node.unsealer().consent_to_recovery(&ctx, req).await
    }

    /// Node 1 gets its mandate and restarts.
    async fn recovery_grant(&self) -> Arc<Node> {
        self.is_let_go_on(1).await
    }

    /// Node `n` gets its mandate and restarts.
    async fn is_let_go_on(&self, n: u64) -> Arc<Node> {
        self.cut(&[n]);
        let recovery = self.begins(n).await.unwrap();
        self.consents(n, 0, &recovery).await.unwrap();
        assert!(self.consents(n, 1, &recovery).await.unwrap().given);
        assert!(self.node(n).ended().await.why.contains("the custodians have given their mandate"));
        self.kill(n);
        let node = self.start(n).await;
        assert!(node.ledger().recovery_grant().is_some());
        node
    }

    fn leader(&self) -> u64 {
        let leads = |n: &u64| self.node(*n).ledger().status().role == RaftRole::Leader;
        (1..=3).find(leads).expect("somebody leads")
    }
}

#[test]
fn nobody_agrees_any_more_when_most_voters_answer_again() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        assert!(wanted(cluster.begins(1).await).contains("still answer"));
        cluster.cut(&[1]);
        let recovery = cluster.begins(1).await.unwrap();
        assert!(!cluster.consents(1, 0, &recovery).await.unwrap().given);
        cluster.cut(&[]);
        assert!(wanted(cluster.consents(1, 1, &recovery).await).contains("still answer"));
        assert_eq!(wanted(cluster.shows(1).await), "nothing is asked for");
        cluster.cut(&[1]);
        assert_eq!(wanted(cluster.consents(1, 1, &recovery).await), "nothing is asked for", "it is over for good");
        let anew = cluster.begins(1).await.unwrap();
        assert_eq!(anew.gathering.signed().signed.len(), 0);
        assert!(cluster.consents(1, 1, &recovery).await.is_err(), "that was another one");
        let twice = (cluster.consents(1, 0, &anew).await.is_ok(), cluster.consents(1, 0, &anew).await.err());
        assert!(
            matches!(twice, (true, Some(Error::InvalidRequest(InvalidRequest::Share(why)))) if why.why == ShareWhy::Duplicate)
        );
        assert!(cluster.consents(1, 2, &anew).await.unwrap().given);
    });
}

#[test]
fn no_generation_begins_when_most_voters_answer_again() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        let node = cluster.recovery_grant().await;
        node.ledger().read_index(LIMIT).await.unwrap();
        cluster.cut(&[]);
        assert!(wanted(opens(&cluster, &node).await).contains("still answer"));
        assert_eq!((node.ledger().chain().generation(), node.is_open()), (1, false));
        let other = cluster.node(2);
        other.ledger().read_index(LIMIT).await.unwrap();
        assert_eq!(other.ledger().chain().generation(), 1, "most voters go on without it");
        cluster.cut(&[1]);
        opens(&cluster, &node).await.unwrap();
        assert_eq!((node.ledger().chain().generation(), node.is_open()), (2, true));
    });
}

/// The leader has written new shares to its log just before all others are lost.
#[test]
fn a_recovery_grant_by_shares_that_the_log_has_replaced_makes_room_for_another() {
    simulate(async {
        let mut cluster = TestCluster::founded().await;
        let last = cluster.leader();
        let node = cluster.node(last);
        opens(&cluster, &node).await.unwrap();
        let dealt = agreed(&cluster, &node).await;
        let (service, unsealer) = (node.service(), node.unsealer());
        let next = unsealer.next_root(None).await.unwrap();
        let swap = {
            let (opened, view) = (service.seal.opened().unwrap(), node.ledger().view());
            let txn_ctx = opened.txn_ctx(&view, service.env.clock.now());
            decide::finish_resharing(&txn_ctx, &next, &mut entropy::drbg(&*service.env.entropy)).unwrap().unwrap()
        };
        cluster.cut(&[last]);
        assert!(service.bookkeeping(swap).await.is_err(), "nobody confirms it");
        drop(node);
        let node = cluster.is_let_go_on(last).await;
        node.ledger().read_index(LIMIT).await.unwrap();
        cluster.shares = dealt.shares;
        assert!(wanted(opens(&cluster, &node).await).contains("a mandate that follows"));
        assert_eq!((node.ledger().chain().generation(), node.is_open()), (1, false));
        drop(node);
        let node = cluster.is_let_go_on(last).await;
        assert!(wanted(cluster.begins(last).await).contains("open it"), "it has a good one now");
        node.ledger().read_index(LIMIT).await.unwrap();
        opens(&cluster, &node).await.unwrap();
        assert_eq!((node.ledger().chain().generation(), node.is_open()), (2, true));
    });
}

#[test]
fn there_is_no_second_survivor_where_the_first_one_can_be_reached() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        let first = cluster.recovery_grant().await;
        cluster.kill(3);
        cluster.cut(&[]);
        assert!(wanted(cluster.begins(2).await).contains("has a mandate already"));
        cluster.cut(&[1]);
        let recovery = cluster.begins(2).await.unwrap();
        cluster.cut(&[]);
        assert!(wanted(cluster.consents(2, 0, &recovery).await).contains("has a mandate already"));
        cluster.cut(&[1]);
        let recovery = cluster.begins(2).await.unwrap();
        cluster.consents(2, 0, &recovery).await.unwrap();
        assert!(cluster.consents(2, 1, &recovery).await.unwrap().given);
        cluster.kill(2);
        let second = cluster.start(2).await;
        second.ledger().read_index(LIMIT).await.unwrap();
        cluster.cut(&[]);
        first.ledger().read_index(LIMIT).await.unwrap();
        for node in [&first, &second] {
            assert!(wanted(opens(&cluster, node).await).contains("has a mandate already"));
        }
        cluster.kill(2);
        opens(&cluster, &first).await.unwrap();
        let second = cluster.start(2).await;
        second.ledger().read_index(LIMIT).await.unwrap();
        assert!(wanted(opens(&cluster, &second).await).contains("belongs to a later generation"));
        assert_eq!(second.ledger().chain().generation(), 1);
    });
}

#[test]
fn whoever_goes_on_alone_hears_nothing_but_how_the_cluster_stands() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        let node = cluster.recovery_grant().await;
        let from = PeerCertificate { key: identity_key(2).public(), claims: NodeId(2) };
        for kind in FrameKind::ALL {
            let told = node.listener().handle(from, Frame { kind, body: bytes::Bytes::new() }).await;
            let turned = told.is_err_and(|why| why.contains("continues alone"));
            assert_eq!(turned, kind != FrameKind::Discovery, "{kind:?}");
        }
    });
}

#[test]
fn the_opening_goes_on_though_whoever_brought_the_last_share_has_left() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        let node = cluster.recovery_grant().await;
        let (service, unsealer) = (node.service(), node.unsealer());
        node.ledger().read_index(LIMIT).await.unwrap();
        let view = node.ledger().view();
        unsealer.host_ceremony(&cluster.admin.identity, &view).unwrap();
        unsealer.take_share(&cluster.offer(&node, 0), &view).await.unwrap();
        let last = cluster.offer(&node, 1);
        {
            let mut call = Box::pin(unsealer.take_share(&last, &view));
            let taken = || unsealer.ceremony.lock().as_ref().unwrap().over(service.env.clock.now());
            let until = runtime::now() + LIMIT;
            while !taken() {
                assert!(until.remaining() > Duration::ZERO, "the share is not taken");
                assert!(poll!(&mut call).is_pending(), "the generation takes its time to begin");
                runtime::sleep(Duration::from_millis(1)).await;
            }
            assert!(!node.is_open());
        }
        let mut open = service.seal.follow();
        let opened = runtime::timeout(LIMIT, open.until(|open| open.then_some(()))).await;
        assert!(matches!(opened, Ok(Ok(()))), "it opens all the same");
        assert_eq!((node.ledger().chain().generation(), node.ledger().recovery_grant().is_some()), (2, false));
    });
}

/// Node 3 has a new disk, and a snapshot of the present cluster.
async fn restored() -> (TestCluster, Arc<Node>, Restored) {
    let cluster = TestCluster::founded().await;
    let (ledger, proof) = (cluster.node(1).ledger().clone(), cluster.node(1).ledger().proof().unwrap());
    let restored = Restored {
        header: ledger.image().unwrap().unwrap().header().clone(),
        chain: (*ledger.chain()).clone(),
        links: proof.links,
        custodians: cluster.node(1).service().custodians(&ledger.view()).unwrap(),
        slots: decide::slots(&ledger.view()).unwrap(),
        audit_heads: proof.audit_heads,
    };
    let new = TestCluster {
        worlds: [(3, Env { disk: Arc::new(MemoryDisk::default()), ..cluster.worlds[&3].clone() })].into(),
        ..cluster
    };
    new.kill(3);
    let node = new.start(3).await;
    *node.unsealer().restored.lock() = Some(restored.clone());
    (new, node, restored)
}

/// Node 9 runs on a new host, with the snapshot that node 1 has saved.
async fn with_a_copy() -> TestCluster {
    let mut cluster = TestCluster::founded().await;
    cluster.adds_host(9);
    let (saving, restoring) = (cluster.node(1).service().clone(), cluster.start(9).await.service().clone());
    let ctx = saving.ctx(Some(&cluster.admin.der), Operation::SaveSnapshot);
    let mut file = saving.save_snapshot(&ctx, ()).await.unwrap();
    let pieces = std::iter::from_fn(|| file.piece().unwrap()).map(|piece| Ok(piece.into()));
    let pieces: Vec<Result<bytes::Bytes, Error>> = pieces.collect();
    let ctx = restoring.ctx(Some(&cluster.admin.der), Operation::RestoreSnapshot);
    cluster.node(9).unsealer().restore_snapshot(&ctx, stream::iter(pieces)).await.unwrap();
    cluster
}

#[test]
fn refuses_a_restore_beside_a_member_that_refuses_the_handshake() {
    simulate(async {
        let cluster = with_a_copy().await;
        cluster.cut(&[9]);
        cluster.hub.handshakes.lock().insert(2);
        assert!(wanted(cluster.begins(9).await).contains("speaks TLS at its address"));
        cluster.hub.handshakes.lock().clear();
        let answers = cluster.begins(9).await.unwrap().answers;
        assert_eq!(answers.iter().map(|answer| answer.node.0).collect::<Vec<_>>(), [1, 2, 3]);
    });
}

#[test]
fn refuses_to_rehearse_a_restore_where_the_cluster_can_be_reached() {
    simulate(async {
        let cluster = with_a_copy().await;
        assert!(wanted(cluster.rehearses(1).await).contains("no snapshot to rehearse with"));
        (2..=3).for_each(|n| cluster.kill(n));
        assert!(wanted(cluster.rehearses(9).await).contains("belongs to the real cluster"), "one node is enough");
        cluster.cut(&[9]);
        let recovery = cluster.rehearses(9).await.unwrap();
        assert!(
            wanted(cluster.begins(9).await).contains("add --rehearsal"),
            "the custodians were asked for that alone"
        );
        cluster.cut(&[]);
        assert!(wanted(cluster.consents(9, 0, &recovery).await).contains("belongs to the real cluster"));
        assert_eq!(wanted(cluster.shows(9).await), "nothing is asked for");
    });
}

#[test]
fn a_rehearsal_opens_a_copy_that_tells_no_node_anything_and_ends_when_it_reaches_one() {
    simulate(async {
        let cluster = with_a_copy().await;
        cluster.cut(&[9]);
        let recovery = cluster.rehearses(9).await.unwrap();
        assert!(recovery.gathering.mandate().is_rehearsal());
        cluster.consents(9, 0, &recovery).await.unwrap();
        assert!(cluster.consents(9, 1, &recovery).await.unwrap().given);
        cluster.node(9).ended().await;
        cluster.kill(9);
        let node = cluster.start(9).await;
        node.ledger().read_index(LIMIT).await.unwrap();
        assert!(wanted(cluster.rehearses(9).await).contains("has its mandate already: open it"));
        let from = PeerCertificate { key: identity_key(1).public(), claims: NodeId(1) };
        let deaf = async || {
            for kind in FrameKind::ALL {
                let told = node.listener().handle(from, Frame { kind, body: bytes::Bytes::new() }).await;
                assert_eq!(told, Err("this node only rehearses a restore".into()), "{kind:?}");
            }
        };
        deaf().await;
        opens(&cluster, &node).await.unwrap();
        assert_eq!((node.ledger().chain().generation(), node.is_open()), (2, true));
        deaf().await;
        let ctx = node.service().ctx(Some(&cluster.admin.der), Operation::SaveSnapshot);
        assert!(wanted(node.service().save_snapshot(&ctx, ()).await.map(drop)).contains("save the real cluster"));
        let ctx = node.service().ctx(Some(&cluster.admin.der), Operation::CreateJoinTicket);
        let req = decide::JoinTicketRequest { node: NodeId(10), good_for_ms: 60_000 };
        let ticket = node.membership().create_join_ticket(&ctx, (req, None)).await;
        assert!(wanted(ticket).contains("takes no changes"));
        cluster.cut(&[]);
        assert!(node.ended().await.why.contains("has reached the real cluster"));
        let real = cluster.node(1);
        opens(&cluster, &real).await.unwrap();
        assert_eq!((real.ledger().chain().generation(), real.is_open()), (1, true), "the real cluster goes on");
    });
}

#[test]
fn nobody_is_asked_to_go_on_with_a_snapshot_that_shares_alone_do_not_open() {
    simulate(async {
        let (cluster, node, mut restored) = restored().await;
        let mut of_hsm = restored.slots[0].clone();
        (of_hsm.number, of_hsm.half) = (2, true);
        of_hsm.kind = SlotKind::Hsm { node: NodeId(1), seal_epoch: 0 };
        restored.slots.push(of_hsm);
        *node.unsealer().restored.lock() = Some(restored);
        (1..=2).for_each(|n| cluster.kill(n));
        assert_eq!(
            node.unsealer().found_state(&BTreeSet::new()).await.map(drop),
            Err(UnavailableReason::WithoutHsm.into())
        );
    });
}

#[test]
fn nothing_is_founded_beside_a_restored_snapshot() {
    simulate(async {
        let (new, node, _) = restored().await;
        let req = || InitRequest {
            threshold: 2,
            custodians: new.custodians.iter().map(Person::keys).collect(),
            administrators: vec![new.admin.identity.clone()],
            grants: vec![],
            unproven: true,
            approvals: None,
        };
        assert!(wanted(node.init(req()).await.map(drop)).contains("a node that holds no restored snapshot"));
        let enrol = peer::Enrol { cluster: "test".into(), region: "here".into(), nonce: vec![1; 32].into() };
        let body = peer::FoundRequest { step: Some(peer::found_request::Step::Enrol(enrol)) }.encode_to_vec();
        let asked = |body: Vec<u8>| {
            let from = PeerCertificate { key: identity_key(2).public(), claims: NodeId(2) };
            node.listener().handle(from, Frame { kind: FrameKind::Init, body: body.into() })
        };
        assert!(asked(body.clone()).await.unwrap_err().contains("a restored snapshot"));
        *node.unsealer().restored.lock() = None;
        assert!(asked(body).await.is_ok(), "nor is it in anybody's way when it is gone");
    });
}

#[test]
fn whoever_was_told_of_links_that_it_does_not_have_asks_for_no_recovery_grant() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        cluster.hub.deaf.lock().insert(3);
        let first = cluster.node(1);
        opens(&cluster, &first).await.unwrap();
        let ctx = first.service().ctx(Some(&cluster.admin.der), Operation::SealAll);
        first.unsealer().seal_all(&ctx, ()).await.unwrap();
        let behind = cluster.node(3);
        let until = runtime::now() + LIMIT;
        while !behind.ledger().is_behind_its_chain() {
            assert!(until.remaining() > Duration::ZERO, "it does not hear that it is behind");
            runtime::sleep(Duration::from_millis(100)).await;
        }
        cluster.cut(&[3]);
        assert!(wanted(cluster.begins(3).await).contains("changes that this node does not have"));
        cluster.kill(3);
        cluster.start(3).await;
        assert!(cluster.begins(3).await.is_ok(), "whoever told it is lost, and it is started again");
    });
}

/// Restarts node 1 without its audit log.
async fn without_its_book(cluster: &TestCluster) -> Arc<Node> {
    cluster.kill(1);
    let disk = &cluster.worlds[&1].disk;
    for file in disk.files().unwrap().iter().filter(|name| name.starts_with("audit-")) {
        disk.remove(file).unwrap();
    }
    cluster.start(1).await
}

fn has_lost_its_book<T>(answer: Result<T, Error>) -> bool {
    answer.err() == Some(UnavailableReason::AuditLogLost.into())
}

#[test]
fn who_could_not_be_opened_afterwards_asks_for_no_recovery_grant() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        opens(&cluster, &cluster.node(1)).await.unwrap();
        cluster.keeps_books().await;
        cluster.cut(&[1]);
        assert!(cluster.begins(1).await.is_ok());
        without_its_book(&cluster).await;
        assert!(has_lost_its_book(cluster.begins(1).await));
    });
}

#[test]
fn who_could_not_be_opened_afterwards_begins_no_generation() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        opens(&cluster, &cluster.node(1)).await.unwrap();
        cluster.keeps_books().await;
        cluster.recovery_grant().await;
        let node = without_its_book(&cluster).await;
        node.ledger().read_index(LIMIT).await.unwrap();
        assert!(has_lost_its_book(opens(&cluster, &node).await));
        assert_eq!((node.ledger().chain().generation(), node.ledger().recovery_grant().is_some()), (1, true));
    });
}

#[test]
fn a_voter_that_comes_back_keeps_the_survivor_from_going_on_until_it_is_gone() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        let node = cluster.recovery_grant().await;
        cluster.kill(3);
        cluster.cut(&[]);
        assert!(wanted(cluster.begins(2).await).contains("has a mandate already"));
        assert!(wanted(opens(&cluster, &node).await).contains("has come back, and may have found other voters"));
        cluster.kill(2);
        opens(&cluster, &node).await.unwrap();
        assert_eq!((node.ledger().chain().generation(), node.is_open()), (2, true));
    });
}

#[test]
fn who_comes_back_with_more_keeps_the_survivor_from_going_on() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        let node = cluster.recovery_grant().await;
        let first = cluster.node(2);
        opens(&cluster, &first).await.unwrap();
        let ctx = first.service().ctx(Some(&cluster.admin.der), Operation::SealAll);
        first.unsealer().seal_all(&ctx, ()).await.unwrap();
        cluster.kill(3);
        cluster.cut(&[]);
        assert!(wanted(opens(&cluster, &node).await).contains("has a longer log"));
        assert_eq!(node.ledger().chain().generation(), 1);
        cluster.kill(1);
        assert!(cluster.begins(2).await.is_ok(), "that one goes on, when this one is switched off");
    });
}

#[test]
fn a_revision_that_was_never_reached_is_refused_at_once() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        let service = cluster.node(1).service().clone();
        let reached = service.ledger.read_index(LIMIT).await.unwrap().sequence;
        let read = |min_revision, allow_stale_ms| {
            let service = service.clone();
            async move {
                let began = runtime::now();
                let read = service.reading(crate::service::ReadOptions { min_revision, allow_stale_ms }).await;
                (read.err(), runtime::now() - began)
            }
        };
        for stale_ms in [0, 2_000] {
            assert_eq!(read(reached, stale_ms).await.0, None);
            let (told, took) = read(reached + 1_000, stale_ms).await;
            let refused =
                matches!(told, Some(Error::InvalidRequest(InvalidRequest::NeverReached(newest))) if newest >= reached);
            assert!(refused, "{told:?}");
            assert!(took < Duration::from_secs(1), "at once: {took:?}");
        }
    });
}

#[test]
fn a_quorum_is_one_of_each_set_of_voters() {
    let set = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
    let (old, new) = (set(&[1, 2, 3]), set(&[3, 4, 5]));
    assert!(is_quorum(std::slice::from_ref(&old), &set(&[1, 2])) && !is_quorum(std::slice::from_ref(&old), &set(&[1])));
    let joint = [old, new];
    assert!(is_quorum(&joint, &set(&[2, 3, 4])));
    assert!(!is_quorum(&joint, &set(&[1, 2, 3])), "three of the five, and the new set cannot decide");
    assert!(!is_quorum(&joint, &set(&[1, 4, 5])), "nor can the old one");
    assert!(!is_quorum(&[], &set(&[1])));
}
