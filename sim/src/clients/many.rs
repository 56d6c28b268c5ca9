//! Workload for re-encryptions, batches (often with one invalid item) and pipelines. The history records each item as
//! one operation, and a re-encryption as two: a decryption and an encryption at the same time.

use super::{Client, attempt, context, made, refused};
use crate::api::{Errand, ItemVisited, Line, Visited};
use crate::history::{Ask, Attempt, Moment, Seen};
use crate::invariants::Invariant;
use crate::invariants::ciphertexts::Kept;
use crate::test_cluster::Life;
use claviger_core::audit::OutcomeWord;
use claviger_core::error::Error;
use claviger_core::name::{KeyName, NodeId};
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;
use claviger_server::service::{
    BatchRequest, Batched, DecryptRequest, EncryptRequest, PipelineDone, PipelineItem, PipelineRequest,
    ReEncryptRequest, ReadOptions, RequestContext,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Upper bound on the valid items of one batch, or of one burst on a pipeline.
const ITEMS_MAX: u64 = 5;
/// Upper bound on the bursts of one pipeline.
const BURSTS_MAX: u64 = 6;

/// One item of a batch or pipeline, as the client remembers it.
#[derive(Clone)]
struct Item {
    /// The key's number in this run.
    key: u64,
    name: KeyName,
    want: Want,
    began: Moment,
    read: ReadOptions,
}

#[derive(Clone)]
enum Want {
    Encrypt {
        plaintext: Vec<u8>,
        pair: Option<String>,
    },
    Decrypt {
        kept: Kept,
        elsewhere: bool,
    },
    ReEncrypt {
        kept: Kept,
        pair: Option<String>,
    },
    /// Encrypts with a key that does not exist, or decrypts garbage. The node must refuse this item, and only this one.
    Bad {
        decrypts: bool,
    },
}

/// The operation that all items of one batch share.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Encrypt,
    Decrypt,
    ReEncrypt,
}

/// The response to one item, and the revision that it was computed from.
type Came = Result<(PipelineDone, u64), Error>;

/// Whether the node served each item of a batch, even if the response is lost.
type Served = Arc<Mutex<Vec<bool>>>;

impl Client {
    /// Sends a re-encryption, a batch or a pipeline.
    pub(super) async fn ask_many(&mut self, key: u64) {
        match self.many.roll(0..5) {
            0 => self.re_encrypt(key).await,
            1..3 => self.batch(key).await,
            _ => self.stream(key).await,
        }
    }

    fn many_patience(&self) -> Duration {
        Duration::from_millis(self.many.roll(500..self.scene.plan.patience_ms.max(1_000)))
    }

    fn many_node(&self) -> NodeId {
        *self.many.pick(&self.scene.cluster.all()).expect("a cluster has nodes")
    }

    fn many_errand(&self, operation: Operation) -> Errand<'_> {
        let guest = &self.scene.clients[self.number as usize];
        Errand { cluster: &self.scene.cluster, guest, operation, patience: self.many_patience(), dice: &self.many }
    }

    fn many_read(&self) -> ReadOptions {
        let allow_stale_ms = if self.many.once_in(8) { self.many.roll(1..2_000) as u32 } else { 0 };
        ReadOptions { min_revision: if self.many.once_in(2) { self.revision } else { 0 }, allow_stale_ms }
    }

    /// A random item of `kind`. `None` if it needs a ciphertext and the key has none yet.
    fn item(&self, key: u64, kind: Kind, read: ReadOptions) -> Option<Item> {
        let pair = self.many.once_in(2).then(|| format!("context {}", self.many.roll(0..1_000)));
        let some = || self.scene.invariants.ciphertexts.some(key, &self.many);
        let want = match kind {
            Kind::Encrypt => Want::Encrypt { plaintext: self.plaintext(&self.many), pair },
            Kind::Decrypt => Want::Decrypt { kept: some()?, elsewhere: self.many.once_in(10) },
            Kind::ReEncrypt => Want::ReEncrypt { kept: some()?, pair },
        };
        let name = self.scene.keys[key as usize].clone();
        Some(Item { key, name, want, began: self.scene.trace.moment(), read })
    }

    fn bad_item(&self, key: u64, decrypts: bool, read: ReadOptions) -> Item {
        let absent = "tenants/acme/keys/nobody-makes-this".parse().expect("a good name");
        let name = if decrypts { self.scene.keys[key as usize].clone() } else { absent };
        Item { key, name, want: Want::Bad { decrypts }, began: self.scene.trace.moment(), read }
    }

    /// A few random items for the client's keys, usually with one invalid item among them.
    fn items(&self, key: u64, kind: Kind, read: ReadOptions) -> Vec<Item> {
        let keys = self.scene.keys_of(self.number);
        let count = self.many.roll(1..ITEMS_MAX + 1);
        let keys = (0..count).map(|nth| if nth == 0 { key } else { *self.many.pick(&keys).unwrap_or(&key) });
        let mut items: Vec<Item> = keys.filter_map(|key| self.item(key, kind, read)).collect();
        if !self.many.once_in(4) {
            let at = self.many.roll(0..items.len() as u64 + 1) as usize;
            items.insert(at, self.bad_item(key, kind != Kind::Encrypt, read));
        }
        items
    }

    async fn re_encrypt(&mut self, key: u64) {
        let Some(item) = self.item(key, Kind::ReEncrypt, self.many_read()) else { return };
        let (req, scene) = (item.re_encrypt_ask(), self.scene.clone());
        let errand = self.many_errand(Operation::ReEncrypt);
        let visited = errand.run(self.many_node(), move |life, ctx| {
            Box::pin(async move {
                let (done, revision) = life.node.service().re_encrypt(ctx, req).await?;
                made(&scene, &life, key, &done.ciphertext);
                Ok((PipelineDone::ReEncrypted(done), revision))
            })
        });
        let visited = visited.await;
        self.settle(item, visited.node, attempt(&visited), visited.answer);
    }

    async fn batch(&mut self, key: u64) {
        let kind = match self.many.roll(0..4) {
            0..2 => Kind::Encrypt,
            2 => Kind::Decrypt,
            _ => Kind::ReEncrypt,
        };
        let read = self.many_read();
        let items = self.items(key, kind, read);
        let operation = match kind {
            Kind::Encrypt => Operation::BatchEncrypt,
            Kind::Decrypt => Operation::BatchDecrypt,
            Kind::ReEncrypt => Operation::BatchReEncrypt,
        };
        let (job, served) = ((self.scene.clone(), items.clone(), kind, read), Served::default());
        let noted = served.clone();
        let errand = self.many_errand(operation);
        let visited = errand.run_items(
            self.many_node(),
            move |life, ctx| Box::pin(async move { ask_batch(&life, ctx, job, &noted).await }),
            paged_as,
        );
        let visited = visited.await;
        let served = std::mem::take(&mut *served.lock());
        self.settle_batch(items, visited, &served);
    }

    fn settle_batch(&mut self, items: Vec<Item>, visited: Visited<Answers>, served: &[bool]) {
        let of_call = attempt(&visited);
        let node = visited.node;
        let mut answers = match visited.answer {
            Some(Ok(Answers { came, .. })) => came.into_iter().map(Some).collect(),
            Some(Err(why)) => items.iter().map(|_| Some(Err(why.clone()))).collect(),
            None => Vec::new(),
        };
        answers.resize_with(items.len(), || None);
        for (nth, (item, answer)) in items.into_iter().zip(answers).enumerate() {
            let served = served.get(nth).copied().unwrap_or(false);
            let attempt = of_call.map(|of_call| Attempt { served: of_call.served && served, ..of_call });
            self.settle(item, node, attempt, answer);
        }
    }

    /// Opens a pipeline and sends bursts of items. Then it either half-closes the stream or breaks the connection.
    async fn stream(&mut self, key: u64) {
        let (node, scene) = (self.many_node(), self.scene.clone());
        let asked: Arc<Mutex<BTreeMap<u64, Item>>> = Arc::default();
        let known = asked.clone();
        let look = move |life: &Life, id: u64, done: &PipelineDone| {
            if let (Some(item), Some(ciphertext)) = (known.lock().get(&id), ciphertext_of(done)) {
                made(&scene, life, item.key, ciphertext);
            }
        };
        let Some(mut line) = self.many_errand(Operation::Pipeline).open(node, look).await else { return };
        for _ in 0..self.many.roll(1..BURSTS_MAX + 1) {
            self.send_burst(key, &line, &asked);
            if !self.hear_burst(node, &mut line, &asked).await || self.scene.is_over() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(self.many.roll(0..self.scene.plan.pause_ms * 2 + 1))).await;
        }
        if self.many.once_in(2) {
            line.break_off();
        }
        // Unanswered items tell the client nothing.
        for (_, item) in std::mem::take(&mut *asked.lock()) {
            self.settle(item, node, None, None);
        }
    }

    fn send_burst(&self, key: u64, line: &Line, asked: &Mutex<BTreeMap<u64, Item>>) {
        let kinds = [Kind::Encrypt, Kind::Decrypt, Kind::ReEncrypt];
        let kind = *self.many.pick(&kinds).unwrap_or(&Kind::Encrypt);
        for item in self.items(key, kind, self.many_read()) {
            let (id, req) = (item.began.order, item.stream_ask());
            asked.lock().insert(id, item);
            // The send fails if the stream has ended. The item then stays unanswered.
            line.asks.send(PipelineItem { id, req }).ok();
        }
    }

    /// Receives responses until every pending item has one. Returns false if that fails or times out.
    async fn hear_burst(&mut self, node: NodeId, line: &mut Line, asked: &Mutex<BTreeMap<u64, Item>>) -> bool {
        let patience = self.many_patience();
        while !asked.lock().is_empty() {
            let Ok(Some(visited)) = tokio::time::timeout(patience, line.answers.recv()).await else { return false };
            let ItemVisited { id, received, handed, answer } = visited;
            let Some(item) = asked.lock().remove(&id) else {
                self.scene
                    .board
                    .broke(Invariant::Sound, format!("node {node} answers an item twice, or an unknown item"));
                return false;
            };
            let attempt = Attempt { node, received, handed: Some(handed), served: answer.is_ok() };
            self.settle(item, node, Some(attempt), Some(answer));
        }
        true
    }

    /// Checks the outcome of an item, and records it in the history.
    fn settle(&mut self, item: Item, node: NodeId, attempt: Option<Attempt>, answer: Option<Came>) {
        let stale = Duration::from_millis(item.read.allow_stale_ms.into());
        if let Some(Attempt { received, handed, served, .. }) = attempt
            && (answer.is_some() || served)
        {
            self.scene.invariants.sealed.asked(node, (received, handed), stale, served);
        }
        let attempts: Vec<Attempt> = attempt.into_iter().collect();
        match item.want.clone() {
            Want::Bad { .. } => self.settle_bad(node, &answer),
            Want::Encrypt { plaintext, pair } => self.settle_encrypt(&item, plaintext, pair, answer, attempts),
            Want::Decrypt { kept, elsewhere } => self.settle_decrypt(&item, node, &kept, elsewhere, answer, attempts),
            Want::ReEncrypt { kept, pair } => self.settle_re_encrypt(&item, node, &kept, pair, answer, attempts),
        }
    }

    fn settle_bad(&self, node: NodeId, answer: &Option<Came>) {
        let Some(answer) = answer else { return };
        self.scene.board.expect(Invariant::Sound, answer.is_err(), || format!("node {node} served an invalid item"));
    }

    fn settle_encrypt(
        &mut self,
        item: &Item,
        plaintext: Vec<u8>,
        pair: Option<String>,
        answer: Option<Came>,
        attempts: Vec<Attempt>,
    ) {
        let (seen, revision) = match answer {
            Some(Ok((PipelineDone::Encrypted(one), revision))) => {
                let (key, version, ciphertext) = (item.key, one.version, one.ciphertext);
                self.keep(Kept { key, version, ciphertext, plaintext, context: pair, revision })
            }
            other => self.came_to_nothing(other),
        };
        let req = Ask::Encrypt { stale_ms: item.read.allow_stale_ms };
        self.finish(item.key, req, item.began, seen, (revision, item.read), attempts);
    }

    fn settle_decrypt(
        &mut self,
        item: &Item,
        node: NodeId,
        kept: &Kept,
        elsewhere: bool,
        answer: Option<Came>,
        attempts: Vec<Attempt>,
    ) {
        let answer = answer.map(|came| came.map(|(done, revision)| (plaintext_of(done), revision)));
        let opened = answer.as_ref().map(|came| came.as_ref().map(|(plain, _)| plain.clone()).map_err(Clone::clone));
        self.told_opened(node, kept, elsewhere, item.read, opened);
        let (seen, revision) = match answer {
            Some(Ok((_, revision))) => (Seen::Decrypted, revision),
            Some(Err(why)) => (refused(&why), 0),
            None => (Seen::NotDone, 0),
        };
        let req = Ask::Decrypt { version: kept.version, stale_ms: item.read.allow_stale_ms };
        self.finish(item.key, req, item.began, seen, (revision, item.read), attempts);
    }

    fn settle_re_encrypt(
        &mut self,
        item: &Item,
        node: NodeId,
        kept: &Kept,
        pair: Option<String>,
        answer: Option<Came>,
        attempts: Vec<Attempt>,
    ) {
        let stale_ms = item.read.allow_stale_ms;
        let decrypts = Ask::Decrypt { version: kept.version, stale_ms };
        match answer {
            Some(Ok((PipelineDone::ReEncrypted(one), revision))) => {
                let (key, version, ciphertext) = (item.key, one.version, one.ciphertext);
                let plaintext = kept.plaintext.clone();
                // The new ciphertext is checked when it is decrypted later.
                let (seen, _) = self.keep(Kept { key, version, ciphertext, plaintext, context: pair, revision });
                let read = (revision, item.read);
                self.finish(item.key, decrypts, item.began, Seen::Decrypted, read, attempts.clone());
                self.finish(item.key, Ask::Encrypt { stale_ms }, item.began, seen, read, attempts);
            }
            other => {
                if let Some(Err(why)) = &other {
                    self.told_opened(node, kept, false, item.read, Some(Err(why.clone())));
                }
                let (seen, revision) = self.came_to_nothing(other);
                self.finish(item.key, decrypts, item.began, seen, (revision, item.read), attempts);
            }
        }
    }

    fn told_opened(
        &self,
        node: NodeId,
        kept: &Kept,
        elsewhere: bool,
        read: ReadOptions,
        opened: Option<Result<Vec<u8>, Error>>,
    ) {
        let ciphertexts = &self.scene.invariants.ciphertexts;
        match opened {
            Some(opened) if elsewhere => ciphertexts.opened_elsewhere(node, kept, &opened),
            // A stale read may not see the key version yet.
            Some(opened) if read.allow_stale_ms == 0 || opened.is_ok() => ciphertexts.opened(node, kept, &opened),
            Some(_) | None => {}
        }
    }

    /// The outcome of an item that failed, had no response, or had a response of the wrong kind.
    fn came_to_nothing(&self, answer: Option<Came>) -> (Seen, u64) {
        match answer {
            Some(Err(why)) => (refused(&why), 0),
            Some(Ok(_)) => {
                self.scene.board.broke(Invariant::Sound, "an item got a response of the wrong kind".into());
                (Seen::NotDone, 0)
            }
            None => (Seen::NotDone, 0),
        }
    }
}

impl Item {
    fn encrypt_ask(&self) -> EncryptRequest {
        let (plaintext, pair) = match &self.want {
            Want::Encrypt { plaintext, pair } => (plaintext.clone(), pair.as_deref()),
            Want::Decrypt { .. } | Want::ReEncrypt { .. } | Want::Bad { .. } => (Vec::new(), None),
        };
        let plaintext = SecretBytes::take(plaintext);
        EncryptRequest { name: self.name.clone(), plaintext, context: context(pair), read: self.read }
    }

    fn decrypt_ask(&self) -> DecryptRequest {
        let (ciphertext, pair) = match &self.want {
            Want::Decrypt { kept, elsewhere: false } => (kept.ciphertext.clone(), kept.context.as_deref()),
            Want::Decrypt { kept, elsewhere: true } => (kept.ciphertext.clone(), Some("another context")),
            Want::Encrypt { .. } | Want::ReEncrypt { .. } | Want::Bad { .. } => (vec![7; 200], None),
        };
        DecryptRequest { name: self.name.clone(), ciphertext, version: 0, context: context(pair), read: self.read }
    }

    fn re_encrypt_ask(&self) -> ReEncryptRequest {
        let (ciphertext, old, new) = match &self.want {
            Want::ReEncrypt { kept, pair } => (kept.ciphertext.clone(), kept.context.as_deref(), pair.as_deref()),
            Want::Encrypt { .. } | Want::Decrypt { .. } | Want::Bad { .. } => (vec![7; 200], None, None),
        };
        let (name, context, new_context) = (self.name.clone(), context(old), Some(context(new)));
        ReEncryptRequest { name, ciphertext, version: 0, context, destination: None, new_context, read: self.read }
    }

    fn stream_ask(&self) -> PipelineRequest {
        match &self.want {
            Want::Encrypt { .. } | Want::Bad { decrypts: false } => PipelineRequest::Encrypt(Ok(self.encrypt_ask())),
            Want::Decrypt { .. } | Want::Bad { decrypts: true } => PipelineRequest::Decrypt(Ok(self.decrypt_ask())),
            Want::ReEncrypt { .. } => PipelineRequest::ReEncrypt(Ok(self.re_encrypt_ask())),
        }
    }
}

/// The responses to the items of a batch, and the operation that each is audited as.
struct Answers {
    operation: Operation,
    came: Vec<Came>,
}

fn paged_as(answers: &Answers) -> Vec<(Operation, OutcomeWord)> {
    answers.came.iter().map(|came| (answers.operation, OutcomeWord::of(came))).collect()
}

type Job = (Arc<crate::scene::Scene>, Vec<Item>, Kind, ReadOptions);

/// The part of a batch call that runs on the node.
async fn ask_batch(life: &Life, ctx: &RequestContext, job: Job, served: &Served) -> Result<Answers, Error> {
    let (scene, items, kind, read) = job;
    let service = life.node.service();
    let (operation, came) = match kind {
        Kind::Encrypt => {
            let req = BatchRequest::new(items.iter().map(|item| Ok(item.encrypt_ask())), read)?;
            (Operation::Encrypt, each(service.batch_encrypt(ctx, req).await?, PipelineDone::Encrypted))
        }
        Kind::Decrypt => {
            let req = BatchRequest::new(items.iter().map(|item| Ok(item.decrypt_ask())), read)?;
            (Operation::Decrypt, each(service.batch_decrypt(ctx, req).await?, PipelineDone::Decrypted))
        }
        Kind::ReEncrypt => {
            let req = BatchRequest::new(items.iter().map(|item| Ok(item.re_encrypt_ask())), read)?;
            (Operation::ReEncrypt, each(service.batch_re_encrypt(ctx, req).await?, PipelineDone::ReEncrypted))
        }
    };
    let whole = came.len() == items.len();
    scene.board.expect(Invariant::Sound, whole, || format!("{} answers to {} items", came.len(), items.len()));
    for (item, came) in items.iter().zip(&came) {
        if let Some(ciphertext) = came.as_ref().ok().and_then(|(done, _)| ciphertext_of(done)) {
            made(&scene, life, item.key, ciphertext);
        }
    }
    *served.lock() = came.iter().map(Result::is_ok).collect();
    Ok(Answers { operation, came })
}

fn each<T>(batched: Batched<T>, done: fn(T) -> PipelineDone) -> Vec<Came> {
    let revision = batched.sequence;
    batched.answers.into_iter().map(|answer| answer.map(|one| (done(one), revision))).collect()
}

fn ciphertext_of(done: &PipelineDone) -> Option<&[u8]> {
    match done {
        PipelineDone::Encrypted(one) => Some(&one.ciphertext),
        PipelineDone::ReEncrypted(one) => Some(&one.ciphertext),
        PipelineDone::Decrypted(_) => None,
    }
}

fn plaintext_of(done: PipelineDone) -> Vec<u8> {
    match done {
        PipelineDone::Decrypted(one) => one.plaintext.expose().to_vec(),
        PipelineDone::Encrypted(one) => one.ciphertext,
        PipelineDone::ReEncrypted(one) => one.ciphertext,
    }
}
