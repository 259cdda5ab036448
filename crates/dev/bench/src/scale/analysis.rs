//! Computes rates from samples, and checks whether a stage of a run is steady and valid. A stage is invalid if
//! something other than the nodes may have been the bottleneck.

use super::results::{Moves, Phase, Run, Sample, Stage};

/// Minimum idle share of the host's CPUs in a valid run.
const MINIMUM_IDLE: f64 = 0.1;
/// Maximum CPU usage in a valid run, in cores. The limit applies to the load generator, and separately to all gateways
/// together.
const MAXIMUM_CORE: f64 = 0.9;
/// A period counts as steady only if the rates of its two halves differ by at most this fraction.
const STEADY_TOLERANCE: f64 = 0.1;
/// Number of consecutive samples that are averaged when searching for the lowest rate of a stage.
const DIP_WINDOW: usize = 15;

/// Returns the last `count` samples, or all samples if there are fewer.
pub fn tail(samples: &[Sample], count: usize) -> &[Sample] {
    &samples[samples.len().saturating_sub(count)..]
}

/// Returns the duration of the samples in seconds.
pub fn seconds(samples: &[Sample]) -> f64 {
    samples.iter().map(|sample| sample.span).fold(0.0, |sum, span| sum + span)
}

fn per_second(samples: &[Sample], amount: impl Fn(&Sample) -> f64) -> f64 {
    if samples.is_empty() { 0.0 } else { samples.iter().map(amount).sum::<f64>() / seconds(samples) }
}

/// Returns successful operations per second.
pub fn rate(samples: &[Sample]) -> f64 {
    per_second(samples, |sample| sample.done as f64)
}

/// Returns the total counts of layout changes ("moves"), such as splits and leader changes, in the samples.
pub fn moves(samples: &[Sample]) -> Moves {
    samples.iter().map(|sample| sample.moves).sum()
}

/// Returns the number of failed requests in the samples.
pub fn failed(samples: &[Sample]) -> u64 {
    samples.iter().map(|sample| sample.failed).sum()
}

/// Returns each node's CPU use as a share of its quota.
pub fn utilization(samples: &[Sample], quotas: &[u32]) -> Vec<f64> {
    let cores = |node: usize| per_second(samples, |sample| sample.node_cpu.get(node).copied().unwrap_or(0.0));
    quotas.iter().enumerate().map(|(node, quota)| cores(node) * 100.0 / f64::from(*quota)).collect()
}

/// Returns true if, during the last `count` samples, the request rate was nearly constant and the layout of the groups
/// did not change.
pub fn is_steady(samples: &[Sample], count: usize) -> bool {
    let recent = tail(samples, count);
    let (first, second) = recent.split_at(recent.len() / 2);
    let (first, second) = (rate(first), rate(second));
    recent.len() == count
        && moves(recent).total() == 0
        && (first - second).abs() <= STEADY_TOLERANCE * first.max(second)
}

/// CPU statistics that show whether the host, the generator or the gateways were the bottleneck.
#[derive(Clone, Copy, Debug)]
pub struct Headroom {
    /// Idle share of the host's CPUs.
    pub idle: f64,
    /// Cores used by the generator.
    pub generator: f64,
    /// Cores used by the gateways.
    pub gateway: f64,
}

impl Headroom {
    /// Computes the means over the samples.
    pub fn of(samples: &[Sample]) -> Self {
        Self {
            idle: per_second(samples, |sample| sample.idle * sample.span),
            generator: per_second(samples, |sample| sample.generator_cpu),
            gateway: per_second(samples, |sample| sample.gateway_cpu),
        }
    }

    /// Describes a possible bottleneck other than the nodes, if there is one.
    pub fn problem(self) -> Option<String> {
        if self.idle < MINIMUM_IDLE {
            return Some(format!("the host was {:.0} % idle", (self.idle * 100.0).floor()));
        }
        let (name, cores) = [("generator", self.generator), ("gateway", self.gateway)]
            .into_iter()
            .find(|(_, cores)| *cores > MAXIMUM_CORE)?;
        Some(format!("the {name} used {cores:.2} cores"))
    }
}

impl Stage {
    /// Returns the number of nodes.
    pub fn nodes(&self) -> usize {
        self.quotas.len()
    }

    /// Returns the last `window` samples of the stage, from which its final rate is computed.
    pub fn end(&self) -> &[Sample] {
        tail(&self.samples, self.window)
    }

    /// Returns the reason why the stage is invalid, if any. A stage is invalid if something other than the nodes might
    /// have been the bottleneck.
    pub fn problem(&self) -> Option<String> {
        Headroom::of(self.end()).problem()
    }

    /// Returns the request rate at the end of the stage, or `None` if something other than the nodes might have been
    /// the bottleneck.
    pub fn rate(&self) -> Option<f64> {
        self.problem().is_none().then(|| rate(self.end()))
    }

    /// Returns the lowest rate over 15 seconds.
    pub fn worst_rate(&self) -> f64 {
        self.samples.windows(DIP_WINDOW).map(rate).reduce(f64::min).unwrap_or_else(|| rate(&self.samples))
    }

    /// Returns the seconds until the rate first reaches 90 % of its final value. A brief peak does not count: the mean
    /// rate of the `window` samples from that moment on must reach 90 % too.
    pub fn time_to_90_percent(&self) -> Option<f64> {
        let goal = 0.9 * rate(self.end());
        let holds = |window: &[Sample]| rate(&window[..1]) >= goal && rate(window) >= goal;
        self.samples.windows(self.window.max(1)).position(holds).map(|at| seconds(&self.samples[..at]))
    }

    /// Returns the number of groups at the end of the stage.
    pub fn groups(&self) -> usize {
        self.samples.last().map_or(0, |sample| sample.groups)
    }

    /// Returns the CPU utilization of the busiest node divided by the mean over all nodes. A `Phase::Hold` stage uses
    /// all its samples, and other stages use their last `window` samples.
    pub fn imbalance(&self) -> f64 {
        let shares = utilization(if self.phase == Phase::Hold { &self.samples } else { self.end() }, &self.quotas);
        shares.iter().copied().fold(0.0, f64::max) * shares.len() as f64 / shares.iter().sum::<f64>()
    }

    /// Returns the nodes' CPU time per operation at the end of the stage, in microseconds.
    pub fn cpu_per_operation(&self) -> f64 {
        1e6 * per_second(self.end(), |sample| sample.node_cpu.iter().sum()) / rate(self.end())
    }
}

impl Run {
    /// Returns failed requests of all kinds.
    pub fn failed(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Returns the run's `Phase::Hold` stage, if any.
    pub fn hold(&self) -> Option<&Stage> {
        self.stages.iter().find(|stage| stage.phase == Phase::Hold)
    }

    /// Returns the stages before the `Phase::Hold` stage.
    pub fn steps(&self) -> &[Stage] {
        &self.stages[..self.stages.iter().take_while(|stage| stage.phase != Phase::Hold).count()]
    }
}

/// Returns the quotient of two valid rates.
pub fn ratio(rate: Option<f64>, base: Option<f64>) -> Option<f64> {
    Some(rate? / base.filter(|base| *base > 0.0)?)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Builds a valid stage from (seconds, rate) pairs. Every node uses half of its quota.
    pub(crate) fn stage(phase: Phase, nodes: usize, stretches: &[(usize, u64)]) -> Stage {
        let sample =
            |done| Sample { span: 1.0, done, node_cpu: vec![0.05; nodes], idle: 0.5, groups: 1, ..Sample::default() };
        let samples = stretches.iter().flat_map(|(seconds, rate)| vec![sample(*rate); *seconds]).collect();
        Stage { phase, quotas: vec![10; nodes], window: 10, settled: true, samples }
    }

    #[test]
    fn windows_find_the_dip_the_rise_and_the_end() {
        let step = stage(Phase::Grow, 3, &[(10, 100), (5, 10), (20, 100), (1, 300), (9, 100), (80, 280), (20, 300)]);
        assert_eq!(step.worst_rate(), 70.0);
        assert_eq!(step.time_to_90_percent(), Some(45.0), "a spike of one second does not count");
        assert_eq!(step.rate(), Some(300.0));
        assert!((step.cpu_per_operation() - 500.0).abs() < 1e-6);
    }

    #[test]
    fn steady_needs_a_constant_rate_and_no_moves() {
        let mut samples = stage(Phase::Grow, 3, &[(10, 100), (10, 200), (10, 210)]).samples;
        assert!(is_steady(&samples, 20));
        assert!(!is_steady(&samples[..20], 20));
        assert!(!is_steady(&samples[10..], 21));
        samples[10].moves.members = 1;
        assert!(!is_steady(&samples, 20) && is_steady(&samples, 19));
    }

    #[test]
    fn stage_with_another_bottleneck_has_no_rate() {
        let spoiled = |spoil: fn(&mut Sample)| {
            let mut stage = stage(Phase::Base, 3, &[(10, 100)]);
            stage.samples.iter_mut().for_each(spoil);
            assert_eq!(stage.rate(), None);
            stage.problem().unwrap()
        };
        assert_eq!(spoiled(|sample| sample.idle = 0.095), "the host was 9 % idle");
        assert_eq!(spoiled(|sample| sample.generator_cpu = 0.95), "the generator used 0.95 cores");
        assert_eq!(spoiled(|sample| sample.gateway_cpu = 0.95), "the gateway used 0.95 cores");
    }

    #[test]
    fn imbalance_is_relative_to_each_quota() {
        let mut hold = stage(Phase::Hold, 3, &[(10, 100)]);
        assert!((hold.imbalance() - 1.0).abs() < 1e-9);
        hold.quotas[0] = 5;
        assert!((hold.imbalance() - 1.5).abs() < 1e-9);
    }
}
