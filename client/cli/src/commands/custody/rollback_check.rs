//! Saves the last state that a cluster proved to a custodian, in a file next to the custodian's private file. If a cluster
//! later shows an older state, it is a copy or its disks were rolled back.

use crate::commands::custody::custodian_file_format;
use crate::failure::Failure;
use crate::files::{self, ReadableBy, file_error};
use crate::output::warn;
use clap::Args;
use claviger_core::name::{Digest, Lineage};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const TITLE: &str =
    "claviger custodian, format 1. What a cluster showed its custodian last: nothing in here is secret.";
const FIELD_NAMES: [&str; 5] = ["lineage", "generation", "link", "digest", "pages"];
/// The maximum size of the file with the saved state, in bytes.
const FILE_BYTES_MAX: usize = 4_096;

/// Whether a custodian believes a cluster that shows less than it did.
#[derive(Args, Clone, Copy, Default)]
pub struct RollbackArgs {
    /// Continue even though the cluster's state is older than when you last saw it. Use this only if the other
    /// custodians know the reason and agree.
    #[arg(long)]
    rolled_back: bool,
}

/// The state of a cluster, as a node has proven it.
pub struct ProvenClusterState {
    lineage: Lineage,
    generation: u64,
    /// SHA-256 of each signed config in the config chain.
    config_digests: Vec<Digest>,
    /// Number of records in the audit log of each member, by node; 0 if none are proven.
    audit_counts: BTreeMap<u64, u64>,
    /// True if the cluster is only rehearsing a restore. The state of a rehearsal is not saved, because the real cluster would then
    /// appear to be rolled back.
    rehearsal: bool,
}

impl ProvenClusterState {
    pub fn new(
        lineage: Lineage,
        generation: u64,
        config_digests: Vec<Digest>,
        audit_counts: BTreeMap<u64, u64>,
    ) -> ProvenClusterState {
        ProvenClusterState { lineage, generation, config_digests, audit_counts, rehearsal: false }
    }

    pub fn with_rehearsal(self, rehearsal: bool) -> ProvenClusterState {
        ProvenClusterState { rehearsal, ..self }
    }

    /// A state without any configs or audit records.
    #[cfg(test)]
    pub fn empty(lineage: Lineage) -> ProvenClusterState {
        ProvenClusterState::new(lineage, 1, Vec::new(), BTreeMap::new())
    }

    /// Refuses a cluster whose state is older than the saved state. Otherwise, saves the cluster's state.
    ///
    /// `next_generation` is set during a recovery. It is the generation that one node will begin alone, with the custodians' consent.
    /// That node is allowed to have less data than the saved state, because the custodians were warned about the loss. However, the
    /// saved state must be from a generation before `next_generation`.
    pub fn check_rollback_and_save(
        &self,
        identity: &Path,
        trust: RollbackArgs,
        next_generation: Option<u64>,
    ) -> Result<(), Failure> {
        let path = self.state_file_path(identity);
        let Some(newest) = self.config_digests.len().checked_sub(1) else { return Ok(()) };
        self.check_not_superseded_by_mandate(identity, trust, next_generation)?;

        let known = read_saved_state(&path)?.filter(|_| !trust.rolled_back);
        let is_up_to_date = |saved: &SavedClusterState| match next_generation {
            Some(generation) => saved.generation < generation,
            None => self.contains_saved_state(saved),
        };
        if known.as_ref().is_some_and(|saved| !is_up_to_date(saved)) {
            return Err(Failure::new(
                "your share was not used: the cluster is older than when you last saw it, so its disks were rolled \
                 back, or it is a copy",
            )
            .with_next_step(
                "ask the operators and the other custodians. If the disks were rolled back on purpose, and all agree \
                 to use them, add --rolled-back",
            ));
        }

        if let Some(generation) = next_generation.filter(|_| !self.rehearsal)
            && self.read_saved_mandate(identity)?.is_none_or(|saved| saved.generation < generation)
        {
            self.remember_signed_mandate(identity, generation, None);
        }
        if next_generation.is_some() || self.rehearsal {
            return Ok(());
        }

        let now = SavedClusterState {
            generation: self.generation,
            config_number: newest,
            digest: self.config_digests[newest],
            audit_counts: self.audit_counts.clone(),
        };
        if known.as_ref() != Some(&now)
            && let Err(error) =
                files::write_atomically(&path, self.format_state_file(&now).as_bytes(), ReadableBy::Anyone)
        {
            warn(&format!(
                "the cluster's state could not be saved, so your next command cannot tell whether the cluster was \
                 rolled back: {}",
                error.message
            ));
        }
        Ok(())
    }

    /// Records that the custodian signed a mandate, or opened a node that has a mandate. From then on, the nodes that the mandate
    /// removes must stay sealed. If they were opened, they would form a second cluster, and that cluster would still accept keys that
    /// the recovered cluster has disabled.
    pub fn remember_signed_mandate(&self, identity: &Path, generation: u64, signed: Option<&Digest>) {
        let text = format!("{generation} {}\n", signed.map(Digest::to_string).unwrap_or_default());
        let path = self.mandate_file_path(identity);
        if let Err(error) = files::write_atomically(&path, text.as_bytes(), ReadableBy::Anyone) {
            warn(&format!(
                "your signature could not be recorded locally, so this tool will not stop you from opening the nodes that the mandate removes: {}",
                error.message
            ));
        }
    }

    fn read_saved_mandate(&self, identity: &Path) -> Result<Option<SavedMandate>, Failure> {
        let path = self.mandate_file_path(identity);
        if !path.exists() {
            return Ok(None);
        }

        let text = files::read_text(&path, FILE_BYTES_MAX)?;
        let mut words = text.split_whitespace();
        let generation = words.next().and_then(|word| word.parse().ok()).ok_or_else(|| {
            file_error(&path, "is damaged: it should hold the generation of the last mandate that you signed")
                .with_next_step("remove it, and try again")
        })?;
        let digest = words.next().unwrap_or_default().to_owned();
        Ok(Some(SavedMandate { generation, digest }))
    }

    pub fn has_signed_other_mandate(
        &self,
        identity: &Path,
        generation: u64,
        mandate: &Digest,
    ) -> Result<bool, Failure> {
        let saved = self.read_saved_mandate(identity)?;
        Ok(saved.is_some_and(|saved| saved.generation >= generation && saved.digest != mandate.to_string()))
    }

    /// Fails if the custodian has signed a mandate for a newer generation than the cluster's. `--rolled-back` skips this check, but
    /// only for the current command.
    fn check_not_superseded_by_mandate(
        &self,
        identity: &Path,
        trust: RollbackArgs,
        next_generation: Option<u64>,
    ) -> Result<(), Failure> {
        let Some(SavedMandate { generation: signed, .. }) = self.read_saved_mandate(identity)? else { return Ok(()) };
        if next_generation.unwrap_or(self.generation) >= signed || self.rehearsal || trust.rolled_back {
            return Ok(());
        }

        let message = format!(
            "your share was not used: you signed or opened a mandate for generation {signed}, but these nodes still have the older generation {}",
            self.generation
        );
        Err(Failure::new(message).with_next_step(format!(
            "ask the operators. To recover lost keys from these nodes, make sure that no program can reach the nodes, and add --rolled-back. If that \
             mandate was never carried out, remove {}",
            self.mandate_file_path(identity).display()
        )))
    }

    /// Returns true if the custodian has already seen a state of the cluster that is newer than this state.
    pub fn is_behind_saved_state(&self, identity: &Path) -> Result<bool, Failure> {
        Ok(read_saved_state(&self.state_file_path(identity))?.is_some_and(|saved| !self.contains_saved_state(&saved)))
    }

    /// Returns true if the cluster has lost nothing since the saved state. A later generation always passes, because the
    /// custodians agreed to begin it and accepted the data loss.
    fn contains_saved_state(&self, saved: &SavedClusterState) -> bool {
        let same = || {
            self.generation == saved.generation && self.config_digests.get(saved.config_number) == Some(&saved.digest)
        };
        self.generation > saved.generation || (same() && !self.has_fewer_audit_records(saved))
    }

    /// Returns true if some audit logs have become shorter and none has grown, which means that all disks were rolled back. The second
    /// condition is needed because a single node could otherwise lock the custodians out by lying about its own log.
    fn has_fewer_audit_records(&self, saved: &SavedClusterState) -> bool {
        let both = || {
            saved
                .audit_counts
                .iter()
                .filter_map(|(node, audit_counts)| self.audit_counts.get(node).map(|now| (now, audit_counts)))
        };
        both().any(|(now, then)| now < then) && !both().any(|(now, then)| now > then)
    }

    /// Returns the path of the saved state. Each cluster has its own file, next to the custodian's private file.
    fn state_file_path(&self, identity: &Path) -> PathBuf {
        let cluster: String = self.lineage.to_string().chars().take(16).collect();
        let mut name = identity.as_os_str().to_owned();
        name.push(format!(".{cluster}.seen"));
        name.into()
    }

    fn mandate_file_path(&self, identity: &Path) -> PathBuf {
        self.state_file_path(identity).with_extension("signed")
    }

    fn format_state_file(&self, saved: &SavedClusterState) -> String {
        let audit_counts: Vec<String> =
            saved.audit_counts.iter().map(|(node, count)| format!("{node}:{count}")).collect();
        let values = [
            self.lineage.to_string(),
            saved.generation.to_string(),
            saved.config_number.to_string(),
            saved.digest.to_string(),
            audit_counts.join(" "),
        ];

        let fields: [_; FIELD_NAMES.len()] = std::array::from_fn(|at| (FIELD_NAMES[at], values[at].as_str()));
        custodian_file_format::format_fields(TITLE, fields).to_string()
    }
}

/// What [`ProvenClusterState::remember_signed_mandate`] has saved.
struct SavedMandate {
    generation: u64,
    /// The digest of the mandate. Empty if the custodian opened the node without signing the mandate.
    digest: String,
}

/// The saved state of a cluster.
#[derive(PartialEq, Eq)]
struct SavedClusterState {
    generation: u64,
    /// Number of the newest config in the config chain.
    config_number: usize,
    digest: Digest,
    audit_counts: BTreeMap<u64, u64>,
}

fn read_saved_state(path: &Path) -> Result<Option<SavedClusterState>, Failure> {
    if !path.exists() {
        return Ok(None);
    }

    let text = files::read_text(path, FILE_BYTES_MAX)?;
    let saved = parse_saved_state(&text).ok_or_else(|| {
        file_error(path, "is damaged: it should hold the last state that you saw of the cluster")
            .with_next_step("if you know why the file is damaged, remove it and try again")
    })?;
    Ok(Some(saved))
}

fn parse_saved_state(text: &str) -> Option<SavedClusterState> {
    let [_, generation, link, digest, audit_counts] = custodian_file_format::parse_fields(text, TITLE, FIELD_NAMES)?;
    let mut digest_bytes = [0; 32];
    hex::decode_to_slice(digest, &mut digest_bytes).ok()?;

    let parse_count = |word: &str| -> Option<(u64, u64)> {
        let (node, count) = word.split_once(':')?;
        Some((node.parse().ok()?, count.parse().ok()?))
    };
    let audit_counts = audit_counts.split_whitespace().map(parse_count).collect::<Option<BTreeMap<u64, u64>>>()?;

    Some(SavedClusterState {
        generation: generation.parse().ok()?,
        config_number: link.parse().ok()?,
        digest: Digest(digest_bytes),
        audit_counts,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRUST: RollbackArgs = RollbackArgs { rolled_back: false };

    fn cluster_state(generation: u64, configs: &[u8]) -> ProvenClusterState {
        let config_digests = configs.iter().map(|link| Digest([*link; 32])).collect();
        ProvenClusterState::new(Lineage([7; 32]), generation, config_digests, BTreeMap::new())
    }

    #[test]
    fn opening_a_new_generation_is_remembered_without_signing_its_mandate() {
        let folder = tempfile::tempdir().unwrap();
        let (identity, old) = (folder.path().join("alice.custodian"), cluster_state(1, &[1]));
        old.check_rollback_and_save(&identity, TRUST, Some(2)).unwrap();
        assert!(old.check_rollback_and_save(&identity, TRUST, None).is_err());
        old.remember_signed_mandate(&identity, 3, Some(&Digest([1; 32])));
        let another =
            |generation, byte| old.has_signed_other_mandate(&identity, generation, &Digest([byte; 32])).unwrap();
        assert_eq!([another(3, 1), another(3, 2), another(4, 2)], [false, true, false]);
    }

    #[test]
    fn refuses_a_generation_older_than_a_signed_mandate() {
        let folder = tempfile::tempdir().unwrap();
        let (identity, old) = (folder.path().join("alice.custodian"), cluster_state(1, &[1]));
        old.check_rollback_and_save(&identity, TRUST, None).unwrap();
        old.remember_signed_mandate(&identity, 2, None);
        old.check_rollback_and_save(&identity, TRUST, Some(2)).expect("the node that goes on");
        let refused = old.check_rollback_and_save(&identity, TRUST, None).unwrap_err();
        assert!(refused.message.contains("you signed or opened a mandate for generation 2"), "{}", refused.message);
        old.check_rollback_and_save(&identity, RollbackArgs { rolled_back: true }, None).unwrap();
        let refused = old.check_rollback_and_save(&identity, TRUST, None).expect_err("the flag counts once");
        std::fs::remove_file(refused.next.unwrap().rsplit_once("remove ").unwrap().1).unwrap();
        old.check_rollback_and_save(&identity, TRUST, None).expect("the mandate was never carried out");
    }

    #[test]
    fn shorter_audit_logs_count_as_rollback_unless_one_has_grown() {
        let folder = tempfile::tempdir().unwrap();
        let identity = folder.path().join("alice.custodian");
        let check = |audit_counts: &[(u64, u64)]| {
            let audit_counts = audit_counts.iter().copied().collect();
            ProvenClusterState { audit_counts, ..cluster_state(1, &[1, 2]) }
                .check_rollback_and_save(&identity, TRUST, None)
                .is_ok()
        };
        assert!(check(&[(1, 10), (2, 20)]));
        assert!(!check(&[(1, 9), (2, 20)]));
        assert!(!check(&[(1, 9), (2, 19), (3, 50)]), "a node that was not there before says nothing");
        assert!(check(&[(1, 9), (2, 21)]), "one of them was not true, then or now");
        assert!(check(&[(2, 21)]));
    }

    #[test]
    fn rolled_back_cluster_gets_no_share() {
        let folder = tempfile::tempdir().unwrap();
        let identity = folder.path().join("alice.custodian");
        let check = |generation, configs: &[u8], trust| {
            cluster_state(generation, configs).check_rollback_and_save(&identity, trust, None)
        };
        assert!(check(1, &[1, 2], TRUST).is_ok(), "nothing is known yet");
        assert!(check(1, &[1, 2, 3], TRUST).is_ok());
        assert!(check(1, &[1, 2, 3], TRUST).is_ok());
        for older in [&[1, 2][..], &[1, 2, 4], &[1, 2, 4, 5]] {
            let refused = check(1, older, TRUST).unwrap_err();
            assert!(refused.message.contains("older than when you last saw it"), "{older:?}");
        }
        assert!(check(2, &[1, 2, 9], TRUST).is_ok(), "custodians have begun another generation");
        assert!(check(1, &[1, 2, 3, 4, 5], TRUST).is_err(), "a cluster of the previous generation is refused");
        assert!(check(1, &[1, 2], RollbackArgs { rolled_back: true }).is_ok());
        assert!(check(1, &[1, 2], TRUST).is_ok(), "--rolled-back has saved the older state");
        let other = ProvenClusterState { lineage: Lineage([8; 32]), ..cluster_state(1, &[6]) };
        assert!(other.check_rollback_and_save(&identity, TRUST, None).is_ok(), "of another cluster nothing is known");
    }

    #[test]
    fn survivor_may_have_less_data_but_must_begin_an_unseen_generation() {
        let folder = tempfile::tempdir().unwrap();
        let identity = folder.path().join("alice.custodian");
        cluster_state(2, &[1, 2, 3]).check_rollback_and_save(&identity, TRUST, None).unwrap();
        let survivor = |next_generation| {
            cluster_state(next_generation - 1, &[1, 2]).check_rollback_and_save(&identity, TRUST, Some(next_generation))
        };
        assert!(survivor(3).is_ok());
        assert!(survivor(2).is_err(), "a mandate that was carried out long ago");
        assert!(
            cluster_state(2, &[1, 2]).check_rollback_and_save(&identity, TRUST, None).is_err(),
            "what it had is not remembered"
        );
    }

    #[test]
    fn rehearsal_state_is_accepted_but_not_saved() {
        let folder = tempfile::tempdir().unwrap();
        let identity = folder.path().join("alice.custodian");
        let real = |configs: &[u8]| cluster_state(1, configs).check_rollback_and_save(&identity, TRUST, None);
        real(&[1, 2]).unwrap();
        cluster_state(2, &[1, 2, 9]).with_rehearsal(true).check_rollback_and_save(&identity, TRUST, None).unwrap();
        assert!(real(&[1, 2, 3]).is_ok(), "the real cluster has not gone back");
        assert!(real(&[1, 2]).is_err(), "what it showed last is still known");
    }

    #[test]
    fn damaged_state_file_fails_the_check() {
        let folder = tempfile::tempdir().unwrap();
        let identity = folder.path().join("alice.custodian");
        cluster_state(1, &[1]).check_rollback_and_save(&identity, TRUST, None).unwrap();
        std::fs::write(cluster_state(1, &[1]).state_file_path(&identity), "x").unwrap();
        assert!(
            cluster_state(1, &[1])
                .check_rollback_and_save(&identity, TRUST, None)
                .unwrap_err()
                .message
                .contains("is damaged")
        );
    }
}
