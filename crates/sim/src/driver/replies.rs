//! Checks the event loop's replies and routes them to clients, the operator and policies.

use crate::host::PendingRequest;
use crate::invariants::{CheckResult, require};
use crate::scan_clients::ScanReply;
use crate::world::World;
use scatter_core::effects::Reply;
use scatter_core::types::RequestId;

impl World {
    /// Handles a reply that comes directly from the event loop, without passing through the state machine.
    pub(crate) fn on_reply(&mut self, host: usize, request: RequestId, reply: Reply) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let Some(pending) = process.requests.remove(&request) else { return Ok(()) };
        self.check_read_allowed(host, &pending, &reply)?;
        match pending {
            PendingRequest::Probe { .. } | PendingRequest::ProbedWrite => Ok(()),
            PendingRequest::Write { worker, attempt, .. } => self.reject_write(host, worker, attempt, reply),
            PendingRequest::Read { reader, .. } => self.read_answered(host, reader, reply),
            PendingRequest::Page { page, .. } => {
                self.page_answered(host, page, &reply);
                Ok(())
            }
            PendingRequest::Lock(reply_to) => {
                self.reply_to_scan_client(host, reply_to, ScanReply::Refused);
                Ok(())
            }
            PendingRequest::Txn(attempt) => {
                self.on_txn_reply(host, attempt, &reply);
                Ok(())
            }
            PendingRequest::Admin => {
                self.note([12, host as u64, 0], || format!("host {host}: admin reply {reply:?}"));
                Ok(())
            }
            PendingRequest::TransferLeader { group, to, since } => {
                self.note([12, host as u64, group.0], || {
                    format!("host {host}: make {to} leader of {group}: {reply:?}")
                });
                require(49, reply != Reply::Done || self.observer.has_led(group, to, since), || {
                    format!("the leadership transfer to {to} in group {group} was reported as done too early")
                })
            }
            PendingRequest::Split { group, at } => {
                let is_split = self.observer.newest(group).is_some_and(|state| state.range.end == at);
                require(50, !(is_split && matches!(reply, Reply::Refused(_))), || {
                    format!("host {host} has split group {group} but replies {reply:?}")
                })
            }
            PendingRequest::Outdated => {
                self.note([12, host as u64, 1], || format!("host {host}: reply to outdated request: {reply:?}"));
                require(50, !matches!(reply, Reply::Done | Reply::GroupCreated { .. }), || {
                    format!("host {host} executed a request with an outdated range version: {reply:?}")
                })
            }
            PendingRequest::Members { group, since, added, removed } => {
                self.note([12, host as u64, group.0], || format!("host {host}: members of {group}: {reply:?}"));
                if reply == Reply::Done {
                    self.on_members_changed(group, since, &added, &removed);
                }
                Ok(())
            }
            PendingRequest::Policy { group, change } => {
                self.policy_answered(host, group, change, &reply);
                Ok(())
            }
        }
    }
}
