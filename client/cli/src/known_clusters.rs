//! The last state that a cluster proved to a custodian, in a file beside the custodian's private file. A cluster that
//! shows an older state is a copy, or its disks were rolled back.

use crate::failure::Failure;
use crate::files::{self, Readers, at};
use crate::lines;
use crate::output::warn;
use clap::Args;
use claviger_core::name::{Digest, Lineage};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const TITLE: &str =
    "claviger custodian, format 1. What a cluster showed its custodian last: nothing in here is secret.";
const NAMES: [&str; 5] = ["lineage", "generation", "link", "digest", "pages"];
/// Longest file, in bytes.
const FILE_BYTES_MAX: usize = 4_096;

/// Whether a custodian believes a cluster that shows less than it did.
#[derive(Args, Clone, Copy, Default)]
pub struct Trust {
    /// Continue although the cluster is older than when you last saw it. Only if the other custodians know why, and
    /// agree.
    #[arg(long)]
    rolled_back: bool,
}

/// The state of a cluster, as a node has proven it.
pub struct KnownCluster {
    lineage: Lineage,
    generation: u64,
    /// SHA-256 of each signed config in the config chain.
    links: Vec<Digest>,
    /// Number of records in the audit log of each member, by node; 0 if none are proven.
    pages: BTreeMap<u64, u64>,
    /// True if the cluster only rehearses a restore. Its state is not saved: the real cluster would then seem to be
    /// rolled back.
    rehearsal: bool,
}

impl KnownCluster {
    pub fn of(lineage: Lineage, generation: u64, links: Vec<Digest>, pages: BTreeMap<u64, u64>) -> KnownCluster {
        KnownCluster { lineage, generation, links, pages, rehearsal: false }
    }

    pub fn of_rehearsal(self, rehearsal: bool) -> KnownCluster {
        KnownCluster { rehearsal, ..self }
    }

    /// A state without any configs or audit records.
    #[cfg(test)]
    pub fn nothing(lineage: Lineage) -> KnownCluster {
        KnownCluster::of(lineage, 1, Vec::new(), BTreeMap::new())
    }

    /// Refuses a cluster whose state is older than the saved one; else saves its state.
    ///
    /// `next_generation` is the generation that one node will begin alone, with the custodians' consent. That node may
    /// have less data, and the custodians were told so; but the saved state must be of an earlier generation.
    pub fn compare(&self, identity: &Path, trust: Trust, begins: Option<u64>) -> Result<(), Failure> {
        let place = self.place(identity);
        let Some(newest) = self.links.len().checked_sub(1) else { return Ok(()) };
        self.check_mandate(identity, trust, begins)?;
        let known = read(&place)?.filter(|_| !trust.rolled_back);
        let good = |seen: &Seen| begins.map_or_else(|| self.has(seen), |generation| seen.generation < generation);
        if known.as_ref().is_some_and(|seen| !good(seen)) {
            return Err(Failure::new(
                "your share was not used: the cluster is older than when you last saw it, so its disks were put back, \
                 or it is a copy",
            )
            .next(
                "ask the operators and the other custodians. If its disks were put back on purpose, and all agree to \
                 use them, add --rolled-back",
            ));
        }
        if let Some(generation) = begins.filter(|_| !self.rehearsal)
            && self.signed(identity)?.is_none_or(|(signed, _)| signed < generation)
        {
            self.note_mandate(identity, generation, None);
        }
        if begins.is_some() || self.rehearsal {
            return Ok(());
        }
        let (digest, pages) = (self.links[newest], self.pages.clone());
        let now = Seen { generation: self.generation, link: newest, digest, pages };
        if known.as_ref() != Some(&now)
            && let Err(why) = files::replace(&place, self.text(&now).as_bytes(), Readers::Anyone)
        {
            warn(&format!(
                "the cluster's state could not be saved, so your next command cannot tell whether the cluster has gone \
                 back: {}",
                why.message
            ));
        }
        Ok(())
    }

    /// Saves that the custodian signs this mandate, or opens the node that has one. The nodes that the mandate leaves
    /// out must then stay sealed. If they opened, they would form a second cluster, in which keys still work that the
    /// first has disabled.
    pub fn note_mandate(&self, identity: &Path, generation: u64, signed: Option<&Digest>) {
        let text = format!("{generation} {}\n", signed.map(Digest::to_string).unwrap_or_default());
        let place = self.place(identity).with_extension("signed");
        if let Err(why) = files::replace(&place, text.as_bytes(), Readers::Anyone) {
            warn(&format!(
                "your signature could not be noted, so nothing keeps you from opening the nodes that leave: {}",
                why.message
            ));
        }
    }

    /// The generation that [`ProvenClusterState::save_mandate`] has saved, and the digest, which may be empty.
    fn signed(&self, identity: &Path) -> Result<Option<(u64, String)>, Failure> {
        let place = self.place(identity).with_extension("signed");
        if !place.exists() {
            return Ok(None);
        }
        let text = files::text(&place, FILE_BYTES_MAX)?;
        let mut words = text.split_whitespace();
        let generation = words.next().and_then(|word| word.parse().ok()).ok_or_else(|| {
            at(&place, "is damaged: it should hold the generation of the last mandate that you signed")
                .next("remove it, and try again")
        })?;
        Ok(Some((generation, words.next().unwrap_or_default().to_owned())))
    }

    pub fn has_signed_another(&self, identity: &Path, generation: u64, mandate: &Digest) -> Result<bool, Failure> {
        Ok(self.signed(identity)?.is_some_and(|(signed, digest)| signed >= generation && digest != mandate.to_string()))
    }

    /// Refuses a generation that is older than a mandate which the custodian has signed. `--rolled-back` skips this
    /// check for one command only.
    fn check_mandate(&self, identity: &Path, trust: Trust, begins: Option<u64>) -> Result<(), Failure> {
        let Some((signed, _)) = self.signed(identity)? else { return Ok(()) };
        if begins.unwrap_or(self.generation) >= signed || self.rehearsal || trust.rolled_back {
            return Ok(());
        }
        let why = format!(
            "your share was not used: you signed or opened a mandate for generation {signed}, and these nodes are of the older generation {}",
            self.generation
        );
        Err(Failure::new(why).next(format!(
            "ask the operators. To get lost keys out of these nodes while no program reaches them, add --rolled-back. If that \
             mandate was never carried out, remove {}",
            self.place(identity).with_extension("signed").display()
        )))
    }

    /// True if the custodian has seen a newer state of the cluster.
    pub fn is_behind(&self, identity: &Path) -> Result<bool, Failure> {
        Ok(read(&self.place(identity))?.is_some_and(|seen| !self.has(&seen)))
    }

    /// True if the cluster still has all that was saved. A later generation always does: custodians agreed to begin it,
    /// and to what was lost with it.
    fn has(&self, seen: &Seen) -> bool {
        let same = || self.generation == seen.generation && self.links.get(seen.link) == Some(&seen.digest);
        self.generation > seen.generation || (same() && !self.has_fewer_pages(seen))
    }

    /// True if some audit logs have become shorter and none longer: then all disks were rolled back. A single node that
    /// lies about its log cannot lock the custodians out.
    fn has_fewer_pages(&self, seen: &Seen) -> bool {
        let both = || seen.pages.iter().filter_map(|(node, pages)| self.pages.get(node).map(|now| (now, pages)));
        both().any(|(now, then)| now < then) && !both().any(|(now, then)| now > then)
    }

    /// The path of the saved state: beside the custodian's private file, one for each cluster.
    fn place(&self, identity: &Path) -> PathBuf {
        let cluster: String = self.lineage.to_string().chars().take(16).collect();
        let mut name = identity.as_os_str().to_owned();
        name.push(format!(".{cluster}.seen"));
        name.into()
    }

    fn text(&self, seen: &Seen) -> String {
        let (lineage, generation) = (self.lineage.to_string(), seen.generation.to_string());
        let (link, digest) = (seen.link.to_string(), seen.digest.to_string());
        let pages: Vec<String> = seen.pages.iter().map(|(node, pages)| format!("{node}:{pages}")).collect();
        let values = [lineage, generation, link, digest, pages.join(" ")];
        let mut fields = NAMES.iter().zip(&values).map(|(name, value)| (*name, value.as_str()));
        let fields: [_; NAMES.len()] = std::array::from_fn(|_| fields.next().expect("as many values as names"));
        lines::write(TITLE, fields).to_string()
    }
}

/// The saved state of a cluster.
#[derive(PartialEq, Eq)]
struct Seen {
    generation: u64,
    /// Number of the newest config in the config chain.
    link: usize,
    digest: Digest,
    pages: BTreeMap<u64, u64>,
}

fn read(place: &Path) -> Result<Option<Seen>, Failure> {
    if !place.exists() {
        return Ok(None);
    }
    let text = files::text(place, FILE_BYTES_MAX)?;
    let seen = lines::read(&text, TITLE, NAMES).and_then(|[_, generation, link, digest, pages]| {
        let mut bytes = [0; 32];
        hex::decode_to_slice(digest, &mut bytes).ok()?;
        let book =
            |text: &str| text.split_once(':').and_then(|(node, pages)| Some((node.parse().ok()?, pages.parse().ok()?)));
        let pages = pages.split_whitespace().map(book).collect::<Option<BTreeMap<u64, u64>>>()?;
        Some(Seen { generation: generation.parse().ok()?, link: link.parse().ok()?, digest: Digest(bytes), pages })
    });
    let bad = || {
        at(place, "is damaged: it should hold the last state that you saw of the cluster")
            .next("if you know why, remove it, and try again")
    };
    seen.map(Some).ok_or_else(bad)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRUST: Trust = Trust { rolled_back: false };

    fn stand(generation: u64, links: &[u8]) -> KnownCluster {
        let links = links.iter().map(|link| Digest([*link; 32])).collect();
        KnownCluster::of(Lineage([7; 32]), generation, links, BTreeMap::new())
    }

    #[test]
    fn a_custodian_who_only_opens_a_new_generation_remembers_it() {
        let folder = tempfile::tempdir().unwrap();
        let (identity, old) = (folder.path().join("alice.custodian"), stand(1, &[1]));
        old.compare(&identity, TRUST, Some(2)).unwrap();
        assert!(old.compare(&identity, TRUST, None).is_err());
        old.note_mandate(&identity, 3, Some(&Digest([1; 32])));
        let another = |generation, byte| old.has_signed_another(&identity, generation, &Digest([byte; 32])).unwrap();
        assert_eq!([another(3, 1), another(3, 2), another(4, 2)], [false, true, false]);
    }

    #[test]
    fn refuses_a_generation_that_the_custodian_has_signed_away() {
        let folder = tempfile::tempdir().unwrap();
        let (identity, old) = (folder.path().join("alice.custodian"), stand(1, &[1]));
        old.compare(&identity, TRUST, None).unwrap();
        old.note_mandate(&identity, 2, None);
        old.compare(&identity, TRUST, Some(2)).expect("the node that goes on");
        let refused = old.compare(&identity, TRUST, None).unwrap_err();
        assert!(refused.message.contains("you signed or opened a mandate for generation 2"), "{}", refused.message);
        old.compare(&identity, Trust { rolled_back: true }, None).unwrap();
        let refused = old.compare(&identity, TRUST, None).expect_err("the flag counts once");
        std::fs::remove_file(refused.next.unwrap().rsplit_once("remove ").unwrap().1).unwrap();
        old.compare(&identity, TRUST, None).expect("the mandate was never carried out");
    }

    #[test]
    fn a_cluster_whose_audit_logs_have_all_become_shorter_has_gone_back() {
        let folder = tempfile::tempdir().unwrap();
        let identity = folder.path().join("alice.custodian");
        let meets = |pages: &[(u64, u64)]| {
            let pages = pages.iter().copied().collect();
            KnownCluster { pages, ..stand(1, &[1, 2]) }.compare(&identity, TRUST, None).is_ok()
        };
        assert!(meets(&[(1, 10), (2, 20)]));
        assert!(!meets(&[(1, 9), (2, 20)]));
        assert!(!meets(&[(1, 9), (2, 19), (3, 50)]), "a node that was not there before says nothing");
        assert!(meets(&[(1, 9), (2, 21)]), "one of them was not true, then or now");
        assert!(meets(&[(2, 21)]));
    }

    #[test]
    fn a_cluster_that_has_gone_back_gets_no_share() {
        let folder = tempfile::tempdir().unwrap();
        let identity = folder.path().join("alice.custodian");
        let meets = |generation, links: &[u8], trust| stand(generation, links).compare(&identity, trust, None);
        assert!(meets(1, &[1, 2], TRUST).is_ok(), "nothing is known yet");
        assert!(meets(1, &[1, 2, 3], TRUST).is_ok());
        assert!(meets(1, &[1, 2, 3], TRUST).is_ok());
        for older in [&[1, 2][..], &[1, 2, 4], &[1, 2, 4, 5]] {
            let refused = meets(1, older, TRUST).unwrap_err();
            assert!(refused.message.contains("older than when you last saw it"), "{older:?}");
        }
        assert!(meets(2, &[1, 2, 9], TRUST).is_ok(), "custodians have begun another generation");
        assert!(meets(1, &[1, 2, 3, 4, 5], TRUST).is_err(), "a cluster of the previous generation is refused");
        assert!(meets(1, &[1, 2], Trust { rolled_back: true }).is_ok());
        assert!(meets(1, &[1, 2], TRUST).is_ok(), "--rolled-back has saved the older state");
        let other = KnownCluster { lineage: Lineage([8; 32]), ..stand(1, &[6]) };
        assert!(other.compare(&identity, TRUST, None).is_ok(), "of another cluster nothing is known");
    }

    #[test]
    fn who_goes_on_alone_may_have_less_and_begins_a_generation_that_nobody_has_seen() {
        let folder = tempfile::tempdir().unwrap();
        let identity = folder.path().join("alice.custodian");
        stand(2, &[1, 2, 3]).compare(&identity, TRUST, None).unwrap();
        let survivor = |begins| stand(begins - 1, &[1, 2]).compare(&identity, TRUST, Some(begins));
        assert!(survivor(3).is_ok());
        assert!(survivor(2).is_err(), "a mandate that was carried out long ago");
        assert!(stand(2, &[1, 2]).compare(&identity, TRUST, None).is_err(), "what it had is not remembered");
    }

    #[test]
    fn a_rehearsal_is_opened_and_not_remembered() {
        let folder = tempfile::tempdir().unwrap();
        let identity = folder.path().join("alice.custodian");
        let real = |links: &[u8]| stand(1, links).compare(&identity, TRUST, None);
        real(&[1, 2]).unwrap();
        stand(2, &[1, 2, 9]).of_rehearsal(true).compare(&identity, TRUST, None).unwrap();
        assert!(real(&[1, 2, 3]).is_ok(), "the real cluster has not gone back");
        assert!(real(&[1, 2]).is_err(), "what it showed last is still known");
    }

    #[test]
    fn a_memory_that_cannot_be_read_is_no_leave() {
        let folder = tempfile::tempdir().unwrap();
        let identity = folder.path().join("alice.custodian");
        stand(1, &[1]).compare(&identity, TRUST, None).unwrap();
        std::fs::write(stand(1, &[1]).place(&identity), "x").unwrap();
        assert!(stand(1, &[1]).compare(&identity, TRUST, None).unwrap_err().message.contains("is damaged"));
    }
}
