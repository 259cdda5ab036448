//! Transactions, and the plain reads and writes that compete with them.
//!
//! The clients in this module have their own keys, which lie between the keys of the [workload](crate::workload). They
//! drive the shipped `Coordinator`, and each simulated node runs the shipped `Services`. An oracle executes every write
//! on a reference map at its commit point, and checks all replies and stored values against it.

mod calls;
mod clients;
mod coordination;
mod cuts;
mod deadlines;
mod delayed_calls;
mod generator;
mod oracle;
mod phases;
mod ranges;
mod reads;
mod service;
mod sessions;
mod spans;
mod specification;
mod watches;

pub use calls::{Request, Response};
pub use coordination::CoordinationCounts;
pub use cuts::CutCounts;
pub(crate) use service::POLLING_CLIENT;
pub use service::{TxnService, TxnWork};

use crate::history::Time;
use crate::invariants::CheckResult;
use crate::plan::Plan;
use crate::random::Random;
use crate::workload::key_of;
use crate::world::World;
use scatter_core::ring::{Key, Position};
use std::collections::BTreeMap;

/// The salt of this module's random stream.
const SALT: u64 = 0x7a5a_c710;

/// A timer of a client or of a call.
#[derive(Debug)]
pub enum TxnEvent {
    /// The client with this index starts its next operation.
    Client(usize),
    /// The attempt with this number is due to be sent, or has timed out.
    Call(u64),
    /// A delayed copy of a request reaches the leader that serves this position.
    LateCopy(Position, Box<Request>),
    /// A new client takes a cut or raises the version floor.
    CutClient,
    /// The watch and session clients act.
    Coordination,
}

/// The transaction clients of a run, with their calls and their oracle.
#[derive(Debug)]
pub struct Transactions {
    random: Random,
    /// The keys, in ring order.
    keys: Vec<Key>,
    clients: Vec<clients::Client>,
    /// The unfinished calls of clients and resolvers, by the number of their current attempt.
    calls: BTreeMap<u64, calls::OpenCall>,
    /// The calls that a scenario holds back.
    held: Vec<calls::OpenCall>,
    /// True while a scenario keeps committed transactions from being resolved.
    withholds_decisions: bool,
    last_attempt: u64,
    /// The timeout of clients that compete without think time.
    rival_timeout: Time,
    oracle: oracle::Oracle,
    pub(crate) cuts: cuts::Cuts,
    watches: watches::Watches,
    sessions: sessions::Sessions,
    ranges: ranges::Ranges,
    pub(crate) counts: CoordinationCounts,
    /// The number of operations that clients have started.
    pub started: usize,
    /// The number of operations that have received a result.
    pub answered: usize,
}

impl Transactions {
    /// Creates the state for a plan, without any clients.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        let beside = |index| Key::new([key_of(index).bytes(), &b".t"[..]].concat()).ok();
        let key = |index| if plan.has_spans() { Some(spans::adjacent_key(index)) } else { beside(index) };
        let mut keys: Vec<Key> = (0..plan.keys).filter_map(key).collect();
        keys.sort_by(Key::ring_cmp);
        Self {
            random: Random::new(plan.seed ^ SALT),
            keys,
            clients: Vec::new(),
            calls: BTreeMap::new(),
            held: Vec::new(),
            withholds_decisions: false,
            last_attempt: 0,
            rival_timeout: clients::RIVAL_TIMEOUT,
            oracle: oracle::Oracle::default(),
            cuts: cuts::Cuts::default(),
            watches: watches::Watches::default(),
            sessions: sessions::Sessions::default(),
            ranges: ranges::Ranges::default(),
            counts: CoordinationCounts::default(),
            started: 0,
            answered: 0,
        }
    }

    /// Returns the statistics of the clients and of the oracle.
    pub(crate) fn counts(&self) -> CoordinationCounts {
        let mut counts = self.counts.clone();
        counts += &self.oracle.counts;
        counts
    }
}

impl World {
    pub(crate) fn on_txn_event(&mut self, event: TxnEvent) -> CheckResult {
        match event {
            TxnEvent::Client(client) => {
                self.start_operation(client);
                Ok(())
            }
            TxnEvent::CutClient => {
                self.start_cut_clients();
                Ok(())
            }
            TxnEvent::Coordination => self.tick_coordination(),
            TxnEvent::Call(attempt) => self.on_call_timer(attempt),
            TxnEvent::LateCopy(position, request) => {
                self.send_late_copy(position, *request);
                Ok(())
            }
        }
    }
}
