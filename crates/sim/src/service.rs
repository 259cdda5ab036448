//! The simulated request handling of a node: proposes writes and serves reads outside the event loop.

mod reads;

use crate::host::{PendingRequest, Process, ReadStep, Reader};
use crate::invariants::{CheckResult, is_recorded, require};
use crate::plan::{MICROSECOND, MILLISECOND, SECOND};
use crate::scan_clients::ScanReply;
use crate::transport::Packet;
use crate::workload::{Answer, ClientAction, ClientRequest};
use crate::world::{Event, World};
use bytes::Bytes;
use scatter_core::codec::Decode;
use scatter_core::command::{Command, CommandOutcome, Outcome};
use scatter_core::effects::{Refused, Reply};
use scatter_core::ring::Position;
use scatter_core::serving::ReadBasis;
use scatter_core::types::{GroupId, RequestId, Slot};

/// The cluster size above which a client cannot find a leader by trying random hosts.
const MANY_HOSTS: usize = 16;

impl World {
    /// Handles a client worker's timer.
    ///
    /// # Errors
    /// Never fails.
    pub fn wake_worker(&mut self, worker: usize, token: u64) -> CheckResult {
        if !self.learn_groups() {
            self.at(self.now + SECOND / 10, Event::Worker(worker, token));
            return Ok(());
        }
        let actions = self.workload.wake(worker, token, self.now);
        self.run_client_actions(worker, actions);
        Ok(())
    }

    /// Returns true once the first group exists, so that clients can start.
    fn learn_groups(&mut self) -> bool {
        self.workload.begun |= !self.observer.live_groups().is_empty();
        self.workload.begun
    }

    fn run_client_actions(&mut self, worker: usize, actions: Vec<ClientAction>) {
        for action in actions {
            match action {
                ClientAction::Wake(at, token) => self.at(at, Event::Worker(worker, token)),
                ClientAction::Send { client, host, attempt, request } => {
                    let endpoint = self.hosts.len() + client;
                    let writes = matches!(request, ClientRequest::Write { .. });
                    let packet = Packet::Request { worker, attempt, request };
                    if writes && self.random.permille(self.plan.late_permille) && !self.workload.continuous {
                        // Hold the write back. The client retries before the write arrives, if it arrives at all.
                        self.late_writes.push((endpoint, packet));
                    } else {
                        self.send(endpoint, host, packet, false);
                    }
                }
            }
        }
    }

    /// Releases the client writes that the simulator has held back. They go to `host`, a leader that has just applied a
    /// range transfer.
    pub(crate) fn deliver_late_writes(&mut self, host: usize) {
        for (endpoint, packet) in std::mem::take(&mut self.late_writes) {
            let at = self.now + self.random.spread(MICROSECOND, 50 * MILLISECOND);
            self.at(at, Event::Arrive { from: endpoint, to: host, packet: Box::new(packet) });
        }
    }

    /// Delivers a reply to a client.
    ///
    /// # Errors
    /// I10: a correct cluster could not have sent this reply.
    pub fn client_reply(&mut self, worker: usize, attempt: u64, answer: Answer) -> CheckResult {
        let leader = match &answer {
            Answer::Refused(Refused::NotLeader { leader: Some((node, _)) }) => self.directory.get(node).copied(),
            _ => None,
        };
        self.note([13, worker as u64, attempt], || format!("worker {worker} receives {answer:?}"));
        let actions = self.workload.answer(worker, attempt, answer, leader, self.now);
        self.run_client_actions(worker, actions);
        let invalid_reply = self.workload.invalid_reply.take();
        require(10, invalid_reply.is_none(), || invalid_reply.unwrap_or_default())
    }

    fn reply_to_client(&mut self, host: usize, worker: usize, attempt: u64, answer: Answer) {
        let endpoint = self.hosts.len() + self.workload.client_of(worker);
        self.send(host, endpoint, Packet::Reply { worker, attempt, answer }, false);
    }

    /// Handles a client's request at a node.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn client_request(&mut self, host: usize, worker: usize, attempt: u64, request: ClientRequest) -> CheckResult {
        match request {
            ClientRequest::Write { command } => {
                let Some(process) = &self.hosts[host].process else { return Ok(()) };
                let group = match owner_of(process, &command) {
                    Ok(group) => group,
                    Err(refused) => {
                        let refused = self.with_redirect(host, first_position(&command), refused);
                        self.reply_to_client(host, worker, attempt, Answer::Refused(refused));
                        return Ok(());
                    }
                };
                let position = first_position(&command);
                self.record_traffic(host, group, position.clone());
                let pending = PendingRequest::Write { worker, attempt, since: self.now, position };
                let Some(request) = self.register_request(host, pending) else { return Ok(()) };
                self.admit(host, request, group, command)
            }
            ClientRequest::Read { key, stale } => {
                // A witness shows its data to such reads on purpose, but the final check knows none of its writes.
                let may_show = !stale || !self.observer.is_lost_host(host);
                let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
                let Some(group) = process.find(&key).filter(|_| may_show) else {
                    let refused = self.with_redirect(host, Some(key.position()), Refused::NoReplica);
                    self.reply_to_client(host, worker, attempt, Answer::Refused(refused));
                    return Ok(());
                };
                let number = process.next_reader;
                process.next_reader += 1;
                let position = key.position();
                let since = (!stale).then_some(self.now);
                let step = ReadStep::New(if stale { ReadBasis::Stale(None) } else { ReadBasis::Lease });
                let reader = Reader { worker, attempt, group, key, since, is_confirmed: false, step };
                process.readers.insert(number, reader);
                self.record_traffic(host, group, Some(position));
                self.run_reader(host, number)
            }
        }
    }

    /// Turns a `NoReplica` rejection into a redirect if gossip knows the owning group's leader.
    ///
    /// A large cluster without gossip uses the simulator's global view instead. Most of its hosts have no replica, so a
    /// client that tries random hosts would time out.
    fn with_redirect(&self, host: usize, position: Option<Position>, refused: Refused) -> Refused {
        let Some(position) = position.filter(|_| refused == Refused::NoReplica) else { return refused };
        let process = self.hosts[host].process.as_ref();
        let Some(gossip) = process.and_then(|process| process.gossip.as_ref()) else {
            let owns = |group: &GroupId| self.observer.newest(*group).is_some_and(|it| it.range.contains(&position));
            let owner = self.groups().into_iter().find(owns).filter(|_| self.hosts.len() > MANY_HOSTS);
            let leader = owner.and_then(|owner| self.leader_of(owner)).and_then(|leader| self.hosts[leader].node_id());
            return leader.map_or(refused, |leader| Refused::NotLeader { leader: Some((leader, String::new())) });
        };
        let owners = gossip.descriptors().filter(|descriptor| descriptor.range.contains(&position));
        let latest = owners.max_by_key(|descriptor| (descriptor.range_version, descriptor.group));
        let leader = latest.and_then(|owner| owner.leader);
        leader.map_or(refused, |leader| Refused::NotLeader { leader: Some((leader, String::new())) })
    }

    /// Records a request in the load statistics of the host's policies.
    fn record_traffic(&mut self, host: usize, group: GroupId, position: Option<Position>) {
        let policies = self.hosts[host].process.as_mut().and_then(|process| process.policies.as_mut());
        if let (Some(policies), Some(position)) = (policies, position) {
            policies.used(group, &position);
        }
    }

    /// Registers a pending request and returns its ID. Returns `None` if the host is down.
    pub fn register_request(&mut self, host: usize, pending: PendingRequest) -> Option<RequestId> {
        let process = self.hosts[host].process.as_mut()?;
        let request = RequestId(process.next_request);
        process.next_request += 1;
        process.requests.insert(request, pending);
        Some(request)
    }

    /// Sends the outcome of an applied write to its client.
    ///
    /// # Errors
    /// I9: the write is not durable on a majority. I32: its key was in a range sealed for a transfer, or was owned by
    /// another group.
    pub fn on_write_applied(
        &mut self,
        host: usize,
        group: GroupId,
        slot: Slot,
        request: RequestId,
        outcome: CommandOutcome,
    ) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let pending = process.requests.remove(&request);
        if let Some(PendingRequest::Txn(attempt)) = pending {
            return self.on_txn_outcome(host, attempt, outcome);
        }
        let CommandOutcome::Write(outcome) = outcome else { return Ok(()) };
        if let Some(PendingRequest::Lock(reply_to)) = pending {
            self.reply_to_scan_client(host, reply_to, ScanReply::Locked(matches!(outcome, Outcome::Written { .. })));
        }
        if pending == Some(PendingRequest::ProbedWrite) {
            self.acknowledged(group, slot)?;
            return self.probe_all(group);
        }
        let Some(PendingRequest::Write { worker, attempt, since, position }) = pending else { return Ok(()) };
        self.acknowledged(group, slot)?;
        if let Some(position) = position.filter(|_| is_recorded(&outcome)) {
            self.observer.check_ownership(host, group, &position, since)?;
        }
        self.reply_to_client(host, worker, attempt, Answer::Outcome(outcome));
        self.probe_after_write(group, slot)
    }

    /// Informs a client that the event loop rejected its write or lost track of it.
    ///
    /// # Errors
    /// I9: the write was acknowledged without being applied.
    pub fn reject_write(&mut self, host: usize, worker: usize, attempt: u64, reply: Reply) -> CheckResult {
        let answer = match reply {
            Reply::Refused(refused) => Answer::Refused(refused),
            Reply::Lost => Answer::Lost,
            Reply::Done | Reply::GroupCreated { .. } | Reply::ReadNow { .. } => {
                return require(9, false, || format!("host {host} answered a write that was not applied"));
            }
        };
        self.reply_to_client(host, worker, attempt, answer);
        Ok(())
    }
}

/// Returns the ring position of a command's first key.
fn first_position(command: &Bytes) -> Option<Position> {
    let command = Command::from_all(command.clone()).ok()?;
    command.operation.keys().first().map(|key| key.position())
}

/// Returns the local group that owns all keys of a command.
fn owner_of(process: &Process, command: &Bytes) -> Result<GroupId, Refused> {
    let Ok(command) = Command::from_all(command.clone()) else { return Err(Refused::NoReplica) };
    let keys = command.operation.keys();
    let group = keys.first().and_then(|key| process.find(key)).ok_or(Refused::NoReplica)?;
    let range = process.served.get(&group).map(|served| &served.range);
    if keys.iter().all(|key| range.is_some_and(|range| range.contains(&key.position()))) {
        Ok(group)
    } else {
        Err(Refused::Invalid("the keys of a batch must belong to one group".to_owned()))
    }
}
