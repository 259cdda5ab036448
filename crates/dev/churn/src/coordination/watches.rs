//! Runs the watchers, and the writers of the watched keys.

use super::list;
use super::mirror::{Mirror, Put};
use super::results::WatchResults;
use crate::options::Options;
use crate::scatterctl::{Output, Scatterctl, UNAVAILABLE};
use crate::txn::{lock, retry};
use scatter_protocol::ring::Key;
use scatter_protocol::scan::Scan;
use scatter_sim::random::Random;
use scatter_testbed::http::{Connection, Request};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The watchers alternate between the whole ring, or its first segment, and one partition.
const WATCHER_PREFIXES: [&str; 2] = ["watched", "watched/"];
/// The keys that a watcher of a segment checks.
const SPREAD_PREFIX: &str = "watched-";
/// Each prefix has one writer. Keys without a slash are spread over the ring, or over the watched segment.
pub(super) const WRITER_PREFIXES: [&str; 3] = ["watched-a", "watched-b", "watched/"];
const KEYS_PER_WRITER: usize = 12;
const DELETE_PERMILLE: u32 = 250;
/// The lowest mean pause between the requests of a writer.
const MIN_PACE: Duration = Duration::from_millis(30);
/// The range of a watcher process's lifetime.
const LIFETIME_MS: (u64, u64) = (500, 30_000);
const MAX_ABSENCE_MS: u64 = 1_000;

pub(super) struct Watches {
    gateway: SocketAddr,
    dir: PathBuf,
    mirrors: Vec<Mutex<Mirror>>,
    /// The part of the ring that has the keys without a slash.
    segment: Scan,
}

impl Watches {
    pub(super) fn new(gateway: SocketAddr, dir: &Path, options: &Options) -> Self {
        let mirror = |prefix: &'static str| match options.watch_segments {
            Some(count) if !prefix.contains('/') => Mirror::of_segment(SPREAD_PREFIX, format!("0/{count}")),
            _ => Mirror::new(prefix),
        };
        let mirrors = WATCHER_PREFIXES.into_iter().cycle().take(options.watchers).map(mirror).map(Mutex::new).collect();
        let segment = Scan::segment(0, options.watch_segments.unwrap_or(1)).expect("at least one segment");
        Self { gateway, dir: dir.to_owned(), mirrors, segment }
    }

    /// Returns the keys of the writer of `prefix`.
    fn keys(&self, prefix: &str) -> Vec<String> {
        let is_in_segment = |key: &String| Key::new(key.clone()).is_ok_and(|key| self.segment.contains(&key));
        let names = (0_u64..).map(|number| format!("{prefix}{number}"));
        names.filter(|key| prefix.contains('/') || is_in_segment(key)).take(KEYS_PER_WRITER).collect()
    }

    pub(super) fn run_writer(&self, prefix: &str, pace: Duration, mut random: Random, is_over: impl Fn() -> bool) {
        let (mut connection, keys) = (Connection::new(self.gateway), self.keys(prefix));
        while !is_over() {
            let key = &keys[random.index(keys.len())];
            let is_delete = random.permille(DELETE_PERMILLE);
            let (method, value) =
                if is_delete { ("DELETE", String::new()) } else { ("PUT", random.next().to_string()) };
            let sent = Instant::now();
            let reply = connection.call(Request::new(method, &format!("/v1/kv/{key}")).with_body(value.as_bytes()));
            if let Ok((status @ (200 | 201), Some(version))) = reply.map(|reply| (reply.status, reply.version())) {
                let put = Put { value, created: status == 201 };
                self.mirrors.iter().for_each(|mirror| lock(mirror).acknowledge(key, version, &put, sent));
            }
            std::thread::sleep(Duration::from_millis(random.below(2 * pace.max(MIN_PACE).as_millis() as u64)));
        }
    }

    /// Feeds a mirror from one process after another. Each is killed, and the next resumes from its last cursor.
    pub(super) fn run_watcher(&self, number: usize, mut random: Random, is_over: impl Fn() -> bool) {
        let mirror = &self.mirrors[number];
        while !is_over() {
            let end = Instant::now() + Duration::from_millis(random.spread(LIFETIME_MS.0, LIFETIME_MS.1));
            let mut process = self.start_watcher(&mut lock(mirror));
            while !is_over() && Instant::now() < end {
                match process.read() {
                    Output::Line(line) => {
                        lock(mirror).apply(&serde_json::from_str(&line).unwrap_or_default(), Instant::now())
                    }
                    Output::Pending => {}
                    Output::Exited(Some(UNAVAILABLE)) => break,
                    Output::Exited(code) => return lock(mirror).violation(&format!("scatterctl exited with {code:?}")),
                }
            }
            drop(process);
            std::thread::sleep(Duration::from_millis(random.below(MAX_ABSENCE_MS)));
        }
    }

    fn start_watcher(&self, mirror: &mut Mirror) -> Scatterctl {
        mirror.results.resumptions += u64::from(mirror.cursor.is_some());
        let start = mirror.cursor.as_ref().map_or_else(|| "--from=state".into(), |cursor| format!("--cursor={cursor}"));
        let (flag, range) = mirror.segment.as_deref().map_or(("--prefix", mirror.prefix), |it| ("--segment", it));
        Scatterctl::start(self.gateway, &self.dir, &["watch", flag, range, &start, "-o", "json"])
    }

    pub(super) fn violations(&self) -> Vec<String> {
        self.mirrors.iter().flat_map(|mirror| lock(mirror).results.violations.details.clone()).collect()
    }

    /// Resumes each watcher until its mirror equals a scan. The scan is repeated, because a write of unknown outcome
    /// can still take effect.
    pub(super) fn finish(&self, deadline: Instant) -> Vec<WatchResults> {
        let scan = format!("/v1/kv?prefix={}", WATCHER_PREFIXES[0]);
        let finish = |(number, mirror): (usize, &Mutex<Mirror>)| {
            let stop = AtomicBool::new(false);
            std::thread::scope(|scope| {
                scope.spawn(|| self.run_watcher(number, Random::new(0), || stop.load(Ordering::Relaxed)));
                let compare = || list(self.gateway, &scan, "keys").and_then(|rows| lock(mirror).compare(&rows));
                if let Err(difference) = retry(deadline, compare) {
                    lock(mirror).violation(&difference);
                }
                stop.store(true, Ordering::Relaxed);
            });
            lock(mirror).results.clone()
        };
        self.mirrors.iter().enumerate().map(finish).collect()
    }
}
