//! Simulates a node's side of watches. A listing can be paused between pinning its view and reading it.

use crate::host::Work;
use crate::invariants::{CheckResult, require};
use crate::txn::{Response, TxnWork};
use crate::world::World;
use scatter_core::applier::ApplyOutput;
use scatter_core::input::Input;
use scatter_core::serving::Served;
use scatter_core::watch::Subscription;

impl World {
    /// Records a loss of history. I96: the feeds stay within their limit.
    pub(in crate::txn) fn observe_feeds(&mut self, host: usize, output: &ApplyOutput) -> CheckResult {
        let (Some(process), Some(plan)) = (&self.hosts[host].process, self.plan.coordination) else { return Ok(()) };
        if output.inputs.iter().any(|input| matches!(input, Input::Installed { .. })) {
            self.txn.watches.history_lost_at = self.now;
        }
        let bytes = process.services.watches.history_bytes();
        require(96, bytes <= plan.watch_limits.history_bytes, || format!("host {host} keeps {bytes} bytes of changes"))
    }

    pub(in crate::txn) fn answer_watches(&mut self, host: usize) {
        self.send_fetches(host);
        let server = self.hosts[host].process.as_mut().map(|process| &mut process.services.watches);
        for (attempt, served) in server.map(|server| server.take_replies()).unwrap_or_default() {
            match served {
                Ok(Served::Reply(reply)) => self.respond(host, attempt, Response::Watched(Box::new(reply))),
                Ok(Served::Listing(listing)) => self.read_listing_later(host, attempt, listing),
                Err(_) => self.respond(host, attempt, Response::Refused),
            }
        }
    }

    /// Sends a subscription to all members of its group. Some copies get lost during the fault phase.
    pub(super) fn subscribe_members(&mut self, subscription: &Subscription) {
        for (host, group) in self.members() {
            if group == subscription.group && !self.txn_fault(self.plan.txn.late_permille) {
                self.queue_work(host, Work::Txn(TxnWork::Subscribe(subscription.clone())));
            }
        }
    }
}
