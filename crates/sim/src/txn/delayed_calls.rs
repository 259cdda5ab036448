//! A scenario that holds back the calls of one coordinator, and changes the cluster between them.

use super::calls::Request;
use super::clients::Script;
use super::generator::Job;
use crate::invariants::CheckResult;
use crate::plan::SECOND;
use crate::world::World;
use scatter_core::codec::{Decode, Encode};
use scatter_core::ops::admin::Side;
use scatter_core::ring::Key;
use scatter_core::session::SessionCommand;
use scatter_core::txn::{Action, Branch, Decision, TxnCommand};

pub(super) fn put(key: &Key) -> (Key, Action) {
    (key.clone(), Action::Put { value: "1".into(), ttl_ms: None })
}

impl World {
    /// Plays interleavings that random delays rarely produce. The oracle checks the results.
    pub(crate) fn delay_calls(&mut self) -> CheckResult {
        if let Some([first, anchor]) = self.neighbouring_keys(false)? {
            self.write_between_reads(&first, &anchor)?;
            self.commit_after_abort(&first, &anchor)?;
            self.repeat_prepare(&first, &anchor)?;
        }
        if let Some([first, second]) = self.neighbouring_keys(true)? {
            self.split_prepared_keys(&first, &second)?;
        }
        if let Some([first, anchor]) = self.neighbouring_keys(true)? {
            self.repeat_commit(&first, &anchor)?;
        }
        self.neighbouring_keys(false)?.map_or(Ok(()), |[first, anchor]| self.withhold_decision(&first, &anchor))
    }

    /// A read-only transaction finds a key absent twice, although the key exists during both reads of another key.
    fn write_between_reads(&mut self, absent: &Key, other: &Key) -> CheckResult {
        let delete = Job::unconditional([(absent.clone(), Action::Delete), put(other)]);
        self.run_job(delete.clone())?;
        self.add_held_client(Job::unconditional([absent, other].map(|key| (key.clone(), Action::Get))));
        self.release_call(absent)?;
        self.run_job(Job::unconditional([put(absent), put(other)]))?;
        self.release_call(other)?;
        self.release_call(other)?;
        self.run_job(delete)?;
        self.release_all_calls()
    }

    /// A `Commit` arrives after its attempt was aborted and its lane was evicted.
    fn commit_after_abort(&mut self, first: &Key, anchor: &Key) -> CheckResult {
        self.add_held_client(Job::unconditional([put(first), put(anchor)]));
        self.release_call(first)?;
        self.idle_for(2 * SECOND)?;
        self.evict_lanes(anchor)?;
        self.release_all_calls()
    }

    /// Copies of a committed transaction's `Prepare` and `Resolve` arrive after its key was deleted again.
    fn repeat_prepare(&mut self, first: &Key, anchor: &Key) -> CheckResult {
        self.add_held_client(Job::unconditional([put(first), put(anchor)]));
        let request = self.txn.held.last().map(|call| call.request.clone());
        self.release_all_calls()?;
        let (Some(Request::Command(copy, _)), Some(row)) = (request, self.txn.oracle.rows().get(first)) else {
            return Ok(());
        };
        let Ok(TxnCommand::Prepare { prepare }) = TxnCommand::from_all(copy.clone()) else { return Ok(()) };
        let decision = Some(Decision { version: row.version, branch: Branch::Then });
        let resolve = TxnCommand::Resolve { id: prepare.id, decision, keys: vec![first.clone()] };
        self.run_job(Job::unconditional([(first.clone(), Action::Delete)]))?;
        for command in [copy, resolve.to_bytes()] {
            self.send_late_copy(first.position(), Request::Command(command, 0));
            self.idle_for(SECOND / 2)?;
        }
        self.finish_transactions(None)
    }

    /// A split separates two prepared keys before their transaction commits.
    fn split_prepared_keys(&mut self, first: &Key, second: &Key) -> CheckResult {
        let Some(group) = self.server_of(&second.position()) else { return Ok(()) };
        let is_anchor = |key: &&Key| key.ring_cmp(second).is_gt() && self.server_of(&key.position()) != Some(group);
        let Some(anchor) = self.txn.keys.iter().find(is_anchor).cloned() else { return Ok(()) };
        self.add_held_client(Job::unconditional([put(first), put(second), put(&anchor)]));
        self.release_call(first)?;
        self.split_at(group, second)?;
        self.release_all_calls()
    }

    /// A successful `Commit` is repeated after a split has separated its keys and its lane was evicted.
    fn repeat_commit(&mut self, first: &Key, anchor: &Key) -> CheckResult {
        let Some(group) = self.server_of(&anchor.position()) else { return Ok(()) };
        self.add_held_client(Job::unconditional([put(first), put(anchor)]));
        let Some(commit) = self.txn.held.last_mut() else { return Ok(()) };
        commit.in_doubt = true;
        let copy = commit.request.clone();
        self.send_late_copy(anchor.position(), copy);
        self.idle_for(SECOND / 2)?;
        self.split_at(group, anchor)?;
        self.evict_lanes(anchor)?;
        self.release_all_calls()
    }

    /// A committed write stays an intent, while its key is read, its intent times out and its group is merged.
    fn withhold_decision(&mut self, first: &Key, anchor: &Key) -> CheckResult {
        let Some(group) = self.server_of(&anchor.position()) else { return Ok(()) };
        self.txn.withholds_decisions = true;
        self.run_job(Job::unconditional([put(first), put(anchor)]))?;
        self.request_transfer_from(group, Side::Predecessor, true)?;
        for _ in 0..2 {
            for read in [Request::Get(first.clone()), Request::BoundedGet(first.clone())] {
                self.add_txn_client(Script::Once(Job::Read(first.position(), read)));
            }
            self.idle_for(3 * SECOND / 2)?;
        }
        self.txn.withholds_decisions = false;
        self.finish_transactions(None)
    }

    /// Returns true if this request must fail because decisions or the cleanups of sessions are withheld.
    pub(super) fn is_withheld(&mut self, request: &Request) -> bool {
        let (decisions, cleanups) = (self.txn.withholds_decisions, self.now < self.txn.sessions.cleanup_resumes_at);
        let (true, Request::Command(command, _)) = (decisions || cleanups, request) else { return false };
        match TxnCommand::from_all(command.clone()) {
            Ok(TxnCommand::Resolve { decision, .. }) => decisions && decision.is_some(),
            Ok(TxnCommand::Abort { .. }) => decisions && self.txn.random.permille(500),
            Ok(TxnCommand::Session { command: SessionCommand::Revoke { .. } }) => cleanups,
            _ => false,
        }
    }

    /// Replaces all lanes of a key's group, if the run has a small limit on lanes.
    pub(super) fn evict_lanes(&mut self, key: &Key) -> CheckResult {
        let writers = if self.has_few_lanes() { self.plan.max_lanes } else { 0 };
        (0..writers).try_for_each(|_| self.run_job(Job::unconditional([put(key)])))
    }

    /// Runs a job at a new client, and leaves time for its intents to be resolved.
    pub(super) fn run_job(&mut self, job: Job) -> CheckResult {
        self.run_script(83, "a transaction does not complete", Script::Once(job))?;
        self.idle_for(SECOND / 5)
    }

    /// Sends the held call for a key, and waits for its result.
    pub(super) fn release_call(&mut self, key: &Key) -> CheckResult {
        if let Some(index) = self.txn.held.iter().position(|call| call.position == key.position()) {
            let call = self.txn.held.remove(index);
            self.schedule_call(call, 0);
        }
        self.idle_until(SECOND, |world| world.txn.calls.is_empty()).map(drop)
    }

    pub(super) fn release_all_calls(&mut self) -> CheckResult {
        for call in std::mem::take(&mut self.txn.held) {
            self.schedule_call(call, 0);
        }
        self.finish_transactions(None)
    }
}
