//! Failures of a member, and how each one ends.

use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::setup::{Equipment, FailoverSetup};
use super::stream::{CallMix, WriteStream};
use crate::testbed::process::{End, NodeIndex, Rule};

/// Acknowledged writes that show that an outage has ended.
const RECOVERY_WRITES: u64 = 40;
/// Some faults are never overcome while they last.
const OUTAGE_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberFailure {
    /// No failure: shows the shortest outage that can be measured
    None,
    /// kill -9 of the leader
    Kill,
    /// The same, with 2 GiB of resident memory
    KillLarge,
    /// SIGSTOP: the leader is frozen, its connections stay open
    Pause,
    /// Nothing passes between the leader and the other members
    Cut,
    /// What the leader sends to the others does not arrive
    CutOut,
    /// What the others send to the leader does not arrive
    CutIn,
    /// The leader's disk blocks all I/O without errors; needs root
    HungDisk,
    /// SIGTERM to the leader
    Stop,
    /// Leadership transfer on request
    Transfer,
    /// A follower is frozen until all calls of the round have ended; half of the calls are reads
    PauseFollower,
}

impl MemberFailure {
    pub fn title(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Kill => "leader killed",
            Self::KillLarge => "leader killed, 2 GiB resident",
            Self::Pause => "leader frozen",
            Self::Cut => "leader cut off",
            Self::CutOut => "leader cut off, outgoing",
            Self::CutIn => "leader cut off, incoming",
            Self::HungDisk => "leader's disk hangs",
            Self::Stop => "leader stopped with SIGTERM",
            Self::Transfer => "leadership transferred",
            Self::PauseFollower => "follower frozen",
        }
    }

    pub(super) fn equipment(self) -> Equipment {
        match self {
            Self::Cut | Self::CutOut | Self::CutIn => Equipment::Links,
            Self::HungDisk => Equipment::Disks,
            _ => Equipment::None,
        }
    }

    /// A client that writes only to the leader would never meet a frozen follower.
    pub(super) fn call_mix(self) -> CallMix {
        if self == Self::PauseFollower { CallMix::WritesAndReads } else { CallMix::Writes }
    }

    /// On return all members run, but may not have caught up. A follower stays frozen.
    pub(super) async fn inject(
        self,
        setup: &mut FailoverSetup,
        leader: NodeIndex,
        stream: &WriteStream,
        fault: Duration,
    ) {
        let cluster = &mut setup.cluster;
        let others = (0..cluster.len()).filter(|index| *index != leader).collect::<Vec<_>>();
        let follower = others[rand::random_range(0..others.len())];
        // The end of a fault must not end the outage.
        let outage = tokio::time::timeout(OUTAGE_MAX, stream.wait_writes(RECOVERY_WRITES));
        let fault_time = async { drop(tokio::join!(tokio::time::sleep(fault), outage)) };
        match self {
            Self::None => fault_time.await,
            Self::Kill | Self::KillLarge => {
                cluster.kill9(leader);
                stream.wait_writes(RECOVERY_WRITES).await;
                cluster.spawn(leader);
            }
            Self::Pause => {
                cluster.pause(leader);
                fault_time.await;
                cluster.resume(leader);
            }
            Self::Cut | Self::CutOut | Self::CutIn => {
                for other in others {
                    if self != Self::CutIn {
                        cluster.links().set(End::Node(leader), End::Node(other), Rule::held());
                    }
                    if self != Self::CutOut {
                        cluster.links().set(End::Node(other), End::Node(leader), Rule::held());
                    }
                }
                fault_time.await;
                cluster.links().clear();
            }
            Self::HungDisk => {
                setup.disks[leader].freeze().expect("a disk that was mounted can be frozen");
                fault_time.await;
                setup.disks[leader].thaw().expect("a frozen disk can be thawed");
                // A hung disk may stop the node.
                if !cluster.is_running(leader) {
                    cluster.spawn(leader);
                }
            }
            Self::Stop => {
                cluster.terminate(leader).await;
                stream.wait_writes(RECOVERY_WRITES).await;
                cluster.spawn(leader);
            }
            Self::Transfer => {
                cluster.move_leader(follower).await;
                stream.wait_writes(RECOVERY_WRITES).await;
            }
            Self::PauseFollower => {
                cluster.pause(follower);
                fault_time.await;
            }
        }
    }
}
