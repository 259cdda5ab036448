//! The standard Prometheus `process_*` metrics.

use super::sampled::counter;
use prometheus::core::{Collector, Desc};
use prometheus::process_collector::ProcessCollector;
use prometheus::proto::MetricFamily;

const CPU_SECONDS: &str = "process_cpu_seconds_total";

/// Wraps [`ProcessCollector`] to report fractional CPU seconds. With whole seconds, the CPU usage graph of an idle
/// process would show a spike each time the counter advances.
pub(super) struct OwnProcess(ProcessCollector);

impl OwnProcess {
    pub(super) fn new() -> Self {
        Self(ProcessCollector::for_self())
    }
}

impl Collector for OwnProcess {
    fn desc(&self) -> Vec<&Desc> {
        self.0.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let mut families = self.0.collect();
        if let Some(seconds) = cpu_seconds()
            && let Some(family) = families.iter_mut().find(|family| family.name() == CPU_SECONDS)
        {
            family.set_metric(vec![counter(seconds)]);
        }
        families
    }
}

/// Returns the CPU time that this process has used.
fn cpu_seconds() -> Option<f64> {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer refers to a valid, writable `timespec`.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    (result == 0).then(|| time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_seconds_are_fractional() {
        let families = OwnProcess::new().collect();
        let family = families.iter().find(|family| family.name() == CPU_SECONDS).expect("a family");
        let seconds = family.get_metric()[0].get_counter().get_value();
        assert!(seconds.fract() > 0.0, "{seconds}");
    }
}
