//! Operators and custodians: they initialize the cluster, and unseal it whenever a node is sealed. Custodians sometimes
//! walk away, or submit invalid shares.

use crate::api::Errand;
use crate::dice::Dice;
use crate::eye::{self, Eye};
use crate::invariants::Invariant;
use crate::scene::Scene;
use crate::sharing::Sharing;
use crate::test_cluster::Life;
use claviger_core::config_chain::ConfigChain;
use claviger_core::crypto::sign;
use claviger_core::custody::ceremony::{CeremonyKey, Presence, Progress, ShareWhy, Shown};
use claviger_core::custody::key_transport::seal_share;
use claviger_core::custody::share::Share;
use claviger_core::drbg::{Drbg, Fresh};
use claviger_core::error::{Error, InternalError, InvalidRequest};
use claviger_core::name::{Identity, Lineage, NodeId};
use claviger_core::policy::UseSet;
use claviger_core::policy::{GrantRecord, KeyGrant, Operation};
use claviger_core::time::UnixMs;
use claviger_ledger::LedgerView;
use claviger_server::InitRequest;
use claviger_server::unsealer::{Begun, OfferShareRequest, Offered};
use std::sync::Arc;
use std::time::Duration;

/// Initializes the cluster and creates the oracle. Returns true on success.
pub async fn found(scene: &Arc<Scene>) -> bool {
    let dice = scene.dice("founding");
    for _ in 0..20 {
        let req = init_request(scene);
        let errand = Errand::of_root(scene, Operation::Initialize, &dice);
        let found =
            errand.run(NodeId(1), |life, ctx| Box::pin(async move { life.node.unsealer().initialize(ctx, req).await }));
        if let Some(Ok(founded)) = found.await.answer {
            return open_eye(scene, &founded.shares).is_some();
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    false
}

fn init_request(scene: &Scene) -> InitRequest {
    let grant = KeyGrant { tenant: "acme".parse().expect("a name"), key: None, uses: UseSet::ciphers(true, true) };
    let mut grants: Vec<GrantRecord> = scene
        .clients
        .iter()
        .map(|guest| GrantRecord { identity: guest.identity.clone(), grants: vec![grant.clone()] })
        .collect();
    grants.sort_by(|a, b| a.identity.cmp(&b.identity));
    InitRequest {
        threshold: scene.plan.threshold,
        custodians: scene.custodians.iter().map(|c| c.keys.clone()).collect(),
        administrators: vec![scene.root.identity.clone()],
        grants,
        unproven: true,
        approvals: None,
    }
}

/// Creates the oracle from the share files. Checks that a threshold of shares opens the root key, and that one fewer
/// does not.
fn open_eye(scene: &Scene, files: &[(Identity, String)]) -> Option<()> {
    let view = scene.cluster.life(NodeId(1))?.node.ledger().view();
    let sharing = scene.dealt(Sharing::open(&eye::custodians(&view)?, files, &scene.custodians)?);
    for (share, n) in sharing.payloads.iter().zip(1..) {
        scene.invariants.clear.watch(&format!("share {n}"), &share[share.len() - 32..]);
    }
    let secret = eye::interpolate(&sharing.payloads[..sharing.threshold])?;
    let Some(root) = eye::root_of(&secret, &view, &[]) else {
        scene.board.broke(Invariant::Threshold, format!("{} valid shares do not open the root key", sharing.threshold));
        return None;
    };
    scene.invariants.clear.watch("the unsealing secret", &secret);
    few_open_nothing(scene, &sharing, &view);
    let eye = Eye::new(scene.cluster.clone(), secret, root, &view)?;
    watch_keyring(scene, &eye, &view);
    scene.eye.set(eye).ok()
}

/// Checks that combining one share fewer than the threshold does not open the root key.
pub fn few_open_nothing(scene: &Scene, sharing: &Sharing, view: &LedgerView) {
    for (shares, guess) in sharing.one_too_few() {
        let opens = guess.and_then(|guess| eye::root_of(&guess, view, &scene.cluster.hsms())).is_some();
        scene.board.expect(Invariant::Threshold, !opens, || {
            format!("shares {shares:?} are fewer than {} and open the root key", sharing.threshold)
        });
    }
}

/// Adds the keyring's secrets and the bucket keys to the secret-leak checker. They have existed since the
/// initialization or the last root key rotation, so earlier traffic is searched too.
fn watch_keyring(scene: &Scene, eye: &Eye, view: &LedgerView) {
    let wrapping_keys = eye.bucket_secrets(view);
    scene
        .board
        .expect(Invariant::Sound, !wrapping_keys.is_empty(), || "the oracle cannot decrypt the bucket keys".into());
    let secrets: Vec<_> = eye.watched(view).into_iter().chain(wrapping_keys).collect();
    scene.invariants.clear.watch_late(secrets.iter().map(|(what, key)| (what.clone(), key.expose())));
}

/// Adds the keyring of `process` to the secret-leak checker. Call this after the root key has changed.
pub fn watch_next_keyring(scene: &Scene, life: Option<Life>) {
    if let (Some(eye), Some(life)) = (scene.eye.get(), life) {
        watch_keyring(scene, eye, &life.node.ledger().view());
    }
}

/// An operator who looks for sealed nodes and holds ceremonies to unseal them, until the task is aborted.
pub async fn custody(scene: Arc<Scene>, operator: u64) {
    let dice = scene.dice(&format!("operator {operator}"));
    loop {
        tokio::time::sleep(Duration::from_millis(dice.roll(200..scene.plan.manners.attention_ms.max(201)))).await;
        let sealed: Vec<NodeId> = scene.cluster.lives().iter().filter(|l| !l.node.is_open()).map(|l| l.id).collect();
        if let Some(host) = dice.pick(&sealed) {
            ceremony(&scene, *host, &dice).await;
        }
    }
}

/// Holds one unseal ceremony, until it completes or fails.
async fn ceremony(scene: &Arc<Scene>, host: NodeId, dice: &Dice) {
    let Some(Ok(begun)) = begin(scene, host, dice).await else { return };
    scene.trace.tell(0, &format!("ceremony {} at node {}", begun.progress.id, begun.progress.host));
    let sharing = scene.sharing(&begun.signed.key.custodians);
    let mut order = sharing.holders.clone();
    dice.shuffle(&mut order);
    for holder in order {
        if dice.once_in(scene.plan.manners.leaves_once_in) {
            scene.trace.tell(0, &format!("custodian {} walks away", holder + 1));
            if dice.once_in(3) {
                find_it_odd(scene, dice).await;
            }
            return;
        }
        let custodian = Custodian { scene, holder, sharing: &sharing, begun: &begun, dice };
        if custodian.has_a_bad_day() {
            custodian.brings_something_bad().await;
        }
        match custodian.brings_the_share().await {
            Some(Ok(offered)) if offered.progress.complete => {
                scene
                    .trace
                    .tell(0, &format!("ceremony {} unsealed nodes {:?}", begun.progress.id, offered.opened_nodes));
                scene.count(|tally| tally.ceremonies += 1);
                return;
            }
            // The custodian has already submitted this share, in the test for duplicates.
            Some(Err(Error::InvalidRequest(InvalidRequest::Share(refused)))) if refused.why == ShareWhy::Duplicate => {}
            // The ceremony has ended, was lost with its host, or was superseded. An operator starts another.
            Some(Err(_)) | None => return,
            Some(Ok(_)) => {}
        }
    }
}

/// A suspicious custodian has the cluster sealed. Not after the load has ended, because it would then stay sealed.
async fn find_it_odd(scene: &Arc<Scene>, dice: &Dice) {
    let _alarm = scene.alarm.read().await;
    let open = scene.cluster.lives().iter().find(|life| life.node.is_open()).map(|life| life.id);
    if let Some(node) = open.filter(|_| !scene.is_over()) {
        seal_region(scene, node, dice).await;
    }
}

/// Asks `node` to seal all nodes. Returns true if that was acknowledged.
pub async fn seal_region(scene: &Arc<Scene>, node: NodeId, dice: &Dice) -> bool {
    let began = scene.trace.moment();
    let errand = Errand::of_root(scene, Operation::SealAll, dice);
    let sealed = errand.run(node, |life, ctx| Box::pin(async move { life.node.unsealer().seal_all(ctx, ()).await }));
    let Some(Ok((epoch, _))) = sealed.await.answer else { return false };
    let (all, since) = (scene.cluster.all(), scene.trace.moment());
    scene.invariants.sealed.closed_all(&all, began, since);
    // The node that was called has wiped its own keys before it responded.
    scene.invariants.sealed.closed(&[node], began, since);
    scene.trace.tell(0, &format!("the region was sealed, epoch {epoch}"));
    true
}

async fn begin(scene: &Arc<Scene>, host: NodeId, dice: &Dice) -> Option<Result<Begun, Error>> {
    let errand = Errand::of_root(scene, Operation::BeginUnseal, dice);
    let begun = errand.run(host, |life, ctx| Box::pin(async move { life.node.unsealer().begin_unseal(ctx, ()).await }));
    let begun = begun.await.answer?;
    Some(
        begun.and_then(
            |begun| if trusted(scene, &begun) { Ok(begun) } else { Err(InternalError("not trusted").into()) },
        ),
    )
}

/// The checks that a custodian's tool makes before it releases a share.
fn trusted(scene: &Scene, begun: &Begun) -> bool {
    let Some(lineage) = scene.eye.get().map(|eye| eye.lineage) else { return false };
    let now = UnixMs(crate::test_cluster::GENESIS_TIME.0 + scene.trace.elapsed().as_millis() as u64);
    let proof = begun.proof.clone();
    let chain = ConfigChain::walk(proof.founding, proof.links, proof.roster);
    chain.is_ok_and(|chain| begun.signed.trusted(&chain, begun.mandate.as_ref(), &Lineage(lineage.0), now).is_ok())
}

/// A custodian who takes part in an unseal ceremony.
struct Custodian<'a> {
    scene: &'a Arc<Scene>,
    holder: usize,
    /// The share set that the ceremony needs.
    sharing: &'a Sharing,
    begun: &'a Begun,
    dice: &'a Dice,
}

impl Custodian<'_> {
    fn has_a_bad_day(&self) -> bool {
        self.dice.once_in(self.scene.plan.manners.bad_share_once_in)
    }

    fn key(&self) -> &CeremonyKey {
        &self.begun.signed.key
    }

    fn index(&self) -> u8 {
        self.share().index()
    }

    fn share(&self) -> Share {
        self.sharing.share(self.holder).expect("only shareholders take part")
    }

    /// Submits the custodian's valid share.
    async fn brings_the_share(&self) -> Option<Result<Offered, Error>> {
        let (id, index) = (self.key().id(), self.index());
        let share = self.sharing.true_share(index);
        let req = self.ask(&self.share(), self.key(), index);
        let last = self.scene.invariants.threshold.brings(id, share);
        let opens = self.scene.invariants.sealed.brings(share, self.scene.trace.moment(), last);
        let answer = self.offer(self.holder, req).await;
        if opens {
            self.scene.invariants.sealed.came(self.scene.trace.moment());
        }
        if let Some(answer) = &answer {
            self.scene.invariants.threshold.brought(id, share, answer);
        }
        answer
    }

    /// Submits a share that must be refused: random bytes, one encrypted for another ceremony, another custodian's, one
    /// of another share set, or a duplicate.
    async fn brings_something_bad(&self) {
        let index = self.index();
        let other_share = self.scene.other_share(&self.sharing.id, self.holder);
        let (what, holder, req) = match self.dice.roll(0..5) {
            0 => ("a share of random bytes", self.holder, self.ask(&self.forged(), self.key(), index)),
            1 => {
                let old = CeremonyKey { incarnation: self.key().incarnation + 1, ..self.key().clone() };
                ("a share encrypted for another ceremony", self.holder, self.ask(&self.share(), &old, index))
            }
            2 => {
                let other = self.sharing.neighbour(self.holder);
                ("another custodian's share", other, self.ask(&self.share(), self.key(), index))
            }
            3 if let Some(old) = &other_share => {
                ("a share of another share set", self.holder, self.ask(old, self.key(), index))
            }
            _ => return self.brings_it_twice().await,
        };
        if let Some(answer) = self.offer(holder, req).await {
            self.scene.invariants.threshold.bad(what, &answer);
        }
    }

    /// Submits the share twice. If the ceremony accepted it the first time, it must refuse the second.
    async fn brings_it_twice(&self) {
        if let Some(Ok(first)) = self.brings_the_share().await
            && !first.progress.complete
        {
            let again = self.offer(self.holder, self.ask(&self.share(), self.key(), self.index())).await;
            if let Some(answer) = again {
                self.scene.invariants.threshold.bad("a duplicate share", &answer);
            }
        }
    }

    fn forged(&self) -> Share {
        let mut payload = self.sharing.payload(self.holder).expect("only shareholders take part").clone();
        let end = payload.len() - 32;
        payload[end..].copy_from_slice(&self.dice.bytes::<32>());
        Share::from_payload(&payload).expect("the form of a share")
    }

    fn ask(&self, share: &Share, key: &CeremonyKey, index: u8) -> OfferShareRequest {
        let bearer = &self.scene.custodians[self.holder].guest.identity;
        let mut drbg = Drbg::grow(Fresh::drawn(self.dice.bytes()));
        let sealed_share = seal_share(key, bearer, share, &mut drbg).expect("an X-Wing key");
        let proof = share.prove(&key.challenge(index, bearer));
        let own = |word: &[u8]| sign(&self.scene.custodians[self.holder].signing, word);
        let presence = Presence::sign(key, (index, bearer), self.dice.once_in(8), own);
        OfferShareRequest { ceremony: self.key().id(), index, sealed_share, shown: Shown { proof, presence } }
    }

    /// Sends the share to the ceremony's host, or to a random node.
    async fn offer(&self, bearer: usize, req: OfferShareRequest) -> Option<Result<Offered, Error>> {
        let lives = self.scene.cluster.lives();
        let node = if self.dice.once_in(2) { self.begun.progress.host } else { self.dice.pick(&lives)?.id };
        let guest = &self.scene.custodians[bearer].guest;
        let errand = Errand { guest, ..Errand::of_root(self.scene, Operation::OfferShare, self.dice) };
        let offered =
            errand.run(node, |life, ctx| Box::pin(async move { life.node.unsealer().offer_share(ctx, req).await }));
        let answer = offered.await.answer?;
        self.note(&answer);
        Some(answer)
    }

    fn note(&self, answer: &Result<Offered, Error>) {
        let far = |p: &Progress| format!("{} of {}", p.accepted.len(), p.threshold);
        let said = answer.as_ref().map(|offered| far(&offered.progress)).map_err(Error::to_string);
        self.scene.trace.tell(0, &format!("custodian {}: {said:?}", self.index()));
    }
}
