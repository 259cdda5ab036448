//! Carries the requests with which replicas copy history from each other.

use crate::host::BackfillMessage;
use crate::invariants::CheckResult;
use crate::transport::Packet;
use crate::world::World;

impl World {
    pub(super) fn send_fetches(&mut self, host: usize) {
        let server = self.hosts[host].process.as_mut().map(|process| &mut process.services.watches);
        for fetch in server.map(|server| server.take_fetches()).unwrap_or_default() {
            if let Some(&to) = self.directory.get(&fetch.voter.node) {
                let request = BackfillMessage::Request(self.hosts[host].epoch, fetch);
                self.send(host, to, Packet::Backfill(Box::new(request)), false);
            }
        }
    }

    pub(crate) fn run_backfill(&mut self, from: usize, host: usize, message: BackfillMessage) -> CheckResult {
        self.note([57, host as u64, 2], || format!("host {host} handles {message:?} of host {from}"));
        let (clock, current) = (self.hosts[host].clock.instant(self.now), self.hosts[host].epoch);
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let server = &mut process.services.watches;
        match message {
            BackfillMessage::Request(epoch, fetch) => {
                let page = server.history(&process.applier, &fetch.request, clock);
                self.send(host, from, Packet::Backfill(Box::new(BackfillMessage::Reply(epoch, fetch, page))), false);
            }
            BackfillMessage::Reply(epoch, fetch, page) if epoch == current => {
                self.txn.counts.count("history pages", usize::from(page.is_some()));
                server.on_fetched(&mut process.applier, fetch.request.group, fetch.token, page, clock);
            }
            BackfillMessage::Reply(..) => {}
        }
        self.flush_txn_service(host)
    }

    /// Returns true if a host runs, and has copied the history that it lost.
    pub(super) fn has_watch_history(&self, host: usize) -> bool {
        let server = self.hosts[host].process.as_ref().map(|process| &process.services.watches);
        server.is_some_and(|server| server.restoring().next().is_none())
    }
}
