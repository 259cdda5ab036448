//! Turns a series of comparisons into a verdict that does not flap.

use super::stage::{PerStage, Resource, Stage};
use crate::planted::{Bug, OrBug};
use crate::time::Instant;
use std::time::Duration;

/// A stage's score rises by one with each slow measurement, and falls by one with each other measurement. The node
/// becomes degraded at this score, and its probation restarts at half of it.
const DEGRADED_SCORE: u32 = 6;

/// The time for which a degraded node must be as fast as its peers before it gets work again.
pub const PROBATION: Duration = Duration::from_secs(30);

/// A node that becomes degraded this soon after a recovery has relapsed. Each relapse doubles the probation.
const RELAPSE_WINDOW: Duration = Duration::from_secs(600);
const MAX_DOUBLINGS: u32 = 5;

/// The time after an eviction within which a delay that the workload causes appears at the new leader.
const EVICTION_WINDOW: Duration = Duration::from_secs(20);

/// The latest evidence that a node is degraded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Degraded {
    /// The likely cause.
    pub resource: Resource,
    /// The node's delay in the slow stage.
    pub latency: Duration,
    /// The peers' delay in the same stage.
    pub peers_latency: Duration,
}

/// One stage's delay on this node and on its peers, in microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Comparison {
    pub(super) stage: Stage,
    pub(super) own: u32,
    pub(super) peers: u32,
    pub(super) resource: Resource,
    /// True if a peer has just given up its leaderships because of this stage, and has become fast since.
    pub(super) follows_eviction: bool,
}

#[derive(Clone, Copy, Debug)]
struct Episode {
    since: Instant,
    slow_at: Instant,
    evidence: Comparison,
}

#[derive(Debug, Default)]
pub(super) struct Verdict {
    scores: PerStage,
    /// The delays that arrived together with a peer's leaderships. They belong to the workload, so another eviction
    /// would only pass them on.
    inherited: PerStage,
    episode: Option<Episode>,
    recovered_at: Option<Instant>,
    relapses: u32,
}

impl Verdict {
    pub(super) fn degraded(&self) -> Option<Degraded> {
        let Comparison { resource, own, peers, .. } = self.episode?.evidence;
        let [latency, peers_latency] = [own, peers].map(|micros| Duration::from_micros(micros.into()));
        Some(Degraded { resource, latency, peers_latency })
    }

    pub(super) fn recently_evicted_for(&self, now: Instant) -> Option<Stage> {
        self.episode.filter(|episode| now.since(episode.since) < EVICTION_WINDOW).map(|episode| episode.evidence.stage)
    }

    pub(super) fn observe(&mut self, now: Instant, comparison: Comparison) {
        let Comparison { stage, own, peers, follows_eviction, .. } = comparison;
        // Hysteresis: a degraded node must get below half of the threshold.
        let is_cause = self.episode.is_some_and(|episode| episode.evidence.stage == stage);
        if !stage.is_slow(if is_cause { own.saturating_mul(2) } else { own }, peers) {
            self.scores[stage] = self.scores[stage].saturating_sub(1);
            if self.scores[stage] == 0 {
                self.inherited[stage] = 0;
            }
            return;
        }
        self.scores[stage] = (self.scores[stage] + 1).min(DEGRADED_SCORE);
        if let Some(episode) = &mut self.episode {
            if self.scores[stage] >= DEGRADED_SCORE / 2 {
                episode.slow_at = now.or_bug(Bug::ProbationNotRestarted, || episode.slow_at);
                if is_cause || self.scores[episode.evidence.stage] == 0 {
                    episode.evidence = comparison;
                }
            }
        } else if follows_eviction.or_bug(Bug::InheritedDelayEvicts, || false) {
            self.inherited[stage] = self.inherited[stage].max(own);
        } else if self.scores[stage] == DEGRADED_SCORE && stage.is_slow(own, self.inherited[stage]) {
            let is_relapse = self.recovered_at.is_some_and(|at| now.since(at) < RELAPSE_WINDOW);
            self.relapses = if is_relapse { (self.relapses + 1).min(MAX_DOUBLINGS) } else { 0 };
            self.episode = Some(Episode { since: now, slow_at: now, evidence: comparison });
        }
    }

    /// Extends the probation if `stage` caused the degradation, and could not be measured for `elapsed`.
    pub(super) fn pause_probation(&mut self, stage: Stage, elapsed: Duration) {
        if let Some(episode) = self.episode.as_mut().filter(|episode| episode.evidence.stage == stage) {
            episode.slow_at = episode.slow_at.after(elapsed);
        }
    }

    /// Ends the degradation if the node has not been slow during its probation.
    pub(super) fn end_probation(&mut self, now: Instant) {
        let probation = (PROBATION * (1 << self.relapses)).or_bug(Bug::RelapseWithoutBackoff, || PROBATION);
        if self.episode.take_if(|episode| now.since(episode.slow_at) >= probation).is_some() {
            (self.recovered_at, self.scores) = (Some(now), PerStage::default());
        }
    }
}
