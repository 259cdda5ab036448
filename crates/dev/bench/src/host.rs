//! Records the provenance of a measurement: command, commit, date and hardware.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use scatter_figure::publication;
use serde::{Deserialize, Serialize};

use crate::cluster::Programs;
use crate::error::BoxError;
use crate::options::TableOptions;

/// The time over which the host's idle share is measured. The load average would still reflect the previous command.
const IDLE_WINDOW: Duration = Duration::from_secs(1);
const APPENDS: usize = 400;
const APPEND_BYTES: usize = 512;

/// The conditions under which a benchmark ran.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Provenance {
    /// The command line.
    pub command: String,
    /// Date and time, in UTC.
    pub date: String,
    /// The commit that the measured node reports.
    pub commit: String,
    /// The kind of build that is measured.
    #[serde(default)]
    pub build: String,
    /// CPU model, core count, memory and kernel version.
    pub machine: String,
    /// File system of the data directory.
    pub file_system: String,
    /// Median and p99 latency of an append with fsync, in milliseconds.
    pub synced_append_ms: (f64, f64),
    /// etcd's version, if it is measured.
    pub etcd: Option<String>,
    /// The percentage of the host's CPU time that was idle just before the start.
    pub idle_percent: f64,
    /// Description of the load.
    pub load: String,
}

impl Provenance {
    /// Inspects the host and the data directory `dir`. Values that cannot be determined are "unknown".
    ///
    /// Fails if `tables` asks to publish results that [`publication::check`] refuses.
    pub fn gather(
        tables: &TableOptions,
        programs: &Programs,
        load: String,
        etcd: Option<&Path>,
        dir: &Path,
    ) -> Result<Self, BoxError> {
        let commit = publication::check(tables.document(), &programs.measured())?;
        let before = cpu_ticks()?;
        std::thread::sleep(IDLE_WINDOW);
        let idle_percent = 100.0 * idle_share(before, cpu_ticks()?);
        Ok(Self {
            command: tables.command(),
            date: output_of("date", &["-u", "+%Y-%m-%d %H:%M UTC"]),
            commit,
            build: programs.build().to_owned(),
            machine: machine(),
            // Use `df` to get the file system type, because the magic number from `statfs` does not distinguish ext4
            // from ext2.
            file_system: last_line(output_of("df", &["--output=fstype", &dir.to_string_lossy()])),
            synced_append_ms: synced_append(dir)?,
            etcd: etcd.map(|etcd| {
                output_of(&etcd.to_string_lossy(), &["--version"]).lines().next().unwrap_or_default().to_owned()
            }),
            idle_percent,
            load,
        })
    }

    /// Renders the conditions as a Markdown list.
    pub fn markdown(&self) -> String {
        let (median, tail) = self.synced_append_ms;
        let peer = self.etcd.iter().map(|etcd| format!("- Peer: {etcd}.\n"));
        format!(
            "- Command: `{}`\n- Date: {}, commit {}, {}.\n- Host: {}, {}.\n  \
             fsync {median:.2} ms (p99 {tail:.2} ms), CPUs {:.0} % idle before the run.\n{}- Load: {}\n",
            self.command,
            self.date,
            self.commit,
            self.build,
            self.machine,
            self.file_system,
            self.idle_percent,
            peer.collect::<String>(),
            self.load
        )
    }

    /// Renders the command, date, commit with its build, host, idle share and etcd's version as CSV fields.
    pub fn csv(&self) -> String {
        let (idle, etcd) = (format!("{:.0} %", self.idle_percent), self.etcd.clone().unwrap_or_default());
        let commit = format!("{}, {}", self.commit, self.build);
        let fields = [&self.command, &self.date, &commit, &self.machine, &idle, &etcd];
        fields.map(|field| format!("\"{}\"", field.replace('"', "\"\""))).join(",")
    }
}

/// Returns the host's idle and total clock ticks.
pub(crate) fn cpu_ticks() -> Result<(u64, u64), BoxError> {
    Ok(ticks(&std::fs::read_to_string("/proc/stat")?).ok_or("/proc/stat has no CPU times")?)
}

/// Returns the share of the CPU time that was idle between two results of [`cpu_ticks`].
pub(crate) fn idle_share(from: (u64, u64), to: (u64, u64)) -> f64 {
    to.0.saturating_sub(from.0) as f64 / to.1.saturating_sub(from.1).max(1) as f64
}

/// Returns the idle and the total ticks in `/proc/stat`. I/O wait counts as idle time, but time stolen by the
/// hypervisor does not.
fn ticks(stat: &str) -> Option<(u64, u64)> {
    let fields = stat.lines().next()?.split_whitespace().skip(1).take(8);
    let ticks: Vec<u64> = fields.map(|field| field.parse().ok()).collect::<Option<_>>()?;
    Some((ticks.get(3)? + ticks.get(4)?, ticks.iter().sum()))
}

fn output_of(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    let text = output.ok().filter(|output| output.status.success()).map(|output| output.stdout).unwrap_or_default();
    let text = String::from_utf8_lossy(&text).trim().to_owned();
    if text.is_empty() { "unknown".to_owned() } else { text }
}

fn last_line(text: String) -> String {
    text.lines().next_back().unwrap_or_default().to_owned()
}

fn field(file: &str, name: &str) -> String {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let line = text.lines().find(|line| line.starts_with(name)).and_then(|line| line.split_once(':'));
    line.map_or_else(|| "unknown".to_owned(), |(_, value)| value.trim().to_owned())
}

/// Returns the host's total memory in bytes, or zero if it is unknown.
pub fn memory_bytes() -> u64 {
    field("/proc/meminfo", "MemTotal").trim_end_matches(" kB").parse().unwrap_or(0) << 10
}

fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    format!(
        "{}, {cores} cores, {:.0} GiB, Linux {}",
        field("/proc/cpuinfo", "model name"),
        memory_bytes() as f64 / f64::from(1 << 30),
        output_of("uname", &["-r"])
    )
}

/// Returns the median and p99 latency of a small append with fsync, in milliseconds.
fn synced_append(dir: &Path) -> io::Result<(f64, f64)> {
    let path = dir.join("append");
    let mut file = File::create(&path)?;
    let mut times: Vec<Duration> = Vec::new();
    for _ in 0..APPENDS {
        let begun = Instant::now();
        file.write_all(&[7; APPEND_BYTES])?;
        file.sync_data()?;
        times.push(begun.elapsed());
    }
    std::fs::remove_file(path)?;
    times.sort_unstable();
    let at = |index: usize| times[index].as_secs_f64() * 1e3;
    Ok((at(APPENDS / 2), at(APPENDS * 99 / 100)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_includes_iowait_and_not_steal() {
        assert_eq!(ticks("cpu  10 0 5 70 5 0 0 10 3 0\ncpu0 1"), Some((75, 100)));
        assert_eq!(ticks("cpu 1 2"), None);
    }

    #[test]
    fn provenance_is_gathered_and_rendered() {
        let dir = tempfile::tempdir().unwrap();
        let programs = Programs { etcd: "/nonexistent".into(), scatter: dir.path().into(), bench: "".into() };
        let tables = TableOptions { write: None, made_by: Some("the \"command\"".into()) };
        let facts =
            Provenance::gather(&tables, &programs, "the load".into(), Some(&programs.etcd), dir.path()).unwrap();
        assert!(facts.csv().starts_with(r#""the ""command""","#));
        assert_eq!(facts.etcd.as_deref(), Some("unknown"));
        let text = facts.markdown();
        assert!(text.contains("`the \"command\"`") && text.contains("the load"), "{text}");
        assert!(text.contains("commit unknown, release build.\n"), "{text}");

        std::fs::write(dir.path().join("profile.profdata"), "").unwrap();
        let facts = Provenance::gather(&tables, &programs, String::new(), None, dir.path()).unwrap();
        for text in [facts.markdown(), facts.csv()] {
            assert!(text.contains("unknown, profile-guided release build"), "{text}");
        }
    }
}
