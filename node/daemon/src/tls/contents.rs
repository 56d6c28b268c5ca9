//! What the TLS files hold. On a reload, a file that cannot be used keeps its old content, and the other files take effect: an empty
//! bundle of one mesh must not keep a removed CA of another one trusted.

use super::authorities::{Authorities, AuthorityKeys};
use super::files::{KeyFileError, file_error};
use super::node_certificate::NodeCertificateAndKey;
use crate::config::{CertificateFiles, DaemonConfig};
use claviger_core::time::UnixMs;
use std::collections::BTreeMap;
use std::sync::Arc;

/// By trust domain.
pub(super) type Meshes = BTreeMap<String, Arc<Authorities>>;

/// Each part is checked, by itself and against the others.
pub(super) struct TlsContents {
    pub clients: Arc<NodeCertificateAndKey>,
    pub tokens: Option<Arc<NodeCertificateAndKey>>,
    pub kmip: Option<Arc<NodeCertificateAndKey>>,
    pub peers: Arc<NodeCertificateAndKey>,
    pub clients_ca: Arc<Authorities>,
    pub peers_ca: Arc<Authorities>,
    pub meshes: Meshes,
}

/// One reading of all files.
pub(super) struct ContentsReader<'a> {
    pub config: &'a DaemonConfig,
    pub now: UnixMs,
    /// None at the start of the node.
    pub old: Option<&'a TlsContents>,
    /// Gets the files that keep their old content.
    pub refused: &'a mut Vec<KeyFileError>,
}

impl ContentsReader<'_> {
    /// # Errors
    /// A file cannot be used, and there is no old content that fits the other files.
    pub fn read(mut self) -> Result<TlsContents, KeyFileError> {
        let (config, now, old) = (self.config, self.now, self.old);
        let clients = NodeCertificateAndKey::read_for_callers(&config.tls_clients, config.node.id, now);
        let clients = self.or_old(clients, old.map(|old| &old.clients))?;
        let tokens = self.read_optional(config.tls_tokens.as_ref(), old.and_then(|old| old.tokens.as_ref()))?;
        let kmip = self.read_optional(config.tls_kmip.as_ref(), old.and_then(|old| old.kmip.as_ref()))?;
        let mut meshes = Meshes::new();
        for (domain, file) in &config.tls_workloads {
            let mesh = self.or_old(Authorities::read_for_mesh(file), old.and_then(|old| old.meshes.get(domain)))?;
            meshes.insert(domain.clone(), mesh);
        }
        let (new_ca, old_ca) = (Authorities::read(&config.tls_clients.ca), old.map(|old| &old.clients_ca));
        let clients_ca = self.choose_own_ca(new_ca, old_ca, &meshes, "tls.clients")?;
        let (peers, peers_ca) = self.read_peer_files(&meshes)?;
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

    /// Keeps the old file if the new one would trust a mesh for all names. If the old one would too, the fault is in the mesh's file.
    fn choose_own_ca(
        &mut self,
        new: Result<Arc<Authorities>, KeyFileError>,
        old: Option<&Arc<Authorities>>,
        meshes: &Meshes,
        section: &str,
    ) -> Result<Arc<Authorities>, KeyFileError> {
        let checked = new.and_then(|new| {
            let was_apart =
                |mesh: &&Arc<Authorities>| old.is_some_and(|old| mesh.check_not_trusted_for_more(old, section).is_ok());
            meshes.values().filter(was_apart).try_for_each(|mesh| mesh.check_not_trusted_for_more(&new, section))?;
            Ok(new)
        });
        self.or_old(checked, old)
    }

    /// A new CA file takes effect only if it accepts the node's own certificate.
    fn read_peer_files(
        &mut self,
        meshes: &Meshes,
    ) -> Result<(Arc<NodeCertificateAndKey>, Arc<Authorities>), KeyFileError> {
        let (config, now, old) = (self.config, self.now, self.old);
        let files = &config.tls_peers;
        let ca = self.choose_own_ca(Authorities::read(&files.ca), old.map(|old| &old.peers_ca), meshes, "tls.peers")?;
        let new = NodeCertificateAndKey::read_for_peers(files, config.node.id, &ca, now).and_then(|new| {
            if old.is_none_or(|old| old.peers.cert_info.key_hash == new.cert_info.key_hash) {
                return Ok(new);
            }
            let message = "is for another key; a renewed certificate must keep the node's key. Put the old key back before this node \
                           stops (runbook renew-certificates)";
            Err(file_error(&files.cert, message))
        });
        let peers = self.or_old(new, old.map(|old| &old.peers))?;
        Ok(match old {
            Some(old) if peers.check_accepted_by_peers(&ca, AuthorityKeys::default(), now).is_err() => {
                (peers, old.peers_ca.clone())
            }
            _ => (peers, ca),
        })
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
