//! Records the provenance of a measurement: command, commit, date and hardware.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

const APPENDS: usize = 400;
const APPEND_BYTES: usize = 512;

/// The conditions under which a benchmark ran.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Provenance {
    /// The command line.
    pub command: String,
    /// Date and time, in UTC.
    pub date: String,
    /// The commit, with the suffix `-dirty` if the work tree had changes.
    pub commit: String,
    /// CPU model, core count, memory and kernel version.
    pub machine: String,
    /// File system of the data directory.
    pub file_system: String,
    /// Median and p99 latency of an append with fsync, in milliseconds.
    pub synced_append_ms: (f64, f64),
    /// etcd's version, if it is measured.
    pub etcd: Option<String>,
    /// The host's one-minute load average before the start.
    pub load_average: String,
    /// Description of the load.
    pub load: String,
}

impl Provenance {
    /// Inspects the host and the data directory `dir`. Values that cannot be determined are "unknown".
    pub fn gather(command: String, load: String, etcd: Option<&Path>, dir: &Path) -> io::Result<Self> {
        Ok(Self {
            command,
            date: output_of("date", &["-u", "+%Y-%m-%d %H:%M UTC"]),
            commit: output_of("git", &["describe", "--always", "--dirty"]),
            machine: machine(),
            // Use `df` to get the file system type, because the magic number from `statfs` does not distinguish ext4
            // from ext2.
            file_system: last_line(output_of("df", &["--output=fstype", &dir.to_string_lossy()])),
            synced_append_ms: synced_append(dir)?,
            etcd: etcd.map(|etcd| {
                output_of(&etcd.to_string_lossy(), &["--version"]).lines().next().unwrap_or_default().to_owned()
            }),
            load_average: load_average(),
            load,
        })
    }

    /// Renders the conditions as a Markdown list.
    pub fn markdown(&self) -> String {
        let (median, tail) = self.synced_append_ms;
        let peer = self.etcd.iter().map(|etcd| format!("- Peer: {etcd}.\n"));
        format!(
            "- Command: `{}`\n- Date: {}, commit {}.\n- Host: {}, {}.\n  \
             fsync {median:.2} ms (p99 {tail:.2} ms), initial load average {}.\n{}- Load: {}\n",
            self.command,
            self.date,
            self.commit,
            self.machine,
            self.file_system,
            self.load_average,
            peer.collect::<String>(),
            self.load
        )
    }
}

/// Returns the one-minute load average.
pub fn load_average() -> String {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_ascii_whitespace().next().unwrap_or("unknown").to_owned()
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
    fn provenance_is_gathered_and_rendered() {
        let dir = tempfile::tempdir().unwrap();
        let facts =
            Provenance::gather("the command".into(), "the load".into(), Some(Path::new("/nonexistent")), dir.path())
                .unwrap();
        assert_eq!(facts.etcd.as_deref(), Some("unknown"));
        let text = facts.markdown();
        assert!(text.contains("`the command`") && text.contains("the load"), "{text}");
    }
}
