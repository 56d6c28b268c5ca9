//! The parsed contents of the TLS files.
//!
//! The files of `[tls.clients]` and `[tls.peers]` are reloaded as one set. If one of them is unusable, the reload changes nothing.
//! The reason is that the new files may belong to another cluster, whose CAs must not decide who is an administrator here.
//!
//! If any other file is unusable, only that file keeps its old content. Otherwise an empty bundle for one mesh would block the
//! removal of another mesh's CA.

use super::authorities::{Authorities, AuthorityKeys};
use super::files::{KeyFileError, file_error};
use super::node_certificate::NodeCertificateAndKey;
use crate::config::{CertificateFiles, DaemonConfig};
use claviger_core::time::UnixMs;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// The CAs of each service mesh, by trust domain.
pub(super) type Meshes = BTreeMap<String, Arc<Authorities>>;

/// The parsed TLS files. Each file has been validated, both alone and against the other files.
pub(super) struct TlsContents {
    pub clients: Arc<NodeCertificateAndKey>,
    pub tokens: Option<Arc<NodeCertificateAndKey>>,
    pub kmip: Option<Arc<NodeCertificateAndKey>>,
    pub peers: Arc<NodeCertificateAndKey>,
    pub clients_ca: Arc<Authorities>,
    pub peers_ca: Arc<Authorities>,
    pub meshes: Meshes,
}

/// Reads all TLS files once, at startup or for a reload.
pub(super) struct ContentsReader<'a> {
    pub config: &'a DaemonConfig,
    pub now: UnixMs,
    /// The contents that are currently in use. None when the node starts.
    pub old: Option<&'a TlsContents>,
    /// Collects the errors of unusable files whose old content stays in use.
    pub refused: &'a mut Vec<KeyFileError>,
}

impl ContentsReader<'_> {
    /// # Errors
    /// Fails if a file of `[tls.clients]` or `[tls.peers]` is unusable. Also fails if another file is unusable and has no suitable
    /// old content.
    pub fn read(mut self) -> Result<TlsContents, KeyFileError> {
        let config = self.config;
        let now = self.now;
        let old = self.old;

        let clients = NodeCertificateAndKey::read_for_callers(&config.tls_clients, config.node.id, now)?;
        let tokens = self.read_optional(config.tls_tokens.as_ref(), old.and_then(|old| old.tokens.as_ref()))?;
        let kmip = self.read_optional(config.tls_kmip.as_ref(), old.and_then(|old| old.kmip.as_ref()))?;

        let mut meshes = Meshes::new();
        for (domain, file) in &config.tls_workloads {
            let mesh = self.or_old(Authorities::read_for_mesh(file), old.and_then(|old| old.meshes.get(domain)))?;
            meshes.insert(domain.clone(), mesh);
        }

        let clients_ca = read_own_ca(&config.tls_clients.ca, old.map(|old| &old.clients_ca), &meshes, "tls.clients")?;
        let peers_ca = read_own_ca(&config.tls_peers.ca, old.map(|old| &old.peers_ca), &meshes, "tls.peers")?;
        let peers = self.read_peer_certificate(&peers_ca)?;

        let check = |mesh: &Arc<Authorities>| -> Result<Arc<Authorities>, KeyFileError> {
            mesh.check_not_trusted_for_more(&clients_ca, "tls.clients")?;
            mesh.check_not_trusted_for_more(&peers_ca, "tls.peers")?;

            let is_accepted = |without: AuthorityKeys| peers.check_accepted_by_peers(&peers_ca, without, now).is_ok();
            if is_accepted(AuthorityKeys::default()) && !is_accepted(AuthorityKeys::of([mesh])) {
                let message = "holds a CA that has issued this node's certificate in [tls.peers], so the mesh could \
                     issue node certificates: issue the nodes' certificates with another CA, or remove this file from \
                     [tls.workloads]";
                return Err(file_error(&mesh.file, message));
            }
            Ok(mesh.clone())
        };
        for (domain, mesh) in &mut meshes {
            let old = old.and_then(|old| old.meshes.get(domain)).filter(|old| check(old).is_ok());
            *mesh = self.or_old(check(mesh), old)?;
        }
        Ok(TlsContents { clients, tokens, kmip, peers, clients_ca, peers_ca, meshes })
    }

    fn read_optional(
        &mut self,
        files: Option<&CertificateFiles>,
        old: Option<&Arc<NodeCertificateAndKey>>,
    ) -> Result<Option<Arc<NodeCertificateAndKey>>, KeyFileError> {
        let Some(files) = files else { return Ok(None) };
        self.or_old(NodeCertificateAndKey::read_with_any_name(&files.cert, &files.key, self.now), old).map(Some)
    }

    fn read_peer_certificate(&self, ca: &Authorities) -> Result<Arc<NodeCertificateAndKey>, KeyFileError> {
        let files = &self.config.tls_peers;
        let new = NodeCertificateAndKey::read_for_peers(files, self.config.node.id, ca, self.now)?;

        if self.old.is_some_and(|old| old.peers.cert_info.key_hash != new.cert_info.key_hash) {
            let message = "is for another key; a renewed certificate must keep the node's key. Put the old key back before this node \
                           stops (runbook renew-certificates)";
            return Err(file_error(&files.cert, message));
        }
        Ok(new)
    }

    fn or_old<T>(&mut self, new: Result<Arc<T>, KeyFileError>, old: Option<&Arc<T>>) -> Result<Arc<T>, KeyFileError> {
        match (new, old) {
            (Err(error), Some(old)) => {
                self.refused.push(error);
                Ok(old.clone())
            }
            (new, _) => new,
        }
    }
}

/// Reads one of the node's own CA files. Rejects the new file if it would trust a mesh's CA for all names. Skips this check for a
/// mesh that already conflicts with the old file, because in that case the mesh's file is at fault.
fn read_own_ca(
    file: &Path,
    old: Option<&Arc<Authorities>>,
    meshes: &Meshes,
    section: &str,
) -> Result<Arc<Authorities>, KeyFileError> {
    let new = Authorities::read(file)?;
    let was_apart =
        |mesh: &&Arc<Authorities>| old.is_some_and(|old| mesh.check_not_trusted_for_more(old, section).is_ok());

    for mesh in meshes.values().filter(was_apart) {
        mesh.check_not_trusted_for_more(&new, section)?;
    }
    Ok(new)
}
