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
/// The pauses before each probe of a leader's port. Several probes are needed, because the host may close the connections of an exiting
/// process before it closes the listener.
pub const PROBE_PAUSES_MS: [u64; 4] = [0, 5, 20, 50];
/// A cluster keeps working on disks whose syncs take up to this long.
const SLOWEST_SYNC_MS: u64 = 1_000;

timers! {
    // Waits for other nodes.

    /// The longest supported round trip to a learner. A learner's read index round takes that much longer than a voter's round.
    LEARNER_ROUND_TRIP_MAX = 1_000;
    /// Timeout for an append, not counting the time to transfer its bytes. Also the timeout for calls of the rollback check.
    CALL_WAIT = 1_100, exceeds LEARNER_ROUND_TRIP_MAX;
    /// Extra time on top of `CALL_WAIT` for a node that still answers heartbeats. The link to such a node works, so any delay comes
    /// from its disk.
    SLOW_APPEND_WAIT = 3_000, exceeds 2 * SLOWEST_SYNC_MS;
    /// When another node asks to compare states at a log entry, a voter waits up to this long to apply that entry.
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

    /// Pause after the voters have changed, so that Raft's metrics have time to show the change.
    VOTER_CHANGE_PAUSE = 5;
    /// Interval between checks for a new leader that Raft has not reported.
    LEADER_POLL_INTERVAL = 25;
    /// Pause before the same batch is offered to the same leader again.
    OFFER_PAUSE = 50;
    /// Pause before a failed attempt is repeated.
    RETRY_PAUSE = 200, exceeds LEADER_POLL_INTERVAL;
    /// Interval between checks of the connections, the leader's port and the leader's disk. It is also the timeout for a ping.
    CHECK_INTERVAL = 500, exceeds DEFAULT_HEARTBEAT_MS;
    /// Interval between two steps of background work that is not urgent.
    BACKGROUND_INTERVAL = 1_000;
    /// Maximum pause after a failed change of Raft's membership. The pause doubles after each failure.
    MEMBERSHIP_RETRY_PAUSE_MAX = 2_000, exceeds RETRY_PAUSE;
    /// Interval between two rounds of the rollback check, once enough nodes have answered.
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
    /// Key operations do not wait for recent audit heads to be applied, but they do wait for heads that are older than this. So a node
    /// whose disk hangs stops serving. This is intended, because that node cannot sync its audit log.
    SKIPPED_HEAD_AGE_MAX = 5_000, exceeds 4 * SLOWEST_SYNC_MS;

    // Elections.

    /// After the leader's process exits, the voters campaign one after another at this interval. It is about the duration of an
    /// election within a region.
    CAMPAIGN_TURN = 20;
    /// Timeout for a probe of the leader's port, and for a pre-vote after the leader's process has exited.
    EXIT_CALL_WAIT = 150, exceeds DEFAULT_HEARTBEAT_MS;
    /// The pause after the first failed election. It doubles with each further failed election.
    FAILED_ELECTION_PAUSE = 150;
    /// After a leadership transfer, the former leader does not campaign for this long.
    SUCCESSOR_ELECTION_WAIT = 4_000, exceeds 3 * SLOWEST_SYNC_MS;
    /// The longest pause after a vote.
    ELECTION_PAUSE_MAX = 8_000, exceeds 5 * SLOWEST_SYNC_MS, exceeds FAILED_ELECTION_PAUSE;
    /// A leader may still be active if a node has heard from it within this time.
    LEADER_SILENCE = 10_000, exceeds ELECTION_PAUSE_MAX + DEFAULT_ELECTION_MAX_MS;

    // Connections.

    /// If no member has called the leader for this long, the leader counts all of its connections as lost.
    UNCALLED_AFTER = 900, exceeds CHECK_INTERVAL;
    /// A connection counts as steady only if no gap between its calls is longer than this. The limit allows for one missed ping.
    STEADY_PAUSE_MAX = 1_250, exceeds 2 * CHECK_INTERVAL;
    /// A connection counts as lost after this long without a call. By that time, no voter still reports the connection as steady.
    LOST_AFTER = 2_500, exceeds STEADY_PAUSE_MAX + 2 * CHECK_INTERVAL;
    /// A connection is steady after it has worked for this long. By then, the leader no longer counts it as lost.
    STEADY_AFTER = 3_000, exceeds LOST_AFTER;
    /// A node counts as recovered once it has been the leader for this long, and its previously lost connections work again.
    RECOVERED_AFTER = 4_000, exceeds STEADY_AFTER;
    /// How long a restarted voter waits for a call from each follower. Kubernetes' DNS caches an old address for 30 s.
    FIRST_CONTACT_WAIT = 60_000, exceeds STEADY_AFTER;
    /// Minimum interval between two leadership transfers by the same node.
    TRANSFER_PAUSE = 10_000, exceeds SUCCESSOR_ELECTION_WAIT + STEADY_AFTER;
    /// Used instead of `TRANSFER_PAUSE` if the node has lost the same connections as at its last transfer, and has not recovered since
    /// then.
    REPEATED_TRANSFER_PAUSE = 600_000, exceeds TRANSFER_PAUSE;

    // The disk.

    /// A batch that is held in memory waits up to this long to share a sync with another write. After that, it is written alone.
    HELD_MAX = 20;
    /// A leader's disk is slow if several test writes in a row take longer than this.
    SLOW_AFTER = 200;
    /// Longest delay between an append and its watermark, unless the disk itself is slower.
    WATERMARK_DELAY_MAX = 250;
    /// If a node's syncs take longer than this, callers should try another node instead of waiting.
    USABLE_SYNC_TIME_MAX = 1_500, exceeds SLOWEST_SYNC_MS;
    /// If the leader's disk hangs, other voters must store an entry within this time to take over leadership.
    SUCCESSOR_STORES_WITHIN = 1_000, exceeds DEFAULT_HEARTBEAT_MS;
    /// A disk counts as hanging if a test write takes longer than this. The limit allows the write to wait for one earlier sync.
    HANGS_AFTER = 2_000, exceeds 2 * SUCCESSOR_STORES_WITHIN - 1, exceeds SLOW_AFTER;
    /// Minimum interval between two attempts to transfer leadership because of a slow disk. The limit is needed because the successor
    /// may transfer leadership back for another reason.
    SLOW_ATTEMPT_PAUSE = 120_000, exceeds TRANSFER_PAUSE;

    // Diverged members, and old keys.

    /// How long a member counts as diverged after the last evidence of divergence. The mark expires because a snapshot may have
    /// replaced the member's state.
    DIVERGED_MEMBER_EXPIRY = 60_000, exceeds SNAPSHOT_INSTALL_WAIT;
    /// How often a node warns that it cannot remove old keys. Also how long a view may stay pinned without a warning.
    OLD_KEYS_WARNING_INTERVAL = 600_000;
    /// Maximum pause after a failed compaction. The pause doubles after each failure, because each attempt rewrites all tables.
    COMPACTION_RETRY_PAUSE_MAX = 900_000, exceeds BACKGROUND_INTERVAL;
    /// How long a leader keeps old keys for followers that lack part of the log. Removing the keys would restart their snapshot
    /// transfer.
    LAGGING_FOLLOWERS_WAIT = 3_600_000, exceeds SNAPSHOT_INSTALL_WAIT;
}
