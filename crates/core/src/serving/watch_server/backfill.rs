//! Decides when a replica asks which voter for the changes below its floors.
//!
//! A *round* covers the segments of a feed that were new when it began. It reads each other voter's history in turn,
//! from the newest changes to the oldest, with one request in flight.

use crate::group::{Member, StateMachine};
use crate::store::Store;
use crate::time::Instant;
use crate::types::{GroupId, Version};
use crate::watch::{FETCH_TIMEOUT, Fill, HistoryPage, HistoryRequest};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A round ends after this long without a page.
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval at which timeouts are checked and failed requests are repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The number of failures after which a voter is skipped, provided that another one has sent all its pages.
const MAX_FAILURES: u32 = 3;

/// An instruction to the I/O layer: send a request to another node, and pass its reply to
/// [`super::WatchServer::on_fetched`].
#[derive(Clone, Debug)]
pub struct Fetch {
    /// The token under which the reply must be reported.
    pub token: u64,
    /// The receiver.
    pub voter: Member,
    /// The request.
    pub request: HistoryRequest,
}

#[derive(Debug)]
struct Source {
    voter: Member,
    /// The revision at which the next page begins.
    through: Version,
    failures: u32,
}

#[derive(Debug)]
struct Round {
    /// The voters that have further pages. The first one is being asked.
    sources: VecDeque<Source>,
    /// The token and the deadline of the request in flight.
    in_flight: Option<(u64, Instant)>,
    has_read_a_voter: bool,
    /// True if the replica lost its feed in a restart or to a snapshot.
    restores: bool,
    deadline: Instant,
}

/// The running rounds of one node.
#[derive(Default, Debug)]
pub(super) struct Backfills {
    rounds: BTreeMap<GroupId, Round>,
    /// For each group whose round has begun or ended since the I/O layer last asked, whether it is restoring now.
    pub(super) restoring_changes: BTreeMap<GroupId, bool>,
    last_token: u64,
    pub(super) next_retry: Option<Instant>,
    pub(super) fetches: Vec<Fetch>,
}

impl Backfills {
    pub(super) fn groups(&self) -> Vec<GroupId> {
        self.rounds.keys().copied().collect()
    }

    pub(super) fn restoring(&self) -> impl Iterator<Item = GroupId> {
        self.rounds.iter().filter(|(_, round)| round.restores).map(|(group, _)| *group)
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        if self.rounds.remove(&group).is_some() {
            self.restoring_changes.insert(group, false);
        }
    }

    /// Starts a round if the feed has new segments. A round starts again if the replica serves other positions.
    pub(super) fn start<S: Store>(&mut self, machine: &mut StateMachine<S>, now: Instant) {
        let state = machine.state();
        let (group, served) = (state.group, Some((state.range_changed_at, state.sealed().is_some())));
        let has_moved = std::mem::replace(&mut machine.feed.served, served) != served;
        if has_moved || machine.feed.has_new_segments && !self.rounds.contains_key(&group) {
            let source = |voter: &Member| Source { voter: voter.clone(), through: Version(u64::MAX), failures: 0 };
            let (sources, deadline) = (other_voters(machine).map(source).collect(), now.after(ROUND_TIMEOUT));
            let restores = machine.feed.begin_round(has_moved, now);
            self.restoring_changes.insert(group, restores);
            self.rounds.insert(group, Round { sources, in_flight: None, has_read_a_voter: false, restores, deadline });
            self.advance(machine, now);
        }
    }

    pub(super) fn on_fetched<S: Store>(
        &mut self,
        machine: &mut StateMachine<S>,
        token: u64,
        page: Option<HistoryPage>,
        now: Instant,
    ) {
        let Some(round) = self.rounds.get_mut(&machine.state().group) else { return };
        if round.in_flight.take_if(|(sent, _)| *sent == token).is_none() {
            return;
        }
        let Some(page) = page else { return round.on_failures(1) };
        round.deadline = now.after(ROUND_TIMEOUT);
        match page.rest.filter(|rest| *rest < round.sources[0].through) {
            Some(rest) => round.sources[0].through = rest,
            None => round.has_read_a_voter = round.sources.pop_front().is_some(),
        }
        machine.feed.prepend(page, now);
        self.advance(machine, now);
    }

    /// Sends the next request unless one is in flight, or ends the round.
    pub(super) fn advance<S: Store>(&mut self, machine: &mut StateMachine<S>, now: Instant) {
        let group = machine.state().group;
        let Some(round) = self.rounds.get_mut(&group) else { return };
        if round.in_flight.take_if(|(_, deadline)| *deadline <= now).is_some() {
            round.on_failures(MAX_FAILURES);
        }
        while round.in_flight.is_none() {
            round.sources.retain(|source| !round.has_read_a_voter || source.failures < MAX_FAILURES);
            let Some(source) = round.sources.front().filter(|_| now < round.deadline) else {
                machine.feed.end_round();
                if round.restores {
                    // Unwatched writes must not evict the changes that have just arrived.
                    machine.feed.expire(now);
                }
                return self.remove(group);
            };
            let floors = machine.feed.wanted(machine.state(), source.through);
            if floors.is_empty() {
                round.has_read_a_voter = round.sources.pop_front().is_some();
            } else {
                self.last_token += 1;
                round.in_flight = Some((self.last_token, now.after(FETCH_TIMEOUT)));
                let request = HistoryRequest { group, floors };
                self.fetches.push(Fetch { token: self.last_token, voter: source.voter.clone(), request });
            }
        }
        self.next_retry.get_or_insert(now.after(RETRY_INTERVAL));
    }
}

impl Round {
    fn on_failures(&mut self, count: u32) {
        self.sources[0].failures += count;
        self.sources.rotate_left(1);
    }
}

/// Returns the state of a segment that is subscribed now.
pub(super) fn initial_fill<S: Store>(machine: &StateMachine<S>) -> Fill {
    if other_voters(machine).next().is_some() { Fill::New } else { Fill::Done }
}

fn other_voters<S: Store>(machine: &StateMachine<S>) -> impl Iterator<Item = &Member> {
    machine.state().configuration.voters().filter(|voter| voter.node != machine.name().node)
}
