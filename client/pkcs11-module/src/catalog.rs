//! Lists the keys and certificates, searches them, and gives each object a handle.

use crate::attributes::{Attribute, Object, needs_public_key, number};
use crate::certificates::{Certificate, read_certificates};
use crate::cluster::Cluster;
use crate::config::Settings;
use crate::error::{Error, Result};
use crate::key::{KeyVersion, PublicKey};
use crate::lock;
use crate::log::Log;
use crate::token::Token;
use claviger_client::v1;
use cryptoki_sys::*;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The list is limited because programs read every public key that they find, and each read costs one call.
const VERSIONS_MAX: usize = 1_024;
/// How long the key list is cached. A program's searches come in bursts, so one list can serve a whole burst.
const LIST_AGE_MAX: Duration = Duration::from_secs(2);
/// How long the key list is cached for a search by a known label or ID. Some programs repeat such a search for every signature.
const LIST_AGE_MAX_FOR_KNOWN_KEY: Duration = Duration::from_secs(60);
const SLOW_FAILURE: Duration = Duration::from_secs(1);
const LIST_PAGE_KEYS: u32 = 256;

/// The attributes that an object must have.
pub type Template = [(CK_ATTRIBUTE_TYPE, Vec<u8>)];

/// Returns a new handle for a session or an object. A handle is never reused, not even after `C_Finalize` or a fork.
pub fn new_handle() -> CK_ULONG {
    static NEXT: AtomicUsize = AtomicUsize::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed) as CK_ULONG
}

pub struct Catalog {
    pub settings: Settings,
    pub cluster: Box<dyn Cluster>,
    pub log: Log,
    state: Mutex<CatalogState>,
}

#[derive(Clone, Default)]
struct CatalogState {
    listing: Arc<Listing>,
    /// The time of the last attempt to refresh the list, successful or not. None before the first list.
    listed_at: Option<Instant>,
    /// The last error from fetching the first list. It is cached so that a program that keeps searching does not wait for the nodes
    /// each time.
    first_failure: Option<(Error, Instant)>,
    /// The cached public keys, by the ID of their key version.
    public_keys: BTreeMap<Vec<u8>, Arc<PublicKey>>,
    /// All objects that have a handle. An object is kept even after it disappears from the key list. Signing with it then still reaches a
    /// node, which can say why the key no longer signs.
    objects: BTreeMap<CK_OBJECT_HANDLE, Object>,
    /// The handle of each object, indexed by its class, version ID and certificate.
    handles: BTreeMap<(CK_OBJECT_CLASS, Vec<u8>, Vec<u8>), CK_OBJECT_HANDLE>,
}

#[derive(Default)]
struct Listing {
    versions: Vec<Arc<KeyVersion>>,
    certificates: Vec<Arc<Certificate>>,
}

impl Catalog {
    pub fn new(settings: Settings, cluster: Box<dyn Cluster>) -> Self {
        Catalog { log: Log::new(settings.log.clone()), settings, cluster, state: Mutex::default() }
    }

    /// Returns a copy for the child of a fork. If a thread of the parent held the lock, the child can never get it, so the copy starts
    /// empty.
    pub fn inherit(&self, cluster: Box<dyn Cluster>) -> Self {
        let state = self.state.try_lock().map(|state| state.clone()).unwrap_or_default();
        Catalog { state: Mutex::new(state), ..Catalog::new(self.settings.clone(), cluster) }
    }

    pub fn object(&self, handle: CK_OBJECT_HANDLE) -> Option<Object> {
        lock(&self.state).objects.get(&handle).cloned()
    }

    pub fn attributes(&self, handle: CK_OBJECT_HANDLE, wanted: &[CK_ATTRIBUTE_TYPE]) -> Result<Vec<Attribute>> {
        let object = self.object(handle).ok_or(CKR_OBJECT_HANDLE_INVALID)?;
        let version = object.version().filter(|_| wanted.iter().copied().any(needs_public_key));
        let public_key = version.map(|version| self.public_key(version)).transpose()?;
        Ok(wanted.iter().map(|attribute| object.attribute(*attribute, public_key.as_deref())).collect())
    }

    pub fn search(&self, token: Token, template: &Template) -> Result<Vec<CK_OBJECT_HANDLE>> {
        // Unrelated programs load this module through p11-kit, and search for secret keys, trust objects and certificates. Answer such
        // searches without calling a node.
        let may_find_certificates = self.settings.certificates.is_some() && allows_class(template, CKO_CERTIFICATE);
        let may_find_keys = allows_class(template, CKO_PRIVATE_KEY) || allows_class(template, CKO_PUBLIC_KEY);
        if !may_find_certificates && !may_find_keys {
            return Ok(Vec::new());
        }

        let age = lock(&self.state).listed_at.map_or(Duration::MAX, |at| at.elapsed());
        if age < LIST_AGE_MAX || (age < LIST_AGE_MAX_FOR_KNOWN_KEY && has_label_or_id(template)) {
            let found = self.search_listing(token, template)?;
            if age < LIST_AGE_MAX || !found.is_empty() {
                return Ok(found);
            }
        }

        self.renew_listing()?;
        self.search_listing(token, template)
    }

    fn search_listing(&self, token: Token, template: &Template) -> Result<Vec<CK_OBJECT_HANDLE>> {
        let listing = lock(&self.state).listing.clone();
        let may_find_certificates = !listing.certificates.is_empty() && allows_class(template, CKO_CERTIFICATE);
        let needs_public_keys =
            may_find_certificates || template.iter().any(|(attribute, _)| needs_public_key(*attribute));
        let names_key = has_label_or_id(template);

        let mut found = Vec::new();
        for version in listing.versions.iter().filter(|version| Token::for_key(version.kind) == token) {
            let private_key = Object::PrivateKey(version.clone());
            if !matches(&private_key, None, template.iter().filter(|(attribute, _)| is_label_or_id(*attribute))) {
                continue;
            }
            if names_key {
                self.warn_if_unusable(version);
            }

            let public_key = if needs_public_keys && version.can_sign {
                self.skip_if_refused(self.public_key(version))?
            } else {
                None
            };

            // List the private key even for a disabled version, so that an attempt to use it logs why it fails. Omit that version's
            // public key and certificate, so that OpenSSH and Java do not offer it.
            let mut objects = vec![private_key];
            // ssh-agent exits when it meets a secp256k1 key. So hide such a public key unless the search asks for that key specifically.
            let is_hidden = version.algorithm == v1::Algorithm::EcSignSecp256k1Sha256 && !names_key;
            if version.can_sign && !is_hidden {
                let certificate =
                    public_key.as_ref().and_then(|key| listing.certificates.iter().find(|one| one.certifies(key)));
                objects.push(Object::PublicKey(version.clone()));
                objects.extend(certificate.map(|one| Object::Certificate(one.clone(), Some(version.clone()))));
            }

            found.extend(objects.into_iter().filter(|object| matches(object, public_key.as_deref(), template.iter())));
        }

        // Java builds a chain by searching by subject. Hide CA certificates from other searches, because OpenSSH would mistake them for
        // keys.
        if found.is_empty() && template.iter().any(|(attribute, _)| *attribute == CKA_SUBJECT) {
            let issuers =
                listing.certificates.iter().filter(|one| one.is_ca).map(|one| Object::Certificate(one.clone(), None));
            found.extend(issuers.filter(|object| matches(object, None, template.iter())));
        }

        let mut state = lock(&self.state);
        Ok(found.into_iter().map(|object| state.register(object)).collect())
    }

    /// Logs why a version cannot sign, because the program itself would only report a missing public key. Call this only for a key that a
    /// search or the settings name, because the program does not use the tenant's other keys.
    fn warn_if_unusable(&self, version: &KeyVersion) {
        if !version.can_sign {
            let KeyVersion { label, name, .. } = version;
            self.log.warn(format!("{label} is disabled or retired; `claviger key get {name}` shows its state"));
        }
    }

    pub fn public_key(&self, version: &KeyVersion) -> Result<Arc<PublicKey>> {
        if let Some(known) = lock(&self.state).public_keys.get(&version.id) {
            return Ok(known.clone());
        }

        let fetched = Arc::new(self.cluster.get_public_key(version)?);
        lock(&self.state).public_keys.insert(version.id.clone(), fetched.clone());
        Ok(fetched)
    }

    /// Logs a refusal and returns None, so that one refused key does not make the whole search fail.
    fn skip_if_refused<T>(&self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(Error { code: CKR_FUNCTION_REJECTED, message }) => {
                self.log.warn(message.unwrap_or_default());
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Refreshes the key list. Keeps the old list if no node answers.
    fn renew_listing(&self) -> Result<()> {
        let has_list = lock(&self.state).listed_at.is_some();
        if let Some((error, _)) = lock(&self.state).first_failure.as_ref().filter(|(_, at)| at.elapsed() < LIST_AGE_MAX)
        {
            return Err(error.clone());
        }

        let started_at = Instant::now();
        let versions = match self.list_versions() {
            Err(error) if has_list && error.code == CKR_DEVICE_ERROR => {
                self.log.report(&error);
                lock(&self.state).listing.versions.clone()
            }
            // Only slow failures are cached. After a quick failure, the next search retries and notices a repair at once.
            Err(error) if started_at.elapsed() >= SLOW_FAILURE => {
                lock(&self.state).first_failure = Some((error.clone(), Instant::now()));
                return Err(error);
            }
            result => result?,
        };

        let certificates = self.settings.certificates.iter().flat_map(|folder| read_certificates(folder, &self.log));
        let listing = Arc::new(Listing { versions, certificates: certificates.collect() });

        let mut state = lock(&self.state);
        state.listing = listing;
        state.listed_at = Some(Instant::now());
        Ok(())
    }

    fn list_versions(&self) -> Result<Vec<Arc<KeyVersion>>> {
        let Some(names) = &self.settings.keys else { return self.list_tenant() };

        let mut versions = Vec::new();
        for name in names {
            let Some(key) = self.skip_if_refused(self.cluster.get_key(name))? else { continue };
            let found = KeyVersion::list(&key);
            if found.is_empty() {
                self.log
                    .warn(format!("{name} has no ECDSA, Ed25519 or RSA version that can sign; remove it from `keys`"));
            }
            for primary in found.iter().filter(|version| version.number == key.primary_version) {
                self.warn_if_unusable(primary);
            }

            versions.extend(found.into_iter().map(Arc::new));
        }
        Ok(versions)
    }

    fn list_tenant(&self) -> Result<Vec<Arc<KeyVersion>>> {
        let parent = format!("tenants/{}", self.settings.tenant);
        let mut request =
            v1::ListKeysRequest { parent: parent.clone(), page_size: LIST_PAGE_KEYS, ..Default::default() };
        let mut versions = Vec::new();

        loop {
            let page = self.cluster.list_keys(request.clone())?;
            versions.extend(page.keys.iter().flat_map(KeyVersion::list).map(Arc::new));
            if versions.len() > VERSIONS_MAX {
                let why = format!(
                    "{parent} has more than {VERSIONS_MAX} signing key versions; name the wanted keys in `keys`"
                );
                return Err(Error::new(CKR_FUNCTION_FAILED, why));
            }
            if page.unreadable_keys > 0 {
                self.log.warn(format!("a node cannot decrypt some keys of {parent}; run `claviger doctor`"));
            }

            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }

        if versions.is_empty() {
            self.log
                .warn(format!("this program sees no signing key in {parent}; check the setting `tenant`, and that the program has the right `sign`"));
        }
        Ok(versions)
    }
}

impl CatalogState {
    /// Returns the object's handle. An object keeps the same handle when the key list is refreshed.
    fn register(&mut self, object: Object) -> CK_OBJECT_HANDLE {
        let id = object.version().map(|version| version.id.clone()).unwrap_or_default();
        let der = if let Object::Certificate(certificate, _) = &object { certificate.der.clone() } else { Vec::new() };
        let handle = *self.handles.entry((object.class(), id, der)).or_insert_with(new_handle);
        self.objects.insert(handle, object);
        handle
    }
}

fn allows_class(template: &Template, class: CK_OBJECT_CLASS) -> bool {
    template.iter().all(|(attribute, value)| *attribute != CKA_CLASS || *value == number(class))
}

fn has_label_or_id(template: &Template) -> bool {
    template.iter().any(|(attribute, _)| is_label_or_id(*attribute))
}

fn is_label_or_id(attribute: CK_ATTRIBUTE_TYPE) -> bool {
    matches!(attribute, CKA_LABEL | CKA_ID)
}

fn matches<'a>(
    object: &Object,
    public_key: Option<&PublicKey>,
    mut wanted: impl Iterator<Item = &'a (CK_ATTRIBUTE_TYPE, Vec<u8>)>,
) -> bool {
    wanted.all(|(attribute, value)| object.attribute(*attribute, public_key).as_ref() == Ok(value))
}
