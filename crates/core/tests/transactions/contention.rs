//! Many coordinators compete for a few accounts. The clock stands still, so no timeout can hide a deadlock.

use crate::transactions::fixtures::{add, each, file, if_folder, key, put_files};
use crate::transactions::ring::{Ring, txn_outcome};
use bytes::Bytes;
use scatter_core::codec::Decode;
use scatter_core::command::CommandOutcome;
use scatter_core::entry::EntryKind;
use scatter_core::rng::Rng;
use scatter_core::serving::Wake;
use scatter_core::txn::{
    Action, Call, Contents, Coordinator, Delivery, OpResult, Routes, Transaction, TxnCommand, TxnOutcome, TxnRequest,
};
use scatter_core::types::GroupId;
use std::collections::BTreeMap;
use std::time::Duration;

const ACCOUNTS: usize = 10;
const CLIENTS: usize = 16;
const ROUNDS: usize = 1_500;

/// A call and its client. The resolver's calls have no client.
type Sent = (Option<usize>, Call);

struct Bank {
    ring: Ring,
    rng: Rng,
    running: BTreeMap<usize, Coordinator>,
    completed: [usize; CLIENTS],
    network: Vec<Sent>,
    /// The calls that have reached their leader. The index is the reply handle.
    received: Vec<Sent>,
    proposed: Vec<(GroupId, u64, Bytes)>,
}

impl Bank {
    /// Applies the previous round's proposals, and delivers about half of the calls in the network.
    fn round(&mut self) {
        for (group, handle, command) in std::mem::take(&mut self.proposed) {
            match self.ring.append(group, EntryKind::Commands, &vec![command]).remove(0) {
                CommandOutcome::Blocked(command) => {
                    let wait = wait_of(&self.received[handle as usize].1);
                    self.ring.queues.park(&self.ring.applier, group, &command, handle, wait, self.ring.now);
                }
                outcome => self.reply(handle, txn_outcome(outcome)),
            }
            self.wake();
        }
        self.network.extend(self.ring.resolver.take_calls().into_iter().map(|call| (None, call)));
        for sent in std::mem::take(&mut self.network) {
            if self.rng.next() & 1 == 0 { self.network.push(sent) } else { self.receive(sent) }
        }
    }

    fn receive(&mut self, (client, call): Sent) {
        let (handle, group) = (self.received.len() as u64, self.ring.owner(&call.key).unwrap());
        self.received.push((client, call.clone()));
        let TxnRequest::Command { command, .. } = call.request.clone() else {
            let outcome = self.ring.call(&call);
            return self.reply(handle, outcome);
        };
        let decoded = TxnCommand::from_all(command.clone()).unwrap();
        if decoded.prepare().is_some_and(|it| it.part.has_ranges() || self.ring.queues.waiting() > 0) {
            self.ring.queues.admit(&self.ring.applier, group, command, handle, wait_of(&call), self.ring.now);
            self.wake();
        } else {
            self.proposed.push((group, handle, command));
        }
    }

    fn wake(&mut self) {
        for (group, handle, wake) in self.ring.queues.take_woken() {
            match wake {
                Wake::Propose(command) => self.proposed.push((group, handle, command)),
                _ => self.reply(handle, TxnOutcome::Blocked),
            }
        }
    }

    fn reply(&mut self, handle: u64, outcome: TxnOutcome) {
        let (client, Call { token: Some(token), .. }) = self.received[handle as usize] else { return };
        let Some(client) = client else { return self.ring.resolver.on_delivery(token, Some(outcome), self.ring.now) };
        let mut coordinator = self.running.remove(&client).unwrap();
        let ending =
            coordinator.on_delivery(token, Delivery { outcome: Some(outcome), in_doubt: false }, self.ring.now);
        self.network.extend(coordinator.take_calls().into_iter().map(|call| (Some(client), call)));
        if let Some(ending) = ending {
            assert_eq!(total(&ending.unwrap().results), 0, "a reader saw a partial transfer");
            self.completed[client] += 1;
        } else {
            self.running.insert(client, coordinator);
        }
    }

    fn start(&mut self, client: usize, transaction: Transaction) {
        let mut coordinator = self.ring.begin(transaction);
        self.network.extend(coordinator.take_calls().into_iter().map(|call| (Some(client), call)));
        self.running.insert(client, coordinator);
    }
}

fn wait_of(call: &Call) -> Duration {
    let TxnRequest::Command { wait_ms, .. } = call.request else { panic!("only commands wait") };
    Duration::from_millis(wait_ms.into())
}

/// Returns the sum of the balances that were read.
fn total(results: &[OpResult]) -> i64 {
    let balance = |result: &OpResult| match result {
        OpResult::Got { row: Some(row) } => str::from_utf8(&row.value).unwrap().parse().unwrap(),
        _ => 0i64,
    };
    results.iter().map(balance).sum()
}

fn read_all() -> Transaction {
    each(&Vec::from_iter(0..ACCOUNTS), Action::Get)
}

/// Returns a transfer among two to four accounts.
fn transfer(rng: &mut Rng) -> Transaction {
    let mut accounts = Vec::from_iter(0..ACCOUNTS);
    accounts.sort_by_cached_key(|_| rng.next());
    let payees = 1 + rng.next() % 3;
    let mut transaction = each(&accounts[1..=payees as usize], add(1));
    transaction.then.push((key(accounts[0]), add(-(payees as i64))));
    transaction
}

/// Returns a ring in which four groups share the accounts. The range of one wraps around.
fn branches() -> Ring {
    let mut ring = Ring::new(&[1, 3, 6, 8]);
    ring.merge(ring.owner(&key(9)).unwrap());
    ring
}

/// Keeps all clients busy, then lets them finish. Returns the number of transactions that each has completed.
fn run(ring: Ring, seed: u64, mut next: impl FnMut(usize) -> Transaction) -> [usize; CLIENTS] {
    let (running, network, received, proposed) = Default::default();
    let mut bank = Bank { ring, rng: Rng::new(seed), running, completed: [0; CLIENTS], network, received, proposed };
    for round in 0..2 * ROUNDS {
        for client in 0..CLIENTS {
            if round < ROUNDS && !bank.running.contains_key(&client) {
                bank.start(client, next(client));
            }
        }
        bank.round();
    }
    assert!(bank.running.is_empty(), "seed {seed}: clients {:?} are deadlocked", bank.running.keys());
    assert_eq!((bank.ring.records().0, bank.ring.queues.waiting(), bank.ring.queues.deadline()), (0, 0, None));
    assert_eq!(total(&bank.ring.run(read_all()).unwrap().results), 0);
    bank.ring.settle();
    bank.completed
}

#[test]
fn equal_clients_get_similar_shares() {
    for seed in 0..4 {
        let mut rng = Rng::new(seed + 100);
        let completed = run(branches(), seed, |_| transfer(&mut rng));
        let (slowest, fastest) = (completed.iter().min().unwrap(), completed.iter().max().unwrap());
        assert!(3 * slowest >= *fastest, "seed {seed}: {completed:?}");
    }
}

/// Each client repeats one transaction, so a disadvantage of its keys does not average out.
#[test]
fn no_transaction_starves() {
    for seed in 0..6 {
        let own = |client: usize| transfer(&mut Rng::new(100 * seed + client as u64));
        let completed = run(branches(), seed, |client| if client == 0 { read_all() } else { own(client) });
        assert!(completed.iter().all(|count| *count >= 3), "seed {seed}: {completed:?}");
    }
}

/// Each writer's key lies in the span of every scan, so a lock that is taken out of order closes a cycle.
#[test]
fn scans_that_write_do_not_deadlock() {
    for (seed, boundaries) in [(0, &[][..]), (1, &["f", "m"])] {
        let mut ring = Ring::new(&[]);
        boundaries.iter().for_each(|name| ring.split(&file(name)));
        let completed = run(ring, seed, |client| {
            let name = ["c", "f", "p", "x"][client / 4];
            match client % 4 {
                0 => if_folder(Contents::default(), &[]),
                1 => put_files(&[name]),
                2 => put_files(&["a", name]),
                _ => if_folder(Contents::default(), &[name]),
            }
        });
        assert!(completed.iter().all(|count| *count >= 2), "{boundaries:?}: {completed:?}");
    }
}
