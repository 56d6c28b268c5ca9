//! The nodes of a cluster, the holders of its shares, and the genesis that binds both to a lineage.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::name::{Digest, DiskId, Identity, NodeId, Segment, Signature, VerifyingKey};
use crate::time::UnixMs;
use std::collections::BTreeSet;

/// Maximum number of nodes in a member list, including retired nodes.
pub const MEMBERS_MAX: usize = 1_024;
/// Maximum number of voters plus learners in a cluster.
pub const ACTIVE_MEMBERS_MAX: usize = 64;
/// Maximum number of share holders. GF(2^8) allows 255 shares, which is far more than a cluster needs.
pub const HOLDERS_MAX: usize = 64;
/// Longest age recipient, in bytes (an X25519 recipient has 62).
pub const RECIPIENT_BYTES_MAX: usize = 256;

const FORMAT: u16 = 1;
/// Format of a member list that names the previous voters.
const FORMAT_WITH_PREVIOUS_VOTERS: u16 = 2;
const GENESIS_DOMAIN: &[u8] = b"claviger/v1/genesis\0";

/// The intended role of a node in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberRole {
    /// Stores the data and votes.
    Voter,
    /// Stores the data, but does not vote.
    Learner,
    /// A former member. Its number is not used again.
    Retired,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node's number. A number is never reused for another node.
    pub node: NodeId,
    /// Its Ed25519 identity key, for TLS and for domain-separated signatures.
    pub key: VerifyingKey,
    /// The id of the disk that the node was enrolled with. A disk gets a new id when it is wiped.
    pub disk: DiskId,
    pub role: MemberRole,
}

impl Canonical for Member {
    fn write(&self, w: &mut Writer) {
        w.u64(self.node.0).raw(&self.key.0).raw(&self.disk.0);
        w.u8(match self.role {
            MemberRole::Voter => 1,
            MemberRole::Learner => 2,
            MemberRole::Retired => 3,
        });
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Member {
            node: NodeId::read(r)?,
            key: VerifyingKey::read(r)?,
            disk: DiskId::read(r)?,
            role: match r.u8()? {
                1 => MemberRole::Voter,
                2 => MemberRole::Learner,
                3 => MemberRole::Retired,
                _ => return Err(Malformed::Unknown("a member has an unknown role")),
            },
        })
    }
}

/// The nodes of a cluster, as of one epoch. The list with the higher epoch wins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberList {
    /// Starts at 1, and is incremented by every change of the list.
    pub epoch: u64,
    /// The members, sorted by node number, without duplicates. Former members stay in the list as retired, so that no number, key or
    /// disk is used again.
    pub members: Vec<Member>,
    /// The intended voters before the last change. Raft may still be using them as its voters. Empty in the first epoch.
    pub previous_voters: BTreeSet<NodeId>,
}

impl MemberList {
    /// The member list of a new cluster.
    pub fn initial(members: Vec<Member>) -> MemberList {
        MemberList { epoch: 1, members, previous_voters: BTreeSet::new() }
    }

    /// Returns the member with this node number, even if it is retired.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|m| m.node == node)
    }

    pub fn member_by_key(&self, key: &VerifyingKey) -> Option<&Member> {
        self.members.iter().find(|m| m.key == *key)
    }

    /// The intended voters.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.nodes_with_role(|role| role == MemberRole::Voter)
    }

    pub fn is_witness(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| member.disk.is_witness())
    }

    /// True if at least one voter is not a witness. This matters because a witness can never be unsealed.
    pub fn has_voter_besides_witnesses(&self) -> bool {
        self.voters().into_iter().any(|voter| !self.is_witness(voter))
    }

    /// Voters and learners.
    pub fn voters_and_learners(&self) -> BTreeSet<NodeId> {
        self.nodes_with_role(|role| role != MemberRole::Retired)
    }

    /// True if `voters` equals this list's voters or its previous voters. Raft may use either set while this list is the newest.
    pub fn is_current_or_previous_voter_set(&self, voters: &BTreeSet<NodeId>) -> bool {
        *voters == self.voters() || (!self.previous_voters.is_empty() && *voters == self.previous_voters)
    }

    /// True if `next` may follow this list: all members stay and keep their keys and disks, no retired member returns, no key or
    /// disk occurs twice, and at least one voter is not a witness. A witness stays a witness, because its disk id marks it as one.
    pub fn is_valid_successor(&self, next: &MemberList) -> bool {
        let stays = |old: &Member| {
            next.member(old.node).is_some_and(|new| {
                let leaves_retirement = old.role == MemberRole::Retired && new.role != MemberRole::Retired;
                new.key == old.key && new.disk == old.disk && !leaves_retirement
            })
        };
        let are_distinct = |take: fn(&Member) -> &[u8]| {
            next.members.iter().map(take).collect::<BTreeSet<_>>().len() == next.members.len()
        };
        let is_known_or_active = |new: &Member| self.member(new.node).is_some() || new.role != MemberRole::Retired;

        next.epoch == self.epoch + 1
            && (next.previous_voters == self.voters()
                || (next.previous_voters == self.previous_voters && next.can_keep_previous_voters_of(self)))
            && next.has_voter_besides_witnesses()
            && next.voters_and_learners().len() <= ACTIVE_MEMBERS_MAX
            && self.members.iter().all(stays)
            && next.members.iter().all(is_known_or_active)
            && are_distinct(|member| &member.key.0)
            && are_distinct(|member| &member.disk.0)
    }

    /// Prepares this list to follow `old`. If no node gains or loses a vote, the list keeps the `previous_voters` of `old`, because Raft
    /// may still be using those voters. This lets a node join even while Raft waits for a new voter that may never catch up.
    pub fn carry_over_previous_voters(self, old: &MemberList) -> MemberList {
        let previous_voters =
            if self.can_keep_previous_voters_of(old) { old.previous_voters.clone() } else { self.previous_voters };
        MemberList { previous_voters, ..self }
    }

    /// True if the voters are the same as in `old`, and all previous voters of `old` are still members.
    fn can_keep_previous_voters_of(&self, old: &MemberList) -> bool {
        !old.previous_voters.is_empty()
            && self.voters() == old.voters()
            && old.previous_voters.is_subset(&self.voters_and_learners())
    }

    /// True if `survivor` is the only voter, and the other members are exactly those in `stay`.
    pub fn is_reduced_to_survivor(&self, survivor: &Member, stay: &BTreeSet<NodeId>) -> bool {
        let left = stay.iter().copied().chain([survivor.node]).collect();
        self.member(survivor.node) == Some(survivor)
            && !stay.contains(&survivor.node)
            && self.voters() == BTreeSet::from([survivor.node])
            && self.voters_and_learners() == left
    }

    /// Returns the next member list, in which `survivor` is the only voter. The survivor may be an existing or a new member.
    /// Members in `stay` become learners, and all others are retired. [`MemberList::is_valid_successor`] decides whether the result
    /// is allowed.
    pub fn reduce_to_survivor(&self, survivor: &Member, stay: &BTreeSet<NodeId>) -> MemberList {
        let stays = |member: &Member| member.role != MemberRole::Retired && stay.contains(&member.node);
        let role = |member: &Member| if stays(member) { MemberRole::Learner } else { MemberRole::Retired };
        let mut members: Vec<Member> =
            self.members.iter().map(|member| Member { role: role(member), ..member.clone() }).collect();
        members.retain(|member| member.node != survivor.node);
        members.push(survivor.clone());
        members.sort_unstable_by_key(|member| member.node);
        MemberList { epoch: self.epoch + 1, members, previous_voters: self.voters() }
    }

    fn nodes_with_role(&self, is: impl Fn(MemberRole) -> bool) -> BTreeSet<NodeId> {
        self.members.iter().filter(|m| is(m.role)).map(|m| m.node).collect()
    }

    fn is_sorted(&self) -> bool {
        self.members.is_sorted_by(|a, b| a.node < b.node)
    }
}

impl Canonical for MemberList {
    fn write(&self, w: &mut Writer) {
        let following = !self.previous_voters.is_empty();
        w.u16(if following { FORMAT_WITH_PREVIOUS_VOTERS } else { FORMAT }).u64(self.epoch).list(&self.members);
        if following {
            w.list(&self.previous_voters.iter().copied().collect::<Vec<_>>());
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let has_previous_voters = match r.u16()? {
            FORMAT => false,
            FORMAT_WITH_PREVIOUS_VOTERS => true,
            _ => return Err(Malformed::Unknown("a member list has an unknown format")),
        };

        let epoch = r.u64()?;
        let members = r.list(MEMBERS_MAX)?;
        let before: Vec<NodeId> = if has_previous_voters { r.list(MEMBERS_MAX)? } else { Vec::new() };
        let member_list = MemberList { epoch, members, previous_voters: before.iter().copied().collect() };

        // The first epoch has no previous voters. Every later epoch has some, and only later epochs use the second format.
        let matches_epoch = (epoch > 1) == has_previous_voters && has_previous_voters != before.is_empty();
        if matches_epoch && member_list.is_sorted() && before.is_sorted_by(|a, b| a < b) {
            Ok(member_list)
        } else {
            Err(Malformed::Invalid("a member list is not sorted, or its previous voters do not match its epoch"))
        }
    }
}

/// A custodian's public keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CustodianKeys {
    /// The URI in their certificate.
    pub identity: Identity,
    /// The age recipient (`age1...`) that their share is encrypted to.
    pub recipient: String,
    /// The custodian's personal Ed25519 public key, which verifies their signatures.
    pub signing: VerifyingKey,
    /// A signature of the custodian's duties, made with the `signing` key: see [`crate::custody::duties`].
    pub duties: Signature,
}

impl Canonical for CustodianKeys {
    fn write(&self, w: &mut Writer) {
        self.identity.write(w);
        w.len_prefixed(self.recipient.as_bytes()).raw(&self.signing.0).raw(&self.duties.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(CustodianKeys {
            identity: Identity::read(r)?,
            recipient: r.text(RECIPIENT_BYTES_MAX)?.to_owned(),
            signing: VerifyingKey::read(r)?,
            duties: Signature::read(r)?,
        })
    }
}

/// A custodian, and the public part of the share that they hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareHolder {
    pub keys: CustodianKeys,
    /// The share's index (its x coordinate), from 1 to the number of shares.
    pub index: u8,
    /// The share's digest (d_i). It differs for every share and every index.
    pub digest: Digest,
    /// The share's public proof key (pk_i). A signature that this key verifies proves possession of the share.
    pub proof_key: VerifyingKey,
}

impl Canonical for ShareHolder {
    fn write(&self, w: &mut Writer) {
        self.keys.write(w);
        w.u8(self.index).raw(&self.digest.0).raw(&self.proof_key.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(ShareHolder {
            keys: CustodianKeys::read(r)?,
            index: r.u8()?,
            digest: Digest::read(r)?,
            proof_key: VerifyingKey::read(r)?,
        })
    }
}

/// The holders of the shares of one epoch, as stored in the custodians record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Custodians {
    /// The region whose unsealing secret is shared.
    pub region: Segment,
    /// The share epoch. It starts at 1, and is incremented by every refresh and rekey.
    pub epoch: u32,
    /// How many shares are needed to open the cluster: from 2 to the number of holders.
    pub threshold: u8,
    /// The holders, sorted by share index. The indices start at 1 and have no gaps.
    pub holders: Vec<ShareHolder>,
}

impl Canonical for Custodians {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT);
        self.region.write(w);
        w.u32(self.epoch).u8(self.threshold).list(&self.holders);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a list of custodians has an unknown format"));
        }

        let set = Custodians {
            region: Segment::read(r)?,
            epoch: r.u32()?,
            threshold: r.u8()?,
            holders: r.list(HOLDERS_MAX)?,
        };

        let in_order = set.holders.iter().enumerate().all(|(i, h)| usize::from(h.index) == i + 1);
        if in_order { Ok(set) } else { Err(Malformed::Invalid("the custodians' shares are not numbered in order")) }
    }
}

/// The founding data of a cluster. Its hash is the cluster's lineage. The genesis is signed before the root commitment, the share
/// digests and the config hashes exist, so it never contains any of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Genesis {
    /// The cluster's name.
    pub cluster: Segment,
    /// The first region's name.
    pub region: Segment,
    /// Makes the lineage of every cluster unique.
    pub nonce: [u8; 32],
    /// Time of init, by the clock of the node that ran it.
    pub initialized_at: UnixMs,
    /// How many shares open the cluster. 0, with no custodians, for a cluster whose only slot is static.
    pub threshold: u8,
    /// The custodians who will hold a share, in the order of their indices.
    pub custodians: Vec<CustodianKeys>,
    /// The first transaction key.
    pub txn_public: VerifyingKey,
    /// The first member list, epoch 1.
    pub member_list: MemberList,
}

impl Genesis {
    /// The lineage is SHA-256 of these bytes, and every initial member countersigns them.
    pub fn signed_bytes(&self) -> Vec<u8> {
        let mut w = Writer::default();
        w.raw(GENESIS_DOMAIN);
        self.write(&mut w);
        w.into_bytes()
    }
}

impl Canonical for Genesis {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT);
        self.cluster.write(w);
        self.region.write(w);
        w.raw(&self.nonce).u64(self.initialized_at.0).u8(self.threshold).list(&self.custodians);
        w.raw(&self.txn_public.0);
        self.member_list.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a genesis has an unknown format"));
        }
        Ok(Genesis {
            cluster: Segment::read(r)?,
            region: Segment::read(r)?,
            nonce: r.array()?,
            initialized_at: UnixMs(r.u64()?),
            threshold: r.u8()?,
            custodians: r.list(HOLDERS_MAX)?,
            txn_public: VerifyingKey::read(r)?,
            member_list: MemberList::read(r)?,
        })
    }
}

/// A node's signature on the genesis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Countersignature {
    pub node: NodeId,
    /// An Ed25519 signature over [`Genesis::signed_bytes`], made with the node's identity key.
    pub signature: Signature,
}

impl Canonical for Countersignature {
    fn write(&self, w: &mut Writer) {
        w.u64(self.node.0).raw(&self.signature.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Countersignature { node: NodeId::read(r)?, signature: Signature::read(r)? })
    }
}

/// The genesis with the signatures of all initial members, as stored in the genesis record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedGenesis {
    pub genesis: Genesis,
    /// One for each initial member, in the order of the member list.
    pub countersignatures: Vec<Countersignature>,
}

impl Canonical for SignedGenesis {
    fn write(&self, w: &mut Writer) {
        self.genesis.write(w);
        w.list(&self.countersignatures);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(SignedGenesis { genesis: Genesis::read(r)?, countersignatures: r.list(MEMBERS_MAX)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_member(n: u64, role: MemberRole) -> Member {
        let byte = n as u8;
        Member { node: NodeId(n), key: VerifyingKey([byte; 32]), disk: DiskId([byte; 16]), role }
    }

    fn next_member_list(before: &MemberList, members: Vec<Member>) -> MemberList {
        MemberList { epoch: before.epoch + 1, members, previous_voters: before.voters() }
    }

    #[test]
    fn successor_list_cannot_drop_revive_or_alter_members() {
        use MemberRole::{Learner, Retired, Voter};
        let first = MemberList::initial(vec![test_member(1, Voter), test_member(2, Voter)]);
        let good = |members: Vec<Member>| first.is_valid_successor(&next_member_list(&first, members));
        assert!(good(vec![test_member(1, Voter), test_member(2, Voter), test_member(3, Learner)]));
        assert!(
            good(vec![test_member(1, Voter), test_member(2, Learner)])
                && good(vec![test_member(1, Voter), test_member(2, Retired)])
        );
        assert!(!good(vec![test_member(1, Voter)]), "2 vanished");
        assert!(!good(vec![test_member(1, Learner), test_member(2, Learner)]), "nobody votes");
        assert!(!good(vec![test_member(1, Voter), test_member(2, Voter), test_member(3, Retired)]), "3 never was here");
        assert!(
            !good(vec![test_member(1, Voter), Member { disk: DiskId([9; 16]), ..test_member(2, Voter) }]),
            "another disk"
        );
        assert!(
            !good(vec![test_member(1, Voter), Member { key: VerifyingKey([9; 32]), ..test_member(2, Voter) }]),
            "another key"
        );
        let twin = Member { node: NodeId(3), ..test_member(2, Learner) };
        assert!(!good(vec![test_member(1, Voter), test_member(2, Voter), twin]), "one key and disk under two numbers");
        let gone = next_member_list(&first, vec![test_member(1, Voter), test_member(2, Retired)]);
        assert!(
            !gone.is_valid_successor(&next_member_list(&gone, vec![test_member(1, Voter), test_member(2, Learner)])),
            "2 came back"
        );
        assert!(
            !first.is_valid_successor(&MemberList { epoch: 3, ..next_member_list(&first, first.members.clone()) }),
            "an epoch was left out"
        );
        assert!(!first.is_valid_successor(&MemberList {
            previous_voters: BTreeSet::new(),
            ..next_member_list(&first, first.members.clone())
        }));
    }

    #[test]
    fn raft_may_have_the_voters_of_this_epoch_or_of_the_one_before() {
        let set = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let first = MemberList::initial(vec![test_member(1, MemberRole::Voter), test_member(2, MemberRole::Voter)]);
        assert!(
            first.is_current_or_previous_voter_set(&set(&[1, 2]))
                && !first.is_current_or_previous_voter_set(&set(&[]))
                && !first.is_current_or_previous_voter_set(&set(&[1]))
        );
        let second = next_member_list(
            &first,
            vec![
                test_member(1, MemberRole::Voter),
                test_member(2, MemberRole::Voter),
                test_member(3, MemberRole::Voter),
            ],
        );
        assert!(
            second.is_current_or_previous_voter_set(&set(&[1, 2]))
                && second.is_current_or_previous_voter_set(&set(&[1, 2, 3]))
                && !second.is_current_or_previous_voter_set(&set(&[1, 3]))
        );
    }

    #[test]
    fn node_can_join_while_new_voter_has_not_caught_up() {
        use MemberRole::{Learner, Retired, Voter};
        let set = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let first = MemberList::initial(vec![test_member(1, Voter), test_member(2, Voter), test_member(3, Learner)]);
        let swapped =
            next_member_list(&first, vec![test_member(1, Voter), test_member(2, Learner), test_member(3, Voter)]);
        let after = |change: (u64, MemberRole)| {
            let mut members = swapped.members.clone();
            members.retain(|member| member.node.0 != change.0);
            members.push(test_member(change.0, change.1));
            members.sort_unstable_by_key(|member| member.node);
            next_member_list(&swapped, members).carry_over_previous_voters(&swapped)
        };
        let joined = after((4, Learner));
        assert!(
            swapped.is_valid_successor(&joined)
                && joined.is_current_or_previous_voter_set(&set(&[1, 2]))
                && joined.is_current_or_previous_voter_set(&set(&[1, 3]))
        );
        assert!(
            swapped.is_valid_successor(&MemberList { previous_voters: swapped.voters(), ..joined.clone() }),
            "Raft may have followed"
        );
        for (change, why) in
            [((3, Learner), "a voter became a learner"), ((2, Retired), "a previous voter was retired")]
        {
            let other = after(change);
            assert!(
                other.previous_voters == swapped.voters() && !other.is_current_or_previous_voter_set(&set(&[1, 2])),
                "{why}"
            );
            assert!(
                !swapped.is_valid_successor(&MemberList { previous_voters: swapped.previous_voters.clone(), ..other }),
                "{why}"
            );
        }
    }

    #[test]
    fn member_list_round_trips() {
        let first = MemberList::initial(vec![test_member(1, MemberRole::Voter)]);
        let second =
            next_member_list(&first, vec![test_member(1, MemberRole::Voter), test_member(2, MemberRole::Learner)]);
        for member_list in [&first, &second] {
            assert_eq!(MemberList::from_bytes(&member_list.to_bytes()).as_ref(), Ok(member_list));
        }
        assert_eq!(first.to_bytes()[..2], [0, 1], "the first is of the format that founded every cluster so far");
        let orphan = MemberList { epoch: 2, ..first };
        assert!(MemberList::from_bytes(&orphan.to_bytes()).is_err(), "a later one says who voted before");
    }

    #[test]
    fn first_member_list_is_refused_in_the_second_format() {
        let mut bytes = MemberList::initial(vec![test_member(1, MemberRole::Voter)]).to_bytes();
        bytes[..2].copy_from_slice(&FORMAT_WITH_PREVIOUS_VOTERS.to_be_bytes());
        let no_previous_voters = 0u32.to_be_bytes();
        bytes.extend(no_previous_voters);

        assert!(matches!(MemberList::from_bytes(&bytes), Err(Malformed::Invalid(_))));
    }
}
