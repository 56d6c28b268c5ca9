//! The main workload: clients that use keys, and an administrator who revokes and restores their rights. Each records
//! its requests and their outcomes in the history.

mod chunks;
mod many;

use crate::api::{Errand, Visited};
use crate::dice::Dice;
use crate::history::{Ask, Attempt, Deed, Moment, Seen};
use crate::invariants::ciphertexts::Kept;
use crate::invariants::revocation::RightsChange;
use crate::papers::Guest;
use crate::scene::Scene;
use crate::test_cluster::Life;
use claviger_core::ciphertext::{Ciphertext, CiphertextHeader, Context};
use claviger_core::decide::UpdateKeyRequest;
use claviger_core::decide::{IdempotencyKey, Role};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::key::{Algorithm, KeyRecord, Labels};
use claviger_core::name::{KeyName, NodeId, RequestId};
use claviger_core::policy::UseSet;
use claviger_core::policy::{KeyGrant, Operation, RoleKind, RoleSet};
use claviger_core::secret::SecretBytes;
use claviger_server::service::{
    CreateRequest, DecryptRequest, DeleteRoleRequest, EncryptRequest, KeyRequest, ReadOptions, RequestContext,
    RequestStamp, SetRoleRequest, UpdateRequest,
};
use std::sync::Arc;
use std::time::Duration;

/// Most attempts of one change.
const ATTEMPTS_MAX: usize = 6;
/// After one operation in this many, a client also sends a re-encryption, a batch or a pipeline.
const MANY_ONCE_IN: u64 = 10;
/// After one operation in this many, a client also encrypts or decrypts a chunk stream.
const CHUNKS_ONCE_IN: u64 = 20;

/// A simulated program that uses keys.
pub struct Client {
    scene: Arc<Scene>,
    number: u64,
    dice: Dice,
    /// Generates plaintexts. It is separate so that they do not shift other random choices.
    plaintexts: Dice,
    /// For re-encryptions, batches and pipelines.
    many: Dice,
    /// For chunk streams.
    chunks: Dice,
    /// The highest revision in any response so far.
    revision: u64,
    /// Keys that this client has disabled and will enable again.
    stopped: Vec<u64>,
}

/// The response to a change: the key, and the revision.
type Changed = (KeyRecord, u64);

impl Client {
    /// Creates client `number`. `purpose` is part of the seed of its generators, so each instance of a client draws
    /// other values.
    pub fn new(scene: &Arc<Scene>, number: u64, purpose: &str) -> Client {
        let dice = scene.dice(&format!("client {number}, {purpose}"));
        let plaintexts = scene.dice(&format!("plaintexts of client {number}, {purpose}"));
        let many = scene.dice(&format!("many items of client {number}, {purpose}"));
        let chunks = scene.dice(&format!("chunks of client {number}, {purpose}"));
        Client { scene: scene.clone(), number, dice, plaintexts, many, chunks, revision: 0, stopped: Vec::new() }
    }

    /// Runs random operations until the load ends.
    pub async fn work(mut self) {
        while !self.scene.is_over() {
            tokio::time::sleep(Duration::from_millis(self.dice.roll(0..self.scene.plan.pause_ms))).await;
            let keys = self.scene.keys_of(self.number);
            let Some(key) = self.dice.pick(&keys).copied() else { return };
            self.operate(key).await;
            if self.many.once_in(MANY_ONCE_IN) {
                self.ask_many(key).await;
            }
            if self.chunks.once_in(CHUNKS_ONCE_IN) {
                self.pass_chunks(key).await;
            }
        }
    }

    /// Runs one operation. If the revision advanced, it often reads the key right away, on a random node.
    async fn operate(&mut self, key: u64) {
        let revision = self.revision;
        self.begin(key).await;
        if self.revision > revision && self.dice.once_in(2) {
            self.read(key).await;
        }
    }

    async fn begin(&mut self, key: u64) {
        if let Some(at) = self.stopped.iter().position(|k| *k == key)
            && !self.dice.once_in(4)
        {
            self.stopped.swap_remove(at);
            self.change(key, Ask::Enable).await;
            return;
        }
        match self.dice.roll(0..100) {
            0..8 => {
                let label = self.scene.label();
                self.change(key, Ask::Create { label }).await;
            }
            8..18 => {
                self.change(key, Ask::Rotate).await;
            }
            18..24 => {
                self.stopped.push(key);
                self.change(key, Ask::Disable).await;
            }
            24..32 => {
                let label = self.scene.label();
                self.change(key, Ask::Relabel { label }).await;
            }
            32..50 => self.read(key).await,
            50..78 => self.encrypt(key).await,
            _ => self.decrypt(key).await,
        }
    }

    fn node(&self) -> NodeId {
        *self.dice.pick(&self.scene.cluster.all()).expect("a cluster has nodes")
    }

    fn patience(&self) -> Duration {
        Duration::from_millis(self.dice.roll(500..self.scene.plan.patience_ms.max(1_000)))
    }

    fn errand<'a>(&'a self, guest: &'a Guest, operation: Operation) -> Errand<'a> {
        Errand { cluster: &self.scene.cluster, guest, operation, patience: self.patience(), dice: &self.dice }
    }

    fn read_ask(&self, stale_ms: u32) -> ReadOptions {
        let min_revision = if self.dice.once_in(2) { self.revision } else { 0 };
        ReadOptions { min_revision, allow_stale_ms: stale_ms }
    }

    fn stale_ms(&self) -> u32 {
        if self.dice.once_in(8) { self.dice.roll(1..2_000) as u32 } else { 0 }
    }

    /// Changes a key, with or without a request id. Without one, it does not retry after an unknown outcome.
    pub async fn change(&mut self, key: u64, req: Ask) -> Seen {
        let began = self.scene.trace.moment();
        let request: RequestStamp = (!self.dice.once_in(3))
            .then(|| IdempotencyKey::new(RequestId(self.dice.bytes()), format!("{key} {req:?}").as_bytes()));
        let (mut attempts, mut unknown) = (Vec::new(), false);
        let mut seen = Seen::NotDone;
        let mut revision = 0;
        for _ in 0..ATTEMPTS_MAX {
            let visited = self.ask_change(key, req, request.clone()).await;
            attempts.extend(attempt(&visited));
            (seen, revision) = told(visited);
            unknown |= seen == Seen::Unknown;
            if !matches!(seen, Seen::Unknown | Seen::NotDone) || (unknown && request.is_none()) || self.scene.is_over()
            {
                break;
            }
            tokio::time::sleep(Duration::from_millis(self.dice.roll(50..1_500))).await;
        }
        if matches!(seen, Seen::NotDone | Seen::Denied) && unknown {
            seen = Seen::Unknown;
        }
        let ended = (seen != Seen::Unknown).then(|| self.scene.trace.moment());
        self.learn(key, &seen, revision);
        let left = self.scene.trace.moment();
        let deed = Deed { client: self.number, key, req, began, ended, left, seen: seen.clone(), revision, attempts };
        self.scene.did(deed);
        seen
    }

    async fn ask_change(&self, key: u64, req: Ask, request: RequestStamp) -> Visited<Changed> {
        let name = self.scene.keys[key as usize].clone();
        let operation = match req {
            Ask::Create { .. } => Operation::CreateKey,
            Ask::Rotate => Operation::RotateKey,
            Ask::Disable => Operation::DisableKey,
            Ask::Enable => Operation::EnableKey,
            Ask::Relabel { .. } => Operation::UpdateKey,
            Ask::Get | Ask::Encrypt { .. } | Ask::Decrypt { .. } => unreachable!("not a change"),
        };
        let errand = self.errand(&self.scene.root, operation);
        let visited =
            errand.run(self.node(), move |life, ctx| Box::pin(make_change(life, ctx, name, req, request))).await;
        self.asked_to_change(&visited);
        visited
    }

    async fn read(&mut self, key: u64) {
        let (began, read) = (self.scene.trace.moment(), self.read_ask(0));
        let name = self.scene.keys[key as usize].clone();
        let errand = self.errand(&self.scene.root, Operation::GetKey);
        let visited = errand.run(self.node(), move |life, ctx| {
            Box::pin(
                async move { life.node.service().get_key(ctx, (name, read)).await.map(|((key, _), r, _)| (key, r)) },
            )
        });
        let visited = visited.await;
        self.asked(&visited, 0);
        let attempts = attempt(&visited).into_iter().collect();
        let (seen, revision) = told(visited);
        self.finish(key, Ask::Get, began, seen, (revision, read), attempts);
    }

    /// Records a call that changes nothing in the history.
    fn finish(
        &mut self,
        key: u64,
        req: Ask,
        began: Moment,
        seen: Seen,
        read: (u64, ReadOptions),
        attempts: Vec<Attempt>,
    ) {
        let seen = if seen == Seen::Unknown { Seen::NotDone } else { seen };
        let (revision, asked) = read;
        if revision > 0 {
            self.scene.invariants.time.answer(self.number, asked.min_revision, revision);
        }
        self.learn(key, &seen, revision);
        let left = self.scene.trace.moment();
        let ended = Some(left);
        self.scene.did(Deed { client: self.number, key, req, began, ended, left, seen, revision, attempts });
    }

    fn learn(&mut self, key: u64, seen: &Seen, revision: u64) {
        self.revision = self.revision.max(revision);
        if let Seen::Key(record) = seen {
            self.scene.invariants.versions.record(key, record);
        }
    }

    fn asked<T>(&self, visited: &Visited<T>, stale_ms: u32) {
        self.was_asked(visited, visited.handed, stale_ms);
    }

    /// A node that was sealed during a change may still acknowledge it: the change has happened, and the response
    /// reveals no secret.
    fn asked_to_change<T>(&self, visited: &Visited<T>) {
        self.was_asked(visited, None, 0);
    }

    fn was_asked<T>(&self, visited: &Visited<T>, handed: Option<Moment>, stale_ms: u32) {
        if let (Some(received), true) = (visited.received, visited.answer.is_some() || visited.served) {
            let stale = Duration::from_millis(stale_ms.into());
            self.scene.invariants.sealed.asked(visited.node, (received, handed), stale, visited.served);
        }
    }

    async fn encrypt(&mut self, key: u64) {
        let (began, stale_ms) = (self.scene.trace.moment(), self.stale_ms());
        let read = self.read_ask(stale_ms);
        let plaintext = self.plaintext(&self.dice);
        let pair = self.dice.once_in(2).then(|| format!("context {}", self.dice.roll(0..1_000)));
        let name = self.scene.keys[key as usize].clone();
        let job = Encryption { scene: self.scene.clone(), key, name, plaintext, pair, read };
        let errand = self.errand(&self.scene.clients[self.number as usize], Operation::Encrypt);
        let visited = errand.run(self.node(), move |life, ctx| Box::pin(job.run(life, ctx))).await;
        self.asked(&visited, stale_ms);
        let attempts = attempt(&visited).into_iter().collect();
        let (seen, revision) = match visited.answer {
            Some(Ok(kept)) => self.keep(kept),
            Some(Err(why)) => (refused(&why), 0),
            None => (Seen::NotDone, 0),
        };
        self.finish(key, Ask::Encrypt { stale_ms }, began, seen, (revision, read), attempts);
    }

    /// Stores a ciphertext for later decryption. Returns the outcome that its header shows, and the response's
    /// revision.
    fn keep(&self, kept: Kept) -> (Seen, u64) {
        let header = *Ciphertext::parse(&kept.ciphertext).expect("parsed once before").header();
        let (version, revision) = (kept.version, kept.revision);
        self.scene.invariants.clear.look("a ciphertext", &kept.ciphertext);
        self.scene.invariants.ciphertexts.keep(kept);
        (Seen::Encrypted { id: header.key, version, material: header.material }, revision)
    }

    /// Unique random bytes. The secret-leak checker reports them wherever they appear unencrypted.
    fn plaintext(&self, dice: &Dice) -> Vec<u8> {
        let width = dice.spread(1, 300) as usize;
        let blocks = std::iter::repeat_with(|| self.plaintexts.bytes::<32>()).flatten();
        let plaintext: Vec<u8> = blocks.take(width).collect();
        self.scene.invariants.clear.watch_briefly(&format!("a plaintext of client {}", self.number), &plaintext);
        plaintext
    }

    async fn decrypt(&mut self, key: u64) {
        let Some(kept) = self.scene.invariants.ciphertexts.some(key, &self.dice) else { return };
        let (node, stale_ms) = (self.node(), self.stale_ms());
        let elsewhere = self.dice.once_in(10);
        self.decrypt_at(node, kept, stale_ms, elsewhere).await;
    }

    /// Decrypts a stored ciphertext on `node`, with the right context or a wrong one.
    pub async fn decrypt_at(&mut self, node: NodeId, kept: Kept, stale_ms: u32, elsewhere: bool) -> Seen {
        let (key, began, read) = (kept.key, self.scene.trace.moment(), self.read_ask(stale_ms));
        let name = self.scene.keys[key as usize].clone();
        let pair = if elsewhere { Some("another context".to_owned()) } else { kept.context.clone() };
        let req = DecryptRequest {
            name,
            version: 0,
            ciphertext: kept.ciphertext.clone(),
            context: context(pair.as_deref()),
            read,
        };
        let errand = self.errand(&self.scene.clients[self.number as usize], Operation::Decrypt);
        let visited = errand.run(node, move |life, ctx| {
            Box::pin(async move {
                let (clear, revision) = life.node.service().decrypt(ctx, req).await?;
                Ok((clear.plaintext.expose().to_vec(), revision))
            })
        });
        let visited = visited.await;
        self.asked(&visited, stale_ms);
        let attempts = attempt(&visited).into_iter().collect();
        let (answer, revision) = match visited.answer {
            Some(Ok((plaintext, revision))) => (Some(Ok(plaintext)), revision),
            Some(Err(why)) => (Some(Err(why)), 0),
            None => (None, 0),
        };
        let ciphertexts = &self.scene.invariants.ciphertexts;
        match &answer {
            Some(answer) if elsewhere => ciphertexts.opened_elsewhere(node, &kept, answer),
            // A stale read may not see the key version yet.
            Some(answer) if stale_ms == 0 || answer.is_ok() => ciphertexts.opened(node, &kept, answer),
            Some(_) | None => {}
        }
        let seen = match answer {
            Some(Ok(_)) => Seen::Decrypted,
            Some(Err(why)) => refused(&why),
            None => Seen::NotDone,
        };
        let req = Ask::Decrypt { version: kept.version, stale_ms };
        self.finish(key, req, began, seen.clone(), (revision, read), attempts);
        seen
    }
}

/// The part of an encrypt call that runs on the node.
struct Encryption {
    scene: Arc<Scene>,
    key: u64,
    name: KeyName,
    plaintext: Vec<u8>,
    pair: Option<String>,
    read: ReadOptions,
}

impl Encryption {
    async fn run(self, life: Life, ctx: &RequestContext) -> Result<Kept, Error> {
        let Encryption { scene, key, name, plaintext, pair, read } = self;
        let req = EncryptRequest {
            name,
            plaintext: SecretBytes::take(plaintext.clone()),
            context: context(pair.as_deref()),
            read,
        };
        let (sealed, revision) = life.node.service().encrypt(ctx, req).await?;
        made(&scene, &life, key, &sealed.ciphertext);
        Ok(Kept { key, version: sealed.version, ciphertext: sealed.ciphertext, plaintext, context: pair, revision })
    }
}

/// Checks the nonce and key version of a new ciphertext. Runs on the node that created it, right after the encryption.
fn made(scene: &Scene, life: &Life, key: u64, ciphertext: &[u8]) {
    made_with(
        scene,
        life,
        key,
        Ciphertext::parse(ciphertext).expect("a node returns a well-formed ciphertext").header(),
    );
}

/// Like [`check_new_ciphertext`], given only the header.
fn made_with(scene: &Scene, life: &Life, key: u64, header: &CiphertextHeader) {
    scene.invariants.nonces.ciphertext(header);
    if let Some(eye) = scene.eye.get() {
        let committed = eye.key(&life.node.ledger().view(), &scene.keys[key as usize]);
        let (id, version, material) = (header.key, header.version, header.material);
        scene.invariants.versions.encrypted(key, id, version, material, committed.as_ref());
    }
}

async fn make_change(
    life: Life,
    ctx: &RequestContext,
    name: KeyName,
    req: Ask,
    request: RequestStamp,
) -> Result<Changed, Error> {
    let service = life.node.service();
    match req {
        Ask::Create { label } => {
            let req = CreateRequest {
                name,
                algorithm: Algorithm::Aes256Gcm,
                labels: labels(label),
                options: Default::default(),
                request,
            };
            service.create_key(ctx, req).await
        }
        Ask::Rotate => service.rotate_key(ctx, KeyRequest { name, request }).await,
        Ask::Disable => service.disable_key(ctx, KeyRequest { name, request }).await,
        Ask::Enable => service.enable_key(ctx, KeyRequest { name, request }).await,
        Ask::Relabel { label } => {
            let labels = Some(labels(label));
            let req = UpdateRequest { name, change: UpdateKeyRequest { labels, ..Default::default() }, request };
            service.update_key(ctx, req).await
        }
        Ask::Get | Ask::Encrypt { .. } | Ask::Decrypt { .. } => unreachable!("not a change"),
    }
}

fn labels(label: u32) -> Labels {
    Labels::from([("n".parse().expect("a name"), label.to_string().parse().expect("digits are a name"))])
}

fn context(pair: Option<&str>) -> Context {
    pair.map_or_else(Context::empty, |value| Context::new(&[("what", value)]).expect("one short pair"))
}

fn attempt<T>(visited: &Visited<T>) -> Option<Attempt> {
    let received = visited.received?;
    Some(Attempt { node: visited.node, received, handed: visited.handed, served: visited.served })
}

/// The outcome and revision of a call that reads or changes a key's metadata.
fn told(visited: Visited<Changed>) -> (Seen, u64) {
    match visited.answer {
        Some(Ok((key, revision))) => (Seen::Key(Box::new(key)), revision),
        Some(Err(why)) => (refused(&why), 0),
        None if visited.received.is_none() => (Seen::NotDone, 0),
        None => (Seen::Unknown, 0),
    }
}

/// Classifies an error by what it tells the client about the operation.
fn refused(why: &Error) -> Seen {
    match why {
        Error::InvalidRequest(InvalidRequest::Disabled) => Seen::Disabled,
        Error::InvalidRequest(InvalidRequest::NotFound) => Seen::NotFound,
        Error::InvalidRequest(InvalidRequest::AlreadyExists) => Seen::Exists,
        Error::Denied => Seen::Denied,
        // The service guarantees that these had no effect.
        Error::Unavailable(
            UnavailableReason::Sealed | UnavailableReason::NoQuorum | UnavailableReason::NotInitialized,
        ) => Seen::NotDone,
        Error::InvalidRequest(_) | Error::Unauthenticated(_) => Seen::NotDone,
        Error::Unavailable(_) | Error::Internal(_) => Seen::Unknown,
    }
}

/// Repeatedly revokes the rights of a random client, and restores them.
pub async fn change_rights(scene: Arc<Scene>) {
    let dice = scene.dice("rights");
    while !scene.is_over() {
        tokio::time::sleep(Duration::from_millis(dice.roll(10_000..60_000))).await;
        let client = dice.roll(0..scene.clients.len() as u64);
        set_rights(&scene, client, false, &dice).await;
        tokio::time::sleep(Duration::from_millis(dice.roll(500..15_000))).await;
        while !set_rights(&scene, client, true, &dice).await {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Makes one attempt to grant or revoke a client's rights. Returns true if it was acknowledged.
async fn set_rights(scene: &Arc<Scene>, client: u64, granted: bool, dice: &Dice) -> bool {
    let began = scene.trace.moment();
    let who = scene.clients[client as usize].identity.clone();
    let operation = if granted { Operation::SetRole } else { Operation::DeleteRole };
    let patience = Duration::from_secs(90);
    let errand = Errand { cluster: &scene.cluster, guest: &scene.root, operation, patience, dice };
    let node = *dice.pick(&scene.cluster.all()).expect("a cluster has nodes");
    let visited = errand.run(node, move |life, ctx| {
        Box::pin(async move {
            let service = life.node.service();
            if !granted {
                let req = DeleteRoleRequest { identity: who, expected: None, request: None };
                return service.delete_role(ctx, req).await;
            }
            let grant = KeyGrant { tenant: "acme".parse()?, key: None, uses: UseSet::ciphers(true, true) };
            let role = Role { identity: who, kinds: RoleSet::of(&[RoleKind::KeyUser]), grants: vec![grant] };
            service
                .set_role(ctx, SetRoleRequest { role, expected: None, request: None })
                .await
                .map(|(_, version)| version)
        })
    });
    let visited = visited.await;
    let sure = matches!(
        visited.answer,
        Some(Err(Error::Unavailable(UnavailableReason::Sealed | UnavailableReason::NoQuorum)))
    ) || visited.received.is_none();
    let done = matches!(visited.answer, Some(Ok(_)));
    if !sure {
        let left = scene.trace.moment();
        let ended = done.then_some(left);
        scene
            .trace
            .tell(100 + client, &format!("set rights to granted={granted}: {}", if done { "done" } else { "unknown" }));
        for key in scene.keys_of(client) {
            scene.changed_rights(RightsChange { client, key, granted, began, ended, left });
        }
    }
    done
}
