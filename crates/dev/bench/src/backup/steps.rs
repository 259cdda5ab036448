//! Runs the backup tools, and tabulates their speed and the CPU time and memory of every process.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use scatter_figure::with_commas;
use scatter_testbed::process::Process;

use crate::cluster::Cluster;
use crate::error::BoxError;
use crate::interrupt;
use crate::measure::Window;
use crate::process;
use crate::table::Table;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
/// Time between SIGTERM and SIGKILL.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `command` with its log in `dir`, and terminates it after `limit`. Returns the period in which it ran.
///
/// `sample` is called regularly with the process ID.
pub(super) fn execute(
    name: &str,
    command: Command,
    dir: &Path,
    limit: Duration,
    mut sample: impl FnMut(u32),
) -> Result<Window, BoxError> {
    let (log, from) = (tempfile::NamedTempFile::new_in(dir)?, Instant::now());
    let mut tool = Process::spawn(name, command, log.path(), None)?;
    while from.elapsed() < limit {
        sample(tool.pid());
        match tool.exit_status() {
            None => interrupt::sleep(SAMPLE_INTERVAL)?,
            Some(status) if status.success() => break,
            Some(status) => return Err(format!("{name} failed ({status}):\n{}", tool.log_tail()).into()),
        }
    }
    let until = Instant::now();
    tool.end(SHUTDOWN_TIMEOUT);
    Ok(Window { from, until })
}

/// The highest readings of one process.
#[derive(Clone, Copy, Default)]
struct Usage {
    cpu: Duration,
    mib: u64,
}

impl Usage {
    /// Adds a reading. A process that has exited keeps its earlier readings.
    fn sampled(self, pid: u32) -> Self {
        Self {
            cpu: process::cpu_time(pid).unwrap_or(self.cpu),
            mib: process::memory(pid).map_or(0, |memory| memory.anonymous >> 20).max(self.mib),
        }
    }
}

/// The results of the commands that have run.
pub(super) struct Steps {
    dir: PathBuf,
    speed: Table,
    memory: Table,
}

impl Steps {
    pub(super) fn new(dir: &Path) -> Self {
        let speed = ["command", "keys", "s", "keys/s", "backup, MiB", "tool CPU, s", "gateway CPU, s", "node CPU, s"];
        let memory = ["command", "keys", "tool, MiB", "gateway, MiB", "nodes, MiB"];
        Self { dir: dir.to_owned(), speed: Table::new(&speed), memory: Table::new(&memory) }
    }

    /// Measures a command that writes or reads a backup of `keys` keys in the directory `backups`.
    pub(super) fn run(
        &mut self,
        name: &str,
        command: Command,
        cluster: Option<&Cluster>,
        keys: u64,
        backups: &Path,
    ) -> Result<(), BoxError> {
        let (pids, node_count) = cluster.map(|cluster| (cluster.pids(true), cluster.nodes.len())).unwrap_or_default();
        let before: Vec<_> = pids.iter().map(|&pid| Usage::default().sampled(pid)).collect();
        let (mut after, mut tool) = (before.clone(), Usage::default());
        let ran = execute(name, command, &self.dir, Duration::MAX, |pid| {
            tool = tool.sampled(pid);
            after.iter_mut().zip(&pids).for_each(|(usage, &pid)| *usage = usage.sampled(pid));
        })?;
        let servers = |cell: fn((&Usage, &Usage)) -> String| {
            let cells: Vec<_> = before.iter().zip(&after).map(cell).collect();
            let (nodes, gateway) = cells.split_at(node_count);
            [gateway, nodes].map(|cells| if cells.is_empty() { "–".to_owned() } else { cells.join(", ") })
        };
        let (name, count) = (format!("`{name}`"), with_commas(keys as f64));
        let seconds = (ran.until - ran.from).as_secs_f64();
        let (rate, size) = (with_commas(keys as f64 / seconds), process::disk_bytes(backups)? >> 20);
        let cpu = format!("{:.1}", tool.cpu.as_secs_f64());
        let [gateway, nodes] = servers(|(before, after)| format!("{:.1}", (after.cpu - before.cpu).as_secs_f64()));
        eprintln!("{name}: {count} keys in {seconds:.2} s, {rate} keys/s, {size} MiB");
        eprintln!("  CPU seconds: tool {cpu}; gateway {gateway}; nodes {nodes}");
        let (seconds, size) = (format!("{seconds:.2}"), size.to_string());
        self.speed.row([name.clone(), count.clone(), seconds, rate, size, cpu, gateway, nodes]);
        let [gateway, nodes] = servers(|(before, after)| format!("{} (+{})", after.mib, after.mib - before.mib));
        eprintln!("  peak MiB: tool {}; gateway {gateway}; nodes {nodes}", tool.mib);
        self.memory.row([name, count, tool.mib.to_string(), gateway, nodes]);
        Ok(())
    }

    pub(super) fn markdown(self) -> String {
        let (speed, memory) = (self.speed.text(), self.memory.text());
        format!("\n### Speed of backup and restore\n\n{speed}\n### Peak memory and its growth\n\n{memory}")
    }
}
