//! Kills nodes at the end of their lifetimes, and starts replacements with empty disks.
//!
//! All processes are started from the main thread, because the kernel kills a child when the thread that started it
//! exits.

use crate::events::Events;
use crate::lifetime;
use crate::member_reads;
use crate::missing::Missing;
use crate::options::{Options, Replace};
use crate::ring::Ring;
use crate::timeline::{Mark, Timeline};
use scatter_e2e::cluster::{Cluster, Member};
use scatter_e2e::http::Request;
use scatter_e2e::operator::Operator;
use scatter_sim::random::Random;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Delay before a postponed kill is tried again.
const SPARED: Duration = Duration::from_millis(500);
/// Timeout of a status or readiness request.
const WORD: Duration = Duration::from_millis(300);
/// Timeout of a `/v1/ring` request.
const RING: Duration = Duration::from_secs(5);
/// Number of dead nodes whose logs are kept and whose ports stay reserved.
const MOST_DEAD: usize = 200;
/// Number of log bytes reported for a process that exited unexpectedly.
const LAST_BYTES: usize = 3_000;

/// The running cluster and its schedule of kills and starts.
pub(crate) struct Fleet<'a> {
    pub cluster: Cluster,
    options: &'a Options,
    events: &'a Events,
    /// State of each node, in the order of `cluster.nodes`.
    lives: Vec<Life>,
    /// Scheduled start times of replacement nodes.
    arrivals: Vec<Instant>,
    dead: VecDeque<Member>,
    random: Random,
    pub counts: Counts,
}

/// Identity and lifetime of one node.
#[derive(Clone, Debug)]
struct Life {
    /// Node ID, once the node has reported it.
    id: Option<String>,
    /// True once `/readyz` has succeeded.
    ready: bool,
    began: Instant,
    ends: Option<Instant>,
    /// Time at which `--mercy` first postponed the kill.
    spared: Option<Instant>,
}

/// Statistics of node kills and starts.
#[derive(Clone, Default, Debug)]
pub(crate) struct Counts {
    pub kills: u64,
    /// Killed nodes that led a group.
    pub leaders: u64,
    /// Killed nodes that were not ready yet.
    pub unready_kills: u64,
    /// Replacement nodes started.
    pub arrivals: u64,
    /// Kills that `--mercy` postponed.
    pub postponed: u64,
    /// Total delay of the postponed kills.
    pub waited: Duration,
    /// Lifetimes of the killed nodes in seconds, unsorted.
    pub lived: Vec<f64>,
    /// Reports of unexpected process exits, each with the end of the log.
    pub ended: Vec<String>,
    /// Dead voters and their replacement times.
    pub missing: Missing,
    /// Number of ring polls.
    pub looks: u64,
    /// Number of ring polls that showed a group without a live majority.
    pub broken_looks: u64,
}

impl<'a> Fleet<'a> {
    /// Starts the nodes, the gateway and the admin server, and waits until all are ready.
    ///
    /// # Panics
    /// If a process is not ready in time.
    pub(crate) fn start(options: &'a Options, events: &'a Events, random: Random) -> Self {
        let settings = settings(options);
        let settings: Vec<(&str, &str)> = settings.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        let mut cluster = Cluster::prepare(options.group_size, &settings);
        // Keep data and logs until the run is known to have passed.
        cluster.keep_folder(true);
        for _ in options.group_size..options.nodes {
            cluster.push_node(&settings);
        }
        if options.member_reads {
            for (number, node) in (0..).zip(&mut cluster.nodes) {
                member_reads::assign_zone(node, number, options);
            }
        }
        cluster.start_nodes();
        cluster.wait_ready();
        let gateway = cluster.prepare_gateway();
        if options.member_reads {
            gateway.set("client.zone", &member_reads::zone(0));
        }
        gateway.start();
        gateway.wait_ready();
        // Use a short timeout for admin operations, because their target nodes may soon be dead.
        cluster.start_admin_with(&[("admin.order_ms", "10000"), ("admin.survey_ms", "1000")]);
        let began = Instant::now();
        let life = |id: String| Life { id: Some(id), ready: true, began, ends: None, spared: None };
        let lives: Vec<Life> = cluster.nodes.iter().map(|node| life(node.id())).collect();
        lives.iter().filter_map(|life| life.id.as_ref()).for_each(|id| events.is_born(id));
        for (node, life) in cluster.nodes.iter().zip(&lives) {
            events.tell(&format!("{} is node {}", node.name, life.id.as_deref().unwrap_or_default()));
        }
        let (arrivals, dead, counts) = (Vec::new(), VecDeque::new(), Counts::default());
        Self { cluster, options, events, lives, arrivals, dead, random, counts }
    }

    /// Returns the gateway's HTTP address.
    pub(crate) fn gateway(&self) -> SocketAddr {
        self.cluster.gateway.as_ref().expect("started by Fleet::start").http
    }

    /// Returns a client of the admin server.
    pub(crate) fn operator(&self) -> Operator {
        Operator { admin: self.cluster.admin.as_ref().expect("started by Fleet::start").http }
    }

    /// Fetches the ring from the admin server. Returns `None` on failure.
    pub(crate) fn ring(&self) -> Option<Ring> {
        self.operator().try_ring(RING).map(|document| Ring::parse(&document))
    }

    /// Fetches the ring, and records replaced voters and groups without a live majority. Call this once a second.
    pub(crate) fn look(&mut self) -> Option<Ring> {
        let ring = self.ring()?;
        self.counts.missing.look(&ring);
        let broken = ring.without_majority(&self.events.alive());
        self.counts.looks += 1;
        self.counts.broken_looks += u64::from(!broken.is_empty());
        if !broken.is_empty() {
            self.events.tell(&format!("groups without a live majority: {}", broken.join(", ")));
        }
        Some(ring)
    }

    /// Draws a lifetime for each node, starting now.
    pub(crate) fn let_die(&mut self) {
        let now = Instant::now();
        for life in &mut self.lives {
            life.began = now;
            life.ends = Some(now + lifetime::draw(self.options.median_lifetime, &mut self.random));
        }
    }

    /// Cancels the scheduled kills, and makes all pending node starts due immediately.
    pub(crate) fn let_live(&mut self) {
        self.lives.iter_mut().for_each(|life| life.ends = None);
        self.arrivals.iter_mut().for_each(|arrival| *arrival = Instant::now());
    }

    /// Returns the number of running nodes.
    pub(crate) fn len(&self) -> usize {
        self.lives.len()
    }

    /// Returns true if all nodes have started and are ready.
    pub(crate) fn is_complete(&self) -> bool {
        self.arrivals.is_empty() && self.lives.iter().all(|life| life.ready)
    }

    /// Polls the processes, and performs the starts and kills that are due.
    pub(crate) fn tick(&mut self, timeline: &Timeline) {
        self.notice_ends();
        self.learn();
        self.start_due(timeline);
        self.kill_due(timeline);
    }

    /// Records unexpected process exits, which fail the run. Nodes are replaced, and other servers are restarted.
    pub(crate) fn notice_ends(&mut self) {
        for index in (0..self.lives.len()).rev() {
            let Some(last_words) = last_words(&mut self.cluster.nodes[index]) else { continue };
            self.note_end(last_words);
            self.bury(index);
        }
        let mut ended = Vec::new();
        for member in self.cluster.gateway.iter_mut().chain(&mut self.cluster.admin) {
            if let Some(last_words) = last_words(member) {
                ended.push(last_words);
                member.restart();
            }
        }
        ended.into_iter().for_each(|last_words| self.note_end(last_words));
    }

    fn note_end(&mut self, last_words: String) {
        self.events.show(last_words.lines().next().unwrap_or_default());
        self.counts.ended.push(last_words);
    }

    /// Polls new nodes for their IDs and readiness.
    fn learn(&mut self) {
        for (node, life) in self.cluster.nodes.iter().zip(&mut self.lives).filter(|(_, life)| !life.ready) {
            let ask = |path| Request { limit: WORD, ..Request::new("GET", path) }.ask(node.http).ok();
            if life.id.is_none() {
                let status = ask("/v1/status").map(|reply| reply.json()).unwrap_or_default();
                if let Some(id) = status["node"]["id"].as_str() {
                    life.id = Some(id.to_owned());
                    self.events.is_born(id);
                    self.events.tell(&format!("{} is node {id}", node.name));
                }
            }
            if life.id.is_some() && ask("/readyz").is_some_and(|reply| reply.status == 200) {
                life.ready = true;
                let seconds = life.began.elapsed().as_secs_f64();
                self.events.tell(&format!("{} is ready after {seconds:.1} s", node.name));
            }
        }
    }

    fn start_due(&mut self, timeline: &Timeline) {
        let now = Instant::now();
        while let Some(due) = self.arrivals.iter().position(|at| *at <= now) {
            self.arrivals.swap_remove(due);
            let settings = settings(self.options);
            let settings: Vec<(&str, &str)> =
                settings.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
            let index = self.cluster.push_node(&settings);
            let node = &mut self.cluster.nodes[index];
            if self.options.member_reads {
                member_reads::assign_zone(node, self.counts.arrivals, self.options);
            }
            node.start();
            self.events.tell(&format!("{} starts", node.name));
            let ends = now + lifetime::draw(self.options.median_lifetime, &mut self.random);
            self.lives.push(Life { id: None, ready: false, began: now, ends: Some(ends), spared: None });
            self.counts.arrivals += 1;
            timeline.mark(Mark::Start);
        }
    }

    /// Kills at most one node, because each kill changes whether the next kill is safe.
    fn kill_due(&mut self, timeline: &Timeline) {
        let now = Instant::now();
        let Some(index) = self.lives.iter().position(|life| life.ends.is_some_and(|ends| ends <= now)) else { return };
        let ring = self.ring();
        // The last node must survive too, as the seed for the next node.
        let spared = self.options.mercy && (self.lives.len() < 2 || !self.can_be_spared(index, ring.as_ref()));
        let life = &mut self.lives[index];
        if spared {
            life.ends = Some(now + SPARED);
            if life.spared.is_none() {
                life.spared = Some(now);
                self.counts.postponed += 1;
                self.events.tell(&format!("killing {} is postponed", self.cluster.nodes[index].name));
            }
            return;
        }
        self.counts.waited += life.spared.map_or(Duration::ZERO, |since| since.elapsed());
        self.counts.kills += 1;
        self.counts.unready_kills += u64::from(!life.ready);
        let lived = life.began.elapsed().as_secs_f64();
        self.counts.lived.push(lived);
        let led = match (&life.id, &ring) {
            (Some(id), Some(ring)) => ring.groups.iter().filter(|group| group.leader.as_ref() == Some(id)).count(),
            _ => 0,
        };
        self.counts.leaders += u64::from(led > 0);
        self.events
            .tell(&format!("{}, leader of {led} groups, is killed after {lived:.1} s", self.cluster.nodes[index].name));
        timeline.mark(Mark::Kill);
        self.bury(index);
    }

    fn can_be_spared(&self, index: usize, ring: Option<&Ring>) -> bool {
        // A node that has not reported its ID is not a member of any group.
        let Some(id) = &self.lives[index].id else { return true };
        ring.is_some_and(|ring| ring.can_spare(id, &self.events.alive()))
    }

    /// Kills a node if it is still running, deletes its data, and schedules a replacement.
    fn bury(&mut self, index: usize) {
        let life = self.lives.remove(index);
        let dead = self.cluster.remove_node(index);
        if let Some(id) = &life.id {
            self.events.has_died(id);
            self.counts.missing.has_died(id);
        }
        self.arrivals.push(Instant::now() + lifetime::wait(self.options.absence, &mut self.random));
        self.dead.push_back(dead);
        if self.dead.len() > MOST_DEAD
            && let Some(oldest) = self.dead.pop_front()
        {
            // A leftover log is harmless.
            let _ = std::fs::remove_file(self.cluster.folder().join(format!("{}.log", oldest.name)));
        }
    }
}

/// Returns the exit status and the end of the log, or `None` if the process is still running.
fn last_words(member: &mut Member) -> Option<String> {
    let status = member.process().ended()?;
    let said = member.said();
    let last = String::from_utf8_lossy(&said.as_bytes()[said.len().saturating_sub(LAST_BYTES)..]).into_owned();
    Some(format!("{} exited unexpectedly: {status}; its log ends with:\n{last}", member.name))
}

/// Returns the node settings other than addresses.
fn settings(options: &Options) -> Vec<(String, String)> {
    let size = options.group_size;
    let sizes = [("target", size), ("min", size.min(3)), ("max", size.max(7))];
    let mut settings: Vec<(String, String)> =
        sizes.iter().map(|(what, size)| (format!("policy.{what}_size"), size.to_string())).collect();
    settings.extend(options.node_set.iter().cloned());
    if options.replace == Replace::ByPolicy {
        settings.push(("policy.replace_dead_after_ms".into(), options.replace_dead_after.as_millis().to_string()));
    }
    settings
}
