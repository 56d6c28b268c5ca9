//! All fixed durations of the ledger, each with the durations that it must exceed. The compiler checks these relations.
//!
//! Only Raft's heartbeat and election times are settings: see [`crate::LedgerTimings`].

use std::time::Duration;

/// Each row gives a name, a time in milliseconds, and the times that it must exceed.
macro_rules! timers {
    ($($(#[$doc:meta])* $name:ident = $ms:literal $(, exceeds $shorter:expr)*;)*) => {
        mod ms {
            use super::{DEFAULT_ELECTION_MAX_MS, DEFAULT_HEARTBEAT_MS, SLOWEST_SYNC_MS};
            $(pub const $name: u64 = $ms;)*
            $($(const _: () = assert!($name > $shorter);)*)*
        }
        $($(#[$doc])* pub const $name: Duration = Duration::from_millis(ms::$name);)*
    };
}

pub const DEFAULT_HEARTBEAT_MS: u64 = 100;
pub const DEFAULT_ELECTION_MIN_MS: u64 = 300;
pub const DEFAULT_ELECTION_MAX_MS: u64 = 600;
/// The pauses before each probe of a leader's port. The host may close a process's connections before its listener.
pub const PROBE_PAUSES_MS: [u64; 4] = [0, 5, 20, 50];
/// A cluster keeps working on disks whose syncs take up to this long.
const SLOWEST_SYNC_MS: u64 = 1_000;

timers! {
    // Waits for other nodes.

    /// The longest round trip to a learner. Its read index round lasts that much longer than a voter's.
    LEARNER_ROUND_TRIP_MAX = 1_000;
    /// Timeout for an append, not counting the time to transfer its bytes. Also the timeout for calls of the rollback check.
    CALL_WAIT = 1_100, exceeds LEARNER_ROUND_TRIP_MAX;
    /// Added to `CALL_WAIT` for a node that keeps answering heartbeats, because only its disk can be slow.
    SLOW_APPEND_WAIT = 3_000, exceeds 2 * SLOWEST_SYNC_MS;
    /// How long a voter may take to apply the entry at which another node wants to compare states.
    APPLY_WAIT = 1_000, exceeds DEFAULT_HEARTBEAT_MS;
    /// Timeout for a query about a node's state.
    ANSWER_WAIT = 2_000, exceeds LEARNER_ROUND_TRIP_MAX, exceeds APPLY_WAIT;
    /// Timeout for one offer of a batch to a leader, not counting the transfer time. Each further offer may add the batch to the log
    /// again.
    OFFER_WAIT = 3_000, exceeds LEARNER_ROUND_TRIP_MAX + SLOWEST_SYNC_MS;
    /// Timeout for a snapshot chunk to become durable, not counting the transfer time.
    CHUNK_WAIT = 5_000, exceeds LEARNER_ROUND_TRIP_MAX + 2 * SLOWEST_SYNC_MS;
    /// Timeout for steps that need several syncs in a row: a vote, a proposal, or a change of voters.
    SLOW_DISKS_WAIT = 10_000, exceeds ELECTION_PAUSE_MAX, exceeds OFFER_WAIT;
    /// Timeout for another node to verify and install a snapshot.
    SNAPSHOT_INSTALL_WAIT = 30_000, exceeds SLOW_DISKS_WAIT;
    /// Timeout for syncing from one node, however many configs it sends.
    CONFIG_SYNC_WAIT = 60_000, exceeds ANSWER_WAIT;

    // Pauses between attempts and checks.

    /// After the voters have changed, so that Raft's metrics show the change.
    VOTER_CHANGE_PAUSE = 5;
    /// Interval between checks for a new leader that Raft has not reported.
    LEADER_POLL_INTERVAL = 25;
    /// Before the same batch is offered to the same leader again.
    OFFER_PAUSE = 50;
    /// Before an attempt is repeated.
    RETRY_PAUSE = 200, exceeds LEADER_POLL_INTERVAL;
    /// Between two checks of the connections, the leader's port and the leader's disk. Also the wait for a ping.
    CHECK_INTERVAL = 500, exceeds DEFAULT_HEARTBEAT_MS;
    /// Between two steps of work that is not urgent.
    BACKGROUND_INTERVAL = 1_000;
    /// The pause after a failed change of Raft's membership doubles up to this.
    MEMBERSHIP_RETRY_PAUSE_MAX = 2_000, exceeds RETRY_PAUSE;
    /// Between two rounds of the rollback check, after enough nodes have answered.
    ROLLBACK_QUERY_INTERVAL = 5_000, exceeds CALL_WAIT;

    // Reads.

    /// Longest time that a round waits for more requests.
    BATCHING_WAIT = 1;
    /// A round waits for more requests only if the previous round ended within this time. After a longer pause, more requests are
    /// unlikely.
    RECENT_ROUND_WINDOW = 5, exceeds BATCHING_WAIT;
    /// How long a round waits for the fastest voters before it also asks the other voters.
    ASK_OTHERS_AFTER = 10;
    /// The next round may begin when a round has lasted this long. Otherwise a request on a distant node would wait for two round
    /// trips.
    NEXT_ROUND_AFTER = 20, exceeds ASK_OTHERS_AFTER;
    /// Key operations wait for audit heads that are older than this. A node whose disk hangs cannot sync its audit log, so it must
    /// stop serving.
    SKIPPED_HEAD_AGE_MAX = 5_000, exceeds 4 * SLOWEST_SYNC_MS;

    // Elections.

    /// After a leader's exit, voters campaign this far apart: about the time of an election within a region.
    CAMPAIGN_TURN = 20;
    /// Longest wait for a probe of the leader's port, or for a pre-vote after its exit.
    EXIT_CALL_WAIT = 150, exceeds DEFAULT_HEARTBEAT_MS;
    /// The pause after one failed election. It doubles with each further one.
    FAILED_ELECTION_PAUSE = 150;
    /// How long a leader that has handed over leaves the election to others.
    SUCCESSOR_ELECTION_WAIT = 4_000, exceeds 3 * SLOWEST_SYNC_MS;
    /// The longest pause after a vote.
    ELECTION_PAUSE_MAX = 8_000, exceeds 5 * SLOWEST_SYNC_MS, exceeds FAILED_ELECTION_PAUSE;
    /// A leader that was heard less than this ago may still lead.
    LEADER_SILENCE = 10_000, exceeds ELECTION_PAUSE_MAX + DEFAULT_ELECTION_MAX_MS;

    // Connections.

    /// A leader that no member has called for this long has lost all connections.
    UNCALLED_AFTER = 900, exceeds CHECK_INTERVAL;
    /// A steady connection may miss one ping.
    STEADY_PAUSE_MAX = 1_250, exceeds 2 * CHECK_INTERVAL;
    /// A connection is lost after this pause. By then, no voter still reports it as steady.
    LOST_AFTER = 2_500, exceeds STEADY_PAUSE_MAX + 2 * CHECK_INTERVAL;
    /// A connection is steady after it has worked for this long. By then, the leader no longer counts it as lost.
    STEADY_AFTER = 3_000, exceeds LOST_AFTER;
    /// A node has recovered once it has led for this long and the connections that it had lost work again.
    RECOVERED_AFTER = 4_000, exceeds STEADY_AFTER;
    /// How long a restarted voter waits for a call from each follower. Kubernetes' DNS caches an old address for 30 s.
    FIRST_CONTACT_WAIT = 60_000, exceeds STEADY_AFTER;
    /// Least time between two transfers of the lead by one node.
    TRANSFER_PAUSE = 10_000, exceeds SUCCESSOR_ELECTION_WAIT + STEADY_AFTER;
    /// Replaces `TRANSFER_PAUSE` if the node lacks the same connections again and has not recovered in between.
    REPEATED_TRANSFER_PAUSE = 600_000, exceeds TRANSFER_PAUSE;

    // The disk.

    /// A held batch is written alone if no other write comes within this time.
    HELD_MAX = 20;
    /// A leader's disk is slow if several test writes in a row take longer than this.
    SLOW_AFTER = 200;
    /// Longest delay between an append and its watermark, unless the disk itself is slower.
    WATERMARK_DELAY_MAX = 250;
    /// If a node's syncs take longer than this, callers should try another node instead of waiting.
    USABLE_SYNC_TIME_MAX = 1_500, exceeds SLOWEST_SYNC_MS;
    /// How fast other voters must store an entry to replace a leader whose disk hangs.
    SUCCESSOR_STORES_WITHIN = 1_000, exceeds DEFAULT_HEARTBEAT_MS;
    /// A disk hangs if a test write takes longer than this. The write may have waited for one earlier sync.
    HANGS_AFTER = 2_000, exceeds 2 * SUCCESSOR_STORES_WITHIN - 1, exceeds SLOW_AFTER;
    /// Minimum time between two attempts to hand over because of a slow disk. The successor may transfer leadership back for another
    /// reason.
    SLOW_ATTEMPT_PAUSE = 120_000, exceeds TRANSFER_PAUSE;

    // Diverged members, and old keys.

    /// How long a member counts as diverged after the last evidence. A snapshot may have replaced its state since.
    DIVERGED_MEMBER_EXPIRY = 60_000, exceeds SNAPSHOT_INSTALL_WAIT;
    /// How often a node warns that it cannot remove old keys. Also how long a view may stay pinned without a warning.
    OLD_KEYS_WARNING_INTERVAL = 600_000;
    /// The pause after a failed compaction doubles up to this. Each attempt rewrites all tables.
    COMPACTION_RETRY_PAUSE_MAX = 900_000, exceeds BACKGROUND_INTERVAL;
    /// How long a leader keeps old keys for followers that lack part of the log. Removing the keys would restart their snapshot
    /// transfer.
    LAGGING_FOLLOWERS_WAIT = 3_600_000, exceeds SNAPSHOT_INSTALL_WAIT;
}
