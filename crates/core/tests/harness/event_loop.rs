//! The test cluster's event loop: it advances time, delivers inputs and carries out effects.

use super::{Cluster, Host, Work, id, render};
use scatter_core::applier::ApplyOutput;
use scatter_core::command::{CommandOutcome, Outcome};
use scatter_core::durable::Write;
use scatter_core::effects::{ApplierTask, LogRead, Outgoing, Reply};
use scatter_core::lineage::{Ledger, Standing};
use scatter_core::message::HelloError;
use scatter_core::time::Now;
use scatter_core::types::{NodeId, RequestId};
use scatter_core::{Effects, Input, Node};

impl Cluster {
    /// Advances virtual time in steps of 1 ms.
    pub(crate) fn run(&mut self, millis: u64) {
        for _ in 0..millis {
            self.now_ms += 1;
            self.deliver();
            self.complete_syncs();
            let letters: Vec<char> = self.hosts.keys().copied().collect();
            // Repeat until all nodes are idle. The applier replies at once, so one iteration of a node's event loop can
            // produce inputs for the next iteration.
            while letters.iter().filter(|letter| self.step_node(**letter)).count() > 0 {}
        }
    }

    fn deliver(&mut self) {
        for flight in self.network.due(self.now_ms) {
            let (from, to) = (flight.from, flight.to);
            if self.hosts.get(&to).is_some_and(|host| host.process.is_some()) && self.handshake(from, to) {
                let sender = self.hosts.get(&from).and_then(|host| host.process.as_ref());
                if let Some(progress) = sender.map(|sender| sender.node.progress()) {
                    self.process(to).node.note_progress(id(from), progress);
                }
                if self.network.omits_ledgers || self.admits(from, to, &flight.ledger) {
                    self.input(to, Input::Message { from: id(from), message: flight.message });
                }
            }
        }
    }

    /// Passes the ledger that precedes a message. Returns true if the message may follow.
    fn admits(&mut self, from: char, to: char, ledger: &Ledger) -> bool {
        let Some(process) = &self.hosts[&to].process else { return false };
        let is_same = ledger.records().eq(process.node.ledger().records());
        let Some(changes) = ledger.changes_since(0).filter(|_| !is_same) else { return true };
        self.with_node(to, |node, now, effects| node.admit_ledger(now, id(from), changes, effects))
    }

    /// Performs the handshake if the connection is new. Returns false if the handshake fails or the receiver is down.
    fn handshake(&mut self, from: char, to: char) -> bool {
        let Some(sender) = self.hosts.get(&from).and_then(|host| host.process.as_ref()) else { return true };
        let Some(receiver) = self.hosts[&to].process.as_ref() else { return false };
        let boots = (sender.boot, receiver.boot);
        if self.network.connected(from, to, boots) {
            return true;
        }
        let is_connected = self.exchange_hellos(from, to, Some(id(to)));
        if is_connected {
            self.network.handshake(from, to, boots);
        }
        is_connected
    }

    /// Passes the hello of `from` to `to`, and the reply back. Returns true if both nodes accept.
    fn exchange_hellos(&mut self, from: char, to: char, expected: Option<NodeId>) -> bool {
        let (hello, back) = (self.process(from).node.hello(expected), self.process(to).node.hello(Some(id(from))));
        let verdict = self.with_node(to, |node, now, effects| node.check_hello(now, &hello, effects));
        let answer = match verdict {
            Err(HelloError::Fenced) => {
                self.with_node(from, |node, _, effects| node.on_rejected_as_fenced(Some(&back), effects));
                Ok(())
            }
            Err(HelloError::Unrecorded | HelloError::OtherCluster | HelloError::GivenUp) => Ok(()),
            _ => self.with_node(from, |node, now, effects| node.check_hello(now, &back, effects)),
        };
        for (letter, sender, checked) in [(to, from, verdict), (from, to, answer)] {
            if let (Err(error), Some(_)) = (checked, expected) {
                self.record(format!("{letter} -> {sender}"), format!("rejects the handshake: {error}"));
            }
        }
        verdict.and(answer).is_ok()
    }

    /// Calls a node outside its event loop, and carries out the effects.
    fn with_node<T>(&mut self, letter: char, call: impl FnOnce(&mut Node, Now, &mut Effects) -> T) -> T {
        let (now, mut effects) = (self.clock(letter), Effects::default());
        let node = &mut self.process(letter).node;
        let before = node.standing();
        let result = call(node, now, &mut effects);
        node.flush(now, &mut effects);
        match (before, node.standing()) {
            (Standing::Held { .. }, Standing::Active) => self.record(letter, "resumes as a restored node"),
            (Standing::Starting | Standing::Active, Standing::Held { hold }) => {
                self.record(letter, format!("stops voting: {}", render::hold(hold)));
            }
            _ => {}
        }
        self.carry_out(letter, effects);
        result
    }

    fn complete_syncs(&mut self) {
        let now_ms = self.now_ms;
        let letters: Vec<char> = self.hosts.keys().copied().collect();
        for letter in letters {
            while let Some(process) = self.host(letter).process.as_mut() {
                let due = process.syncs.front().is_some_and(|(due_ms, _, _)| *due_ms <= now_ms);
                if process.sync_held || !due {
                    break;
                }
                let Some((_, write, writes)) = process.syncs.pop_front() else { break };
                process.inbox.push_back(Input::Synced { write });
                let traced = writes.iter().filter(|write| !matches!(write, Write::Votes { .. }));
                let words: Vec<String> = traced.map(|write| render::write(&self.names, write)).collect();
                if !words.is_empty() {
                    self.record(format!("{letter} disk"), words.join(", "));
                }
                let host = self.host(letter);
                for write in &writes {
                    host.disk.add(write);
                }
                let position = host.disk.position;
                self.process(letter).node.note_position(position);
            }
        }
    }

    /// Runs one event loop iteration of a node. Returns false if the node had nothing to do.
    fn step_node(&mut self, letter: char) -> bool {
        let (now, now_ms) = (self.clock(letter), self.now_ms);
        let Some(process) = self.host(letter).process.as_mut().filter(|process| !process.paused) else { return false };
        let due = process.ticked_ms != now_ms && process.node.deadline().is_some_and(|at| at <= now.instant);
        if process.inbox.is_empty() && !due {
            return false;
        }
        let mut effects = Effects::default();
        for input in std::mem::take(&mut process.inbox) {
            process.node.step(now, input, &mut effects);
        }
        if due {
            // The tick that starts a node's probes leaves room for the node's first ordinary tick.
            process.ticked_ms = if process.node.standing() == Standing::Starting { 0 } else { now_ms };
            process.node.step(now, Input::Tick, &mut effects);
        }
        process.node.flush(now, &mut effects);
        for group in process.node.groups().collect::<Vec<_>>() {
            if let Some(gate) = process.node.read_gate(group) {
                process.applier.attach(group, gate);
            }
        }
        self.record_changes(letter);
        self.carry_out(letter, effects);
        true
    }

    pub(super) fn carry_out(&mut self, letter: char, effects: Effects) {
        if let Some((_, level)) = effects.too_new {
            self.record(letter, format!("exits: a group requires feature level {level}"));
        }
        let now_ms = self.now_ms;
        let lineage = self.process(letter).node.lineage().clone();
        self.process(letter).node.note_lineage_stored(&lineage);
        self.host(letter).disk.lineage = lineage;
        if effects.give_up {
            return self.abandon_id(letter, &effects.writes);
        }
        if let Some(write) = effects.write {
            let due_ms = now_ms + self.sync_ms;
            self.process(letter).syncs.push_back((due_ms, write, effects.writes));
        }
        for out in effects.messages {
            self.send(letter, out);
        }
        for (request, reply) in effects.replies {
            self.reply(letter, request, reply);
        }
        let applies = effects.applies.into_iter().map(Work::Apply);
        let work = applies.chain(effects.tasks.into_iter().map(Work::Order));
        self.process(letter).work.extend(work);
        self.run_applier(letter);
        for read in effects.log_reads {
            self.read_log(letter, read);
        }
        for dial in effects.dials {
            self.dial(letter, dial);
        }
        if effects.discover_peers && self.gossips {
            // Rotate through the hosts, one per second.
            let addresses: Vec<String> = self.hosts.values().map(|host| host.address.clone()).collect();
            self.dial(letter, addresses[(self.now_ms / 1_000) as usize % addresses.len()].clone());
        }
    }

    pub(super) fn run_applier(&mut self, letter: char) {
        while !self.host(letter).apply_held {
            let Some(work) = self.process(letter).work.pop_front() else { return };
            let now = self.clock(letter).instant;
            let applier = &mut self.process(letter).applier;
            let mut attempt = || match &work {
                Work::Apply(apply) => applier.apply(apply),
                Work::Order(order) => applier.execute(order, now),
            };
            let first = attempt();
            let error = first.as_ref().err().cloned();
            let done = first.or_else(|_| attempt()).unwrap();
            if let Some(error) = error {
                self.record(letter, format!("retries after a store error: {error}"));
            }
            if let Work::Order(order @ ApplierTask::Destroy { .. }) = &work {
                self.record_group(letter, order.group(), "destroys its data");
            }
            self.done(letter, done);
        }
    }

    fn abandon_id(&mut self, letter: char, writes: &[Write]) {
        let host = self.host(letter);
        for write in writes {
            host.disk.add(write);
        }
        host.process = None;
        self.record(letter, "abandons its id and exits");
    }

    fn done(&mut self, letter: char, done: ApplyOutput) {
        for run in done.entries.chunk_by(|one, next| one.group == next.group) {
            self.record_group(letter, run[0].group, format!("applied {}", render::slots(run[0].slot, run.len())));
        }
        for input in &done.inputs {
            match input {
                Input::ChildCreated { child, .. } => self.record_group(letter, child.group, "is created"),
                Input::Stalled { group, slot } => self.record_group(letter, *group, format!("stalls before {slot}")),
                Input::Merged { source, into, at } => {
                    let into = self.names.of(*into);
                    self.record_group(letter, source.group, format!("is merged into {into} at {at}"));
                }
                _ => {}
            }
        }
        let process = self.process(letter);
        process.inbox.extend(done.inputs);
        done.moved.iter().for_each(|group| process.applier.on_tablets_published(*group));
        for answered in done.outcomes {
            match answered.outcome.unwrap_or(Outcome::Unknown.into()) {
                CommandOutcome::Write(outcome) => {
                    self.answer(letter, answered.request, &render::outcome(&outcome));
                    self.outcomes.insert(answered.request, outcome);
                }
                CommandOutcome::Cut(outcome) => _ = self.cut_outcomes.insert(answered.request, *outcome),
                CommandOutcome::Txn(_) | CommandOutcome::Blocked(_) => panic!("this harness runs no transactions"),
                CommandOutcome::IdempotencyFull => panic!("the group has too many idempotency records"),
            }
        }
    }

    fn reply(&mut self, letter: char, request: RequestId, reply: Reply) {
        match (&reply, self.reads.remove(&request)) {
            (Reply::ReadNow { group }, Some(key)) => {
                let value = self.look_up(letter, *group, &key);
                self.answer(letter, request, &value);
            }
            _ => self.answer(letter, request, &render::reply(&self.names, &reply)),
        }
        self.replies.insert(request, reply);
    }

    fn answer(&mut self, letter: char, request: RequestId, words: &str) {
        let label = self.labels[&request].clone();
        self.record(format!("{letter} reply"), format!("{label}: {words}"));
    }

    fn send(&mut self, from: char, mut out: Outgoing) {
        let to = render::letter(out.to);
        if self.network.legacy_senders.contains(&from) {
            super::network::to_legacy_form(&mut out.message);
        }
        let words = render::message(&self.names, &out.message);
        let ledger = self.process(from).node.ledger().clone();
        let sent = self.network.send(self.now_ms, from, to, out.message, ledger);
        if sent.is_traced {
            self.record(format!("{from} -> {to}"), format!("{words}{}", sent.fate));
        }
    }

    fn read_log(&mut self, letter: char, read: LogRead) {
        let LogRead { group, to, first, last, .. } = read;
        let host = self.host(letter);
        if host.is_log_hung {
            return;
        }
        let entries = if host.is_log_unreadable { Vec::new() } else { host.disk.entries(group, first, last) };
        host.entries_read += entries.len();
        self.input(letter, Input::LogRead { group, to, first, entries });
    }

    fn dial(&mut self, letter: char, address: String) {
        let at =
            |(other, host): &(&char, &Host)| host.address == address && host.process.is_some() && **other != letter;
        let other = self.hosts.iter().find(at).map(|(other, _)| *other);
        let other = other.filter(|other| self.network.passes(letter, *other) && self.network.passes(*other, letter));
        // An earlier probe may have made the node give up its id.
        let Some(is_active) = self.host(letter).process.as_ref().map(|process| process.node.is_active()) else {
            return;
        };
        match other {
            Some(other) if is_active => {
                let cluster = self.process(other).node.cluster();
                self.input(letter, Input::Discovered { address: address.clone(), node: id(other), cluster });
            }
            Some(other) => _ = self.exchange_hellos(letter, other, None),
            None => {}
        }
        if let Some(process) = &mut self.host(letter).process {
            process.node.on_dial_ended(&address);
        }
    }
}
