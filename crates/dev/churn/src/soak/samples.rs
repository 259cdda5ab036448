//! Samples the survivors, and keeps the files up to date that show a run while it goes on.

use super::context::{Context, every};
use super::follower;
use super::trend::{self, MIN_SECONDS, Rule, WARM_UP_SECONDS};
use crate::Workloads;
use crate::timeline::Timeline;
use scatter_e2e::cluster::Cluster;
use scatter_testbed::http::Request;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(5);
const SAMPLES_PER_REPORT: u64 = 4;
const SAMPLES_PER_SAVE: u64 = 36;
const MIB: f64 = 1_048_576.0;

const MEMORY_MIB: Rule = Rule::Level { amount: 1.0, percent: 4.0 };
const DISK_MIB: Rule = Rule::Level { amount: 4.0, percent: 8.0 };
const DESCRIPTORS: Rule = Rule::Level { amount: 5.0, percent: 0.0 };
const THREADS: Rule = Rule::Level { amount: 2.0, percent: 0.0 };
const SERIES: Rule = Rule::Level { amount: 3.0, percent: 0.0 };
const P99_MS: Rule = Rule::Level { amount: 5.0, percent: 50.0 };

pub(super) struct Samples {
    out: PathBuf,
    csv: File,
    /// The name, process ID and HTTP address of each survivor.
    survivors: Vec<(&'static str, u32, Option<SocketAddr>)>,
    data: PathBuf,
    chains: PathBuf,
    /// The number of reads that the node's replicas had served at the last sample.
    reads: f64,
    columns: Vec<Column>,
    seconds: f64,
}

struct Column {
    name: String,
    rule: Rule,
    /// Pairs of time and value.
    samples: Vec<(f64, f64)>,
}

/// The result of one sample.
#[derive(Default)]
struct Sample {
    /// The name, rule and value of each column. A failed measurement has no value.
    cells: Vec<(String, Rule, Option<f64>)>,
    /// Named texts that help to explain the values.
    sources: Vec<(&'static str, String)>,
}

impl Samples {
    pub(super) fn create(out: &Path, cluster: &Cluster, follower_pid: u32) -> io::Result<Self> {
        fs::create_dir_all(out.join("metrics"))?;
        let members = cluster.nodes.iter().take(1).chain(&cluster.gateway).chain(&cluster.admin);
        let named = ["node", "gateway", "admin"].into_iter().zip(members);
        let servers = named.map(|(name, member)| (name, member.pid(), Some(member.http)));
        Ok(Self {
            out: out.to_owned(),
            csv: File::create(out.join("samples.csv"))?,
            survivors: servers.chain([("follower", follower_pid, None)]).collect(),
            data: cluster.nodes[0].data.clone(),
            chains: cluster.dir().join(follower::TARGET),
            reads: 0.0,
            columns: Vec::new(),
            seconds: 0.0,
        })
    }

    /// Takes samples until the run ends, and prints new violations of `workloads`.
    pub(super) fn run(&mut self, context: &Context<'_>, workloads: &Workloads<'_>) {
        let timeline = &workloads.shared.timeline;
        let mut shown = BTreeSet::new();
        every(PERIOD, workloads.shared, |number| {
            self.seconds = timeline.seconds();
            let sample = self.measure(timeline);
            let mut written = self.record(&sample);
            if number.is_multiple_of(SAMPLES_PER_SAVE) {
                let path = |name| self.out.join(format!("metrics/{name}-{:05.0}.txt", self.seconds));
                written = written.and(sample.sources.iter().try_for_each(|(name, text)| fs::write(path(name), text)));
            }
            if number.is_multiple_of(SAMPLES_PER_REPORT) {
                let report = format!("The run has not finished.\n\n{}\n{}", context.rows(), self.judge().0);
                written = written.and(fs::write(self.out.join("report.txt"), report));
                for violation in workloads.violations().into_iter().filter(|detail| shown.insert(detail.clone())) {
                    context.events.show(&format!("VIOLATION: {violation}"));
                }
            }
            if let Err(error) = written {
                context.events.show(&format!("a sample was not saved: {error}"));
            }
        });
        self.seconds = timeline.seconds();
    }

    fn measure(&mut self, timeline: &Timeline) -> Sample {
        let mut sample = Sample::default();
        let mut add =
            |owner: &str, name: &str, rule, value| sample.cells.push((format!("{owner}_{name}"), rule, value));
        for &(name, pid, http) in &self.survivors {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok().map(|entries| entries.count() as f64);
            add(name, "memory_mib", MEMORY_MIB, sum(&status, "RssAnon:").map(|kib| kib / 1024.0));
            add(name, "descriptors", DESCRIPTORS, descriptors);
            add(name, "threads", THREADS, sum(&status, "Threads:"));
            let Some(metrics) = http.map(metrics) else { continue };
            let series = metrics.lines().filter(|line| line.starts_with(char::is_alphabetic)).count();
            add(name, "series", SERIES, (series > 0).then_some(series as f64));
            if name == "node" {
                let mut files = String::new();
                add(name, "disk_mib", DISK_MIB, disk_bytes(&self.data, &mut files).map(|bytes| bytes as f64 / MIB));
                add(name, "replicas", Rule::Positive, sum(&metrics, "scatter_replicas "));
                let reads = sum(&metrics, "scatter_replica_reads_total{");
                add(name, "reads", Rule::Positive, reads.map(|all| all - std::mem::replace(&mut self.reads, all)));
                sample.sources.extend([("files", files), ("threads", thread_names(pid))]);
            }
            sample.sources.push((name, metrics));
        }
        // The size depends on the moments at which chains start, so the follower's check limits their age instead.
        add("follower", "disk_mib", Rule::Any, disk_bytes(&self.chains, &mut String::new()).map(|it| it as f64 / MIB));
        add("client", "p99_ms", P99_MS, timeline.recent_p99_us().map(|us| us as f64 / 1e3));
        let load = fs::read_to_string("/proc/loadavg").ok().and_then(|text| text.split(' ').next()?.parse().ok());
        add("host", "load", Rule::Any, load);
        sample
    }

    fn record(&mut self, sample: &Sample) -> io::Result<()> {
        let mut text = String::new();
        if self.columns.is_empty() {
            text.push_str("seconds");
            for (name, rule, _) in &sample.cells {
                self.columns.push(Column { name: name.clone(), rule: *rule, samples: Vec::new() });
                text.push_str(&format!(",{name}"));
            }
            text.push('\n');
        }
        text.push_str(&format!("{:.0}", self.seconds));
        for (column, (_, _, value)) in self.columns.iter_mut().zip(&sample.cells) {
            column.samples.extend(value.map(|value| (self.seconds, value)));
            text.push(',');
            text.extend(value.map(|value| ((value * 10.0).round() / 10.0).to_string()));
        }
        writeln!(self.csv, "{text}")
    }

    /// Returns the table of all quantities, and the reasons why they fail the run.
    pub(super) fn judge(&self) -> (String, Vec<String>) {
        let start = if self.seconds < MIN_SECONDS { 0.0 } else { WARM_UP_SECONDS };
        let title = format!("medians, {start} to {:.0} s", self.seconds);
        let mut table = format!("{title:<28}  1st third  2nd third  3rd third       peak\n");
        let mut failures = Vec::new();
        for Column { name, rule, samples } in &self.columns {
            let trend = trend::judge(samples, self.seconds, *rule);
            let peak = samples.iter().map(|(_, value)| *value).fold(f64::NAN, f64::max);
            let ([first, second, last], Ok(verdict) | Err(verdict)) = (trend.medians, trend.verdict);
            table.push_str(&format!("{name:<28} {first:10.1} {second:10.1} {last:10.1} {peak:10.1}  {verdict}\n"));
            failures.extend(trend.verdict.err().map(|problem| format!("{name} {problem}")));
        }
        (table, failures)
    }
}

/// Returns a server's metrics, or an empty text if the request fails.
pub(super) fn metrics(server: SocketAddr) -> String {
    let reply = Request { timeout: PERIOD, ..Request::new("GET", "/metrics") }.call(server);
    reply.ok().filter(|reply| reply.status == 200).map(|reply| reply.text()).unwrap_or_default()
}

/// Adds up the second words of the lines that start with `prefix`.
pub(super) fn sum(text: &str, prefix: &str) -> Option<f64> {
    let lines = text.lines().filter(|line| line.starts_with(prefix));
    lines.filter_map(|line| line.split_whitespace().nth(1)?.parse::<f64>().ok()).reduce(|sum, value| sum + value)
}

fn thread_names(pid: u32) -> String {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok()).collect()
}

/// Returns the space that `path` and its contents occupy, and appends a line for each of them to `listing`.
fn disk_bytes(path: &Path, listing: &mut String) -> Option<u64> {
    let own = fs::metadata(path).ok()?.blocks() * 512;
    // The node deletes files meanwhile.
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let bytes = own + entries.filter_map(|entry| disk_bytes(&entry.path(), listing)).sum::<u64>();
    listing.push_str(&format!("{bytes} {}\n", path.display()));
    Some(bytes)
}
