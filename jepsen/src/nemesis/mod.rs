//! The nemeses: their names, what each needs, and which function runs it.

mod acknowledgement;
pub mod clock;
mod cut_off;
pub mod disk;
mod network;
mod operations;
mod process;
mod recovery;
pub mod runner;
pub mod schedule;
mod straggler;

use clap::ValueEnum;
use claviger_harness::Result;
use runner::FaultRunner;
use std::fmt;

/// A kind of fault. `README.md` describes each. The word before the first hyphen names its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Nemesis {
    PartitionHalves,
    PartitionRing,
    PartitionBridge,
    PartitionLeader,
    PartitionFollower,
    PartitionOneWay,
    PartitionRegions,
    PartitionLeaderFar,
    PartitionClient,
    PartitionNearRegion,
    PortLeaderIn,
    PortLeaderOut,
    PortAll,
    PortReject,
    PacketLong,
    PacketLoss,
    PacketReset,
    PacketDelay,
    PacketNarrow,
    KillLeader,
    KillMinority,
    KillAll,
    KillAcknowledged,
    PauseLeader,
    PauseMinority,
    PauseAll,
    DiskPowerCut,
    DiskDamage,
    DiskFull,
    DiskLow,
    DiskHang,
    DiskSlow,
    DiskSlowOne,
    DiskSlowKill,
    ClockOne,
    ClockMost,
    ClockLong,
    ClockDay,
    MemberReplace,
    MemberResize,
    Seal,
    RollingRestart,
    Upgrade,
    RegionSwitch,
    Recovery,
    RecoveryAcknowledged,
    RecoveryBackup,
    CutOff,
}

impl Nemesis {
    pub fn needs_far_region(self) -> bool {
        use Nemesis::*;
        matches!(self, PartitionRegions | PartitionLeaderFar | PartitionNearRegion | RegionSwitch | CutOff)
    }

    /// In a ring of three, every node would reach every other.
    pub fn needs_five_voters(self) -> bool {
        self == Nemesis::PartitionRing
    }

    /// True if the nodes' data must lie on loop devices.
    pub fn needs_volumes(self) -> bool {
        matches!(self, Nemesis::DiskPowerCut | Nemesis::DiskFull | Nemesis::DiskLow)
    }

    pub fn delays_syncs(self) -> bool {
        matches!(self, Nemesis::DiskHang | Nemesis::DiskSlow | Nemesis::DiskSlowOne | Nemesis::DiskSlowKill)
    }

    pub fn needs_clock(self) -> bool {
        matches!(self, Nemesis::ClockOne | Nemesis::ClockMost | Nemesis::ClockLong | Nemesis::ClockDay)
    }

    /// True if the fault leaves too few nodes for other faults.
    pub fn is_recovery(self) -> bool {
        matches!(self, Nemesis::Recovery | Nemesis::RecoveryAcknowledged | Nemesis::RecoveryBackup)
    }

    /// How many new nodes one fault uses up.
    pub fn spare_nodes_needed(self) -> usize {
        match self {
            Nemesis::MemberReplace | Nemesis::RecoveryBackup => 1,
            Nemesis::MemberResize => 2,
            _ => 0,
        }
    }

    /// Causes the fault, heals it, and waits until the cluster is healthy.
    fn run_fault(self, runner: &mut FaultRunner) -> Result<()> {
        use Nemesis::*;
        match self {
            PartitionHalves | PartitionRing | PartitionBridge | PartitionLeader | PartitionFollower
            | PartitionOneWay | PartitionRegions | PartitionLeaderFar | PartitionClient | PartitionNearRegion
            | PortLeaderIn | PortLeaderOut | PortAll | PortReject | PacketLong | PacketLoss | PacketReset => {
                network::break_links(runner)
            }
            PacketDelay => network::delay_links(runner),
            PacketNarrow => network::narrow_link(runner),
            KillLeader | KillMinority | KillAll => process::kill_and_restart(runner),
            KillAcknowledged => acknowledgement::kill_all_and_run_one_alone(runner),
            PauseLeader | PauseMinority | PauseAll => process::pause_and_resume(runner),
            DiskPowerCut => disk::cut_power(runner),
            DiskDamage => disk::damage_file(runner),
            DiskFull => disk::fill_disk(runner),
            DiskLow => disk::leave_little_space(runner),
            DiskHang => disk::hang_syncs(runner),
            DiskSlow => disk::slow_down_all(runner),
            DiskSlowOne => disk::slow_down_one(runner),
            DiskSlowKill => disk::slow_down_all_and_kill_leader(runner),
            ClockOne | ClockMost | ClockLong => clock::jump_clocks(runner),
            ClockDay => clock::skip_a_day(runner),
            MemberReplace => operations::replace_member(runner),
            MemberResize => operations::resize_cluster(runner),
            Seal => operations::seal_cluster(runner),
            RollingRestart => operations::restart_each_node(runner),
            Upgrade => operations::upgrade_each_node(runner),
            RegionSwitch => operations::switch_regions(runner),
            Recovery => recovery::recover_from_loss(runner),
            RecoveryAcknowledged => acknowledgement::kill_all_and_recover_from_one(runner),
            RecoveryBackup => recovery::restore_from_backup(runner),
            CutOff => cut_off::cut_off_learners(runner),
        }
    }
}

impl fmt::Display for Nemesis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}
