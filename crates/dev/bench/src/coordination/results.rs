//! The figures of trials, and their tables.

use std::time::Duration;

use crate::cluster::{Cluster, System};
use crate::error::BoxError;
use crate::process::{cpu_time, cpu_time_of};
use crate::table::{Spread, Table, spread};

/// The named figures of one trial, or the reason why it failed.
pub(super) type Outcome = Result<Vec<(&'static str, f64)>, BoxError>;

/// The Markdown text of the finished parts. Additions also go to stderr at once.
#[derive(Default)]
pub(super) struct Results {
    pub(super) text: String,
    pub(super) failures: usize,
}

impl Results {
    /// Adds a table of the successful trials, and a line for each failed one.
    pub(super) fn compare(&mut self, title: &str, trials: &[(System, Outcome)]) {
        let figures =
            |wanted| trials.iter().filter(move |trial| trial.0 == wanted).flat_map(|trial| trial.1.iter().flatten());
        let mut table = Table::new(&["figure", "etcd", "Scatter", "Scatter / etcd"]);
        let fullest = trials.iter().flat_map(|trial| &trial.1).max_by_key(|figures| figures.len());
        for &(name, _) in fullest.into_iter().flatten() {
            let [etcd, scatter] = [System::Etcd, System::Scatter]
                .map(|system| spread(figures(system).filter(|figure| figure.0 == name).map(|figure| figure.1)));
            let ratio = match (etcd, scatter) {
                (Some(etcd), Some(scatter)) if etcd.min > 0.0 && scatter.min > 0.0 => {
                    format!("{:.2}", scatter.median / etcd.median)
                }
                _ => "–".to_owned(),
            };
            table.row([name.to_owned(), cell(etcd), cell(scatter), ratio]);
        }
        self.append(&format!("\n### {title}\n\n{}", table.text_unless_empty()));
        for (system, outcome) in trials {
            if let Err(error) = outcome {
                self.fail(*system, error);
            }
        }
    }

    fn fail(&mut self, system: System, error: &BoxError) {
        self.failures += 1;
        self.append(&format!("\nA trial of {system} failed: {error}\n"));
    }

    fn append(&mut self, text: &str) {
        eprint!("{text}");
        self.text += text;
    }
}

fn cell(spread: Option<Spread>) -> String {
    let number = |value: f64| format!("{value:.*}", if value.fract() == 0.0 || value >= 100.0 { 0 } else { 2 });
    match spread {
        Some(Spread { median, min, max, .. }) if min < max => {
            format!("{} ({}–{})", number(median), number(min), number(max))
        }
        Some(spread) => number(spread.median),
        None => "–".to_owned(),
    }
}

/// Summarises `times` in milliseconds.
pub(super) fn milliseconds(times: &[Duration]) -> Result<Spread, BoxError> {
    Ok(spread(times.iter().map(|time| time.as_secs_f64() * 1e3)).ok_or("nothing was measured")?)
}

/// CPU times in seconds.
#[derive(Clone, Copy, Default)]
pub(super) struct Cpu {
    pub(super) nodes: f64,
    /// The nodes and the gateway.
    pub(super) servers: f64,
    pub(super) generator: f64,
}

impl Cpu {
    pub(super) fn read(cluster: &Cluster) -> Result<Self, BoxError> {
        Self::default().used_since(cluster)
    }

    /// Returns the time that was used since this reading.
    pub(super) fn used_since(self, cluster: &Cluster) -> Result<Self, BoxError> {
        Ok(Self {
            nodes: cpu_time_of(&cluster.pids(false))?.as_secs_f64() - self.nodes,
            servers: cpu_time_of(&cluster.pids(true))?.as_secs_f64() - self.servers,
            generator: cpu_time(std::process::id())?.as_secs_f64() - self.generator,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_trial_is_listed_beside_the_others() {
        let rate = |system, rate| (system, Ok(vec![("rate", rate)]));
        let failed = (System::Etcd, Err("a gap".into()));
        let mut results = Results::default();
        results
            .compare("T", &[failed, rate(System::Scatter, 5.0), rate(System::Scatter, 7.0), rate(System::Etcd, 1.5)]);
        assert!(results.text.ends_with("| rate | 1.50 | 6 (5–7) | 4.00 |\n\nA trial of etcd failed: a gap\n"));
        assert_eq!(results.failures, 1);
    }
}
