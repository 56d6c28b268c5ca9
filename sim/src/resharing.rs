//! Resharing workload. An operator has new shares dealt, to the same custodians or to others with a new threshold,
//! during the planned faults. Custodians prove their new shares and consent in random order. Some submit invalid
//! signatures, or never respond.

use crate::api::Errand;
use crate::dice::Dice;
use crate::eye;
use crate::invariants::Invariant;
use crate::people::few_open_nothing;
use crate::scene::Scene;
use crate::sharing::{Sharing, name_of};
use claviger_core::custody::key_slot::SlotKek;
use claviger_core::custody::share::ShareContext;
use claviger_core::decide::{AgreeRequest, ReshareRequest};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{Digest, NodeId, Signature};
use claviger_core::policy::Operation;
use claviger_core::secret::Secret32;
use claviger_server::unsealer::{Agreed, NewShares};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Most attempts of one submission, if the response is lost or the node is not ready.
const ATTEMPTS: u32 = 12;
/// The pause between two attempts.
const BETWEEN: Duration = Duration::from_secs(3);

/// Reshares once or twice, in most runs.
pub async fn deal_anew(scene: Arc<Scene>) {
    let dice = scene.dice("new shares");
    for _ in 0..dice.roll(0..3) {
        tokio::time::sleep(Duration::from_millis(dice.roll(10_000..200_000))).await;
        if scene.is_over() {
            return;
        }
        deal(&scene, &dice).await;
    }
}

/// Runs one resharing. Returns true if the new shares have replaced the old ones.
pub async fn deal(scene: &Arc<Scene>, dice: &Dice) -> bool {
    let before = scene.tally().sharings;
    if let Some(dealing) = Dealing::begin(scene, dice).await {
        dealing.goes_round().await;
    }
    scene.tally().sharings > before
}

/// Asks for new shares for the current custodians, or for a random subset of all custodians with a random threshold.
fn wanted(scene: &Scene, dice: &Dice) -> ReshareRequest {
    if dice.once_in(2) {
        return ReshareRequest { threshold: 0, custodians: Vec::new(), few_spares: true };
    }
    let mut people: Vec<usize> = (0..scene.custodians.len()).collect();
    dice.shuffle(&mut people);
    people.truncate(dice.roll(2..people.len() as u64 + 1) as usize);
    let custodians = people.iter().map(|n| scene.custodians[*n].keys.clone()).collect();
    ReshareRequest { threshold: dice.roll(2..people.len() as u64 + 1) as u8, custodians, few_spares: true }
}

/// What a custodian submits during a resharing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Word {
    /// A new custodian proves that they have their new share.
    Proves,
    /// An old custodian consents to the replacement of the old shares.
    Agrees,
}

/// A resharing whose new shares are dealt, but not yet in effect.
struct Dealing<'a> {
    scene: &'a Arc<Scene>,
    dice: &'a Dice,
    resharing: Digest,
    /// The current share set. `new` is to replace it.
    old: Arc<Sharing>,
    new: Arc<Sharing>,
}

impl<'a> Dealing<'a> {
    async fn begin(scene: &'a Arc<Scene>, dice: &'a Dice) -> Option<Dealing<'a>> {
        let node = *dice.pick(&scene.cluster.counted())?;
        let errand = Errand::of_root(scene, Operation::BeginResharing, dice);
        let req = wanted(scene, dice);
        let begun =
            errand.run(node, |life, ctx| Box::pin(async move { life.node.unsealer().begin_resharing(ctx, req).await }));
        let Ok((dealt, _)) = begun.await.answer? else { return None };
        let signed = &dealt.underway.signed;
        let new = scene.dealt(Sharing::open(&signed.resharing.next, &dealt.shares, &scene.custodians)?);
        scene.trace.tell(node.0, &format!("new shares dealt, {} of {}", new.threshold, new.holders.len()));
        let (resharing, old) = (signed.resharing.digest(), scene.sharing(&name_of(&signed.custodians)));
        let dealing = Dealing { scene, dice, resharing, old, new };
        dealing.is_worth_nothing_yet(&dealt).then_some(dealing)
    }

    /// Checks that the new shares do not open the root key yet, and gives their secret to the oracle and the
    /// secret-leak checker. Returns false if they cannot be combined.
    fn is_worth_nothing_yet(&self, dealt: &NewShares) -> bool {
        let shares = &self.new.payloads;
        let (Some(secret), Some(eye)) = (eye::interpolate(&shares[..self.new.threshold]), self.scene.eye.get()) else {
            return false;
        };
        self.scene.board.expect(Invariant::Threshold, !self.opens(dealt, &secret), || {
            "new shares open the root key before any custodian has consented".into()
        });
        let watched = shares.iter().map(|share| ("a new share".to_owned(), share[share.len() - 32..].to_vec()));
        let secrets = watched.chain([("the next unsealing secret".to_owned(), secret.to_vec())]);
        self.scene.invariants.clear.watch_late(secrets);
        eye.learns(self.new.id, secret);
        true
    }

    fn opens(&self, new: &NewShares, secret: &[u8; 32]) -> bool {
        let resharing = new.underway.resharing();
        let Ok(context) = ShareContext::of(resharing.lineage, &resharing.next) else { return false };
        let secret = Secret32::copy_from(secret).expect("32 bytes");
        let slot_kek = SlotKek::custodians(&secret, &context, resharing.slot.number);
        let heads = self.scene.cluster.lives().into_iter().filter_map(|life| eye::header(&life.node.ledger().view()));
        let opens = |commitment| resharing.slot.unlock(&slot_kek, &resharing.lineage, &commitment).is_some();
        heads.map(|head| head.root_commitment).any(opens)
    }

    /// Submits proofs and consents in random order, until the new shares take effect or a custodian fails to submit.
    async fn goes_round(&self) {
        let proofs = self.new.holders.iter().map(|holder| (Word::Proves, *holder));
        let mut words: Vec<(Word, usize)> =
            proofs.chain(self.old.holders.iter().map(|holder| (Word::Agrees, *holder))).collect();
        self.dice.shuffle(&mut words);
        let mut said = BTreeSet::new();
        for word in words {
            if self.dice.once_in(30) {
                return self.scene.trace.tell(0, "a custodian abandons the resharing");
            }
            if self.dice.once_in(6) {
                self.lies(word).await;
            }
            said.insert(word);
            let goes_on = self.says(word).await;
            if self.is_in_place(&said) || !goes_on {
                return;
            }
        }
    }

    /// Submits one step, with retries. Returns true if it was accepted and the resharing needs more.
    async fn says(&self, word: (Word, usize)) -> bool {
        for _ in 0..ATTEMPTS {
            match self.brings(word.1, self.ask(word, word.1)).await {
                Some(Ok(agreed)) => return !agreed.done,
                // The resharing has completed, or another has replaced it.
                Some(Err(Error::InvalidRequest(InvalidRequest::NoCeremony))) => return false,
                Some(Err(_)) | None => tokio::time::sleep(BETWEEN).await,
            }
            if self.scene.is_over() {
                return false;
            }
        }
        false
    }

    /// Submits a corrupt signature, sometimes made with another custodian's share, and checks that it is refused.
    async fn lies(&self, (word, holder): (Word, usize)) {
        let sharing = self.sharing(word);
        let signer = if self.dice.once_in(2) { sharing.neighbour(holder) } else { holder };
        let mut req = self.ask((word, holder), signer);
        for consent in [&mut req.proven, &mut req.consent].into_iter().flatten() {
            consent.index = sharing.share(holder).expect("only holders are asked").index();
            let mut bytes = consent.signature.0;
            bytes[self.dice.roll(0..64) as usize] ^= 1 << self.dice.roll(0..8);
            consent.signature = Signature(bytes);
        }
        if let Some(answer) = self.brings(holder, req).await {
            let refused = answer.is_err();
            self.scene
                .board
                .expect(Invariant::Threshold, refused, || "a resharing accepted an invalid signature".into());
        }
    }

    /// The share set that signs this step.
    fn sharing(&self, word: Word) -> &Sharing {
        if word == Word::Proves { &self.new } else { &self.old }
    }

    fn ask(&self, (word, holder): (Word, usize), signer: usize) -> AgreeRequest {
        let share = self.sharing(word).share(signer).expect("only holders are asked");
        let consent = Some(self.scene.custodians[holder].agree(&self.resharing, &share));
        let [proven, consent] = if word == Word::Proves { [consent, None] } else { [None, consent] };
        AgreeRequest { resharing: self.resharing, proven, consent }
    }

    async fn brings(&self, holder: usize, req: AgreeRequest) -> Option<Result<Agreed, Error>> {
        let node: NodeId = *self.dice.pick(&self.scene.cluster.counted())?;
        let errand = Errand {
            guest: &self.scene.custodians[holder].guest,
            ..Errand::of_root(self.scene, Operation::ConsentToResharing, self.dice)
        };
        let given = errand
            .run(node, |life, ctx| Box::pin(async move { life.node.unsealer().consent_to_resharing(ctx, req).await }));
        Some(given.await.answer?.map(|(agreed, _)| agreed))
    }

    /// Returns true if the new shares have taken effect on some node. If so, it checks that all new custodians have
    /// proven their shares, that enough old ones have consented, and that the old shares no longer work.
    fn is_in_place(&self, said: &BTreeSet<(Word, usize)>) -> bool {
        let views = self.scene.cluster.lives().into_iter().map(|life| life.node.ledger().view());
        let there = views.into_iter().find(|view| eye::header(view).is_some_and(|head| head.custodians == self.new.id));
        let Some(view) = &there else { return false };
        let count = |word| said.iter().filter(|(said, _)| *said == word).count();
        let (proven, agreed) = (count(Word::Proves), count(Word::Agrees));
        let (holders, threshold) = (self.new.holders.len(), self.old.threshold);
        self.scene.board.expect(Invariant::Threshold, proven == holders && agreed >= threshold, || {
            format!("new shares took effect too early: {proven} of {holders} proven, {agreed} of {threshold} consented")
        });
        few_open_nothing(self.scene, &self.new, view);
        let old = eye::interpolate(&self.old.payloads[..threshold]);
        let opens = old.and_then(|secret| eye::root_of(&secret, view, &self.scene.cluster.hsms())).is_some();
        self.scene.board.expect(Invariant::Threshold, !opens, || "shares of an older epoch open the root key".into());
        self.scene.trace.tell(0, "new shares have replaced the old ones");
        self.scene.count(|tally| tally.sharings += 1);
        true
    }
}
