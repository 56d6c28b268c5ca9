//! The nemeses: their names, what each needs, and which function runs it.

pub mod clock;
mod disk;
mod network;
mod operations;
mod process;
mod recovery;
pub mod schedule;
pub mod turn;

use clap::ValueEnum;
use claviger_harness::Result;
use std::fmt;
use turn::Turn;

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
    PacketLong,
    PacketLoss,
    PacketReset,
    PacketDelay,
    KillLeader,
    KillMinority,
    KillAll,
    PauseLeader,
    PauseMinority,
    PauseAll,
    DiskPowerCut,
    DiskDamage,
    DiskFull,
    ClockOne,
    ClockMost,
    MemberReplace,
    MemberResize,
    Seal,
    RollingRestart,
    RegionSwitch,
    Recovery,
}

impl Nemesis {
    pub fn needs_far_region(self) -> bool {
        use Nemesis::*;
        matches!(self, PartitionRegions | PartitionLeaderFar | PartitionNearRegion | RegionSwitch)
    }

    /// In a ring of three, every node would reach every other.
    pub fn needs_five_voters(self) -> bool {
        self == Nemesis::PartitionRing
    }

    /// True if the nodes' data must lie on loop devices.
    pub fn needs_volumes(self) -> bool {
        matches!(self, Nemesis::DiskPowerCut | Nemesis::DiskFull)
    }

    pub fn needs_clock(self) -> bool {
        matches!(self, Nemesis::ClockOne | Nemesis::ClockMost)
    }

    /// How many new nodes one fault uses up.
    pub fn count_spares(self) -> usize {
        match self {
            Nemesis::MemberReplace => 1,
            Nemesis::MemberResize => 2,
            _ => 0,
        }
    }

    /// Causes the fault, heals it, and waits until the cluster is healthy.
    fn play(self, turn: &mut Turn) -> Result<()> {
        use Nemesis::*;
        match self {
            PartitionHalves | PartitionRing | PartitionBridge | PartitionLeader | PartitionFollower
            | PartitionOneWay | PartitionRegions | PartitionLeaderFar | PartitionClient | PartitionNearRegion
            | PortLeaderIn | PortLeaderOut | PortAll | PacketLong | PacketLoss | PacketReset => {
                network::break_links(turn)
            }
            PacketDelay => network::delay_links(turn),
            KillLeader | KillMinority | KillAll => process::kill(turn),
            PauseLeader | PauseMinority | PauseAll => process::pause(turn),
            DiskPowerCut => disk::cut_power(turn),
            DiskDamage => disk::damage_file(turn),
            DiskFull => disk::fill_disk(turn),
            ClockOne | ClockMost => clock::jump_clocks(turn),
            MemberReplace => operations::replace_member(turn),
            MemberResize => operations::resize_cluster(turn),
            Seal => operations::seal_cluster(turn),
            RollingRestart => operations::restart_each_node(turn),
            RegionSwitch => operations::switch_regions(turn),
            Recovery => recovery::recover_from_loss(turn),
        }
    }
}

impl fmt::Display for Nemesis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}
