//! The stages in which a node can delay a request, and the thresholds at which they count as slow.

use crate::codec::{Decode, DecodeError, Encode};
use crate::codec_enum;
use crate::policy::BUSY_PERMILLE;
use bytes::{Bytes, BytesMut};
use std::ops::{Index, IndexMut};
use std::time::Duration;

/// A slow stage takes this many times as long as on the peers, plus the stage's margin.
const SLOW_FACTOR: u32 = 4;

/// The CPU use from which a single thread can be the bottleneck, in thousandths of a core.
const BUSY_THREAD_MILLICORES: u32 = 500;

/// The share of time spent waiting for a core from which delays are attributed to the CPU.
const STARVED_PERMILLE: u32 = 400;

/// The likely cause of a degradation. It affects no decision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resource {
    /// The data store is slow.
    DiskReads,
    /// The log is slow.
    Fsync,
    /// Packets are lost or delayed.
    Network,
    /// The process gets too little CPU time.
    Cpu,
}

impl Resource {
    /// All resources.
    pub const ALL: [Self; 4] = [Self::DiskReads, Self::Fsync, Self::Network, Self::Cpu];

    /// Returns the name in metrics and in the node's status.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::DiskReads => "disk_reads",
            Self::Fsync => "fsync",
            Self::Network => "network",
            Self::Cpu => "cpu",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// Waiting for a lost packet to be sent again.
    Retransmission,
    /// Answering a peer, apart from the distance.
    Reply,
    DiskRead,
    Fsync,
    Apply,
}

codec_enum!(Stage { 1 => Retransmission, 2 => Reply, 3 => DiskRead, 4 => Fsync, 5 => Apply });

impl Stage {
    pub(super) const ALL: [Self; 5] = [Self::Retransmission, Self::Reply, Self::DiskRead, Self::Fsync, Self::Apply];

    /// Returns true if the delay `own` is much longer than `peers`. The margins exceed the noise on a busy host.
    pub(super) fn is_slow(self, own: u32, peers: u32) -> bool {
        let margin_micros = match self {
            Self::Retransmission => 3_000,
            Self::DiskRead => 5_000,
            Self::Reply | Self::Fsync => 20_000,
            Self::Apply => 50_000,
        };
        own > peers.saturating_mul(SLOW_FACTOR).saturating_add(margin_micros)
    }

    /// Returns true if a node that uses `used` millicores is merely busy: the same use would also slow this stage on a
    /// peer with the CPU limit `limit`.
    pub(super) fn is_explained_by_cpu_use(self, used: u32, limit: u32) -> bool {
        let is_busy = u64::from(used) * 1000 >= u64::from(limit) * u64::from(BUSY_PERMILLE);
        match self {
            Self::Retransmission => false,
            Self::DiskRead | Self::Fsync => is_busy,
            Self::Reply | Self::Apply => is_busy || used >= BUSY_THREAD_MILLICORES,
        }
    }

    pub(super) fn grows_with_work(self) -> bool {
        matches!(self, Self::Fsync | Self::Apply)
    }

    pub(super) fn resource(self, cpu_wait_permille: u32) -> Resource {
        match self {
            Self::Retransmission => Resource::Network,
            _ if cpu_wait_permille >= STARVED_PERMILLE => Resource::Cpu,
            Self::Reply => Resource::Network,
            Self::DiskRead | Self::Apply => Resource::DiskReads,
            Self::Fsync => Resource::Fsync,
        }
    }
}

/// One number for each stage.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct PerStage([u32; Stage::ALL.len()]);

impl Index<Stage> for PerStage {
    type Output = u32;

    fn index(&self, stage: Stage) -> &u32 {
        &self.0[stage as usize]
    }
}

impl IndexMut<Stage> for PerStage {
    fn index_mut(&mut self, stage: Stage) -> &mut u32 {
        &mut self.0[stage as usize]
    }
}

impl Encode for PerStage {
    fn encode(&self, out: &mut BytesMut) {
        self.0.iter().for_each(|number| number.encode(out));
    }
}

impl Decode for PerStage {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let mut numbers = Self::default();
        for number in &mut numbers.0 {
            *number = u32::decode(from)?;
        }
        Ok(numbers)
    }
}

pub(super) fn micros(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros()).unwrap_or(u32::MAX)
}
