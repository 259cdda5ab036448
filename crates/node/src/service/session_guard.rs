//! Keeps a client from ending a session, or binding keys to it, unless the client may write all its keys. Reads show
//! the IDs of sessions, and a node cannot verify the owner that a request names.
//!
//! Keep-alives are not checked, so that neither load nor a change of permissions costs a holder its session.

use super::NodeService;
use crate::apply::TxnJob;
use crate::events::{Event, Waiter};
use bytes::Bytes;
use scatter_auth::{Caller, Permission};
use scatter_core::group::StateMachine;
use scatter_core::session::SessionId;
use scatter_core::store::Store;
use scatter_wire::{FORBIDDEN, Refusal, ReplyBody};
use tokio::sync::oneshot;

/// The maximum number of checks that queue in front of the apply thread's writes.
pub(super) const MAX_CHECKS: usize = 8;

/// A session, and the limits on the keys that its user may write.
#[derive(Debug)]
pub struct SessionCheck {
    id: SessionId,
    caller: Option<Caller>,
    /// Ranges of keys, sorted by start.
    writable: Option<Vec<(Bytes, Bytes)>>,
}

impl SessionCheck {
    /// Returns true if all bindings are within the limits, or `None` if the replica does not serve the session.
    pub(crate) fn passes(self, machine: &StateMachine<impl Store>) -> Option<bool> {
        machine.state().served_until(&self.id.key().position())?;
        let Some(session) = machine.transactions().sessions().get(self.id) else { return Some(true) };
        let mut ranges = self.writable.map(|ranges| ranges.into_iter().peekable());
        Some(session.bindings.keys().map(|key| key.bytes()).all(|key| {
            let is_in_range = ranges.as_mut().is_none_or(|ranges| {
                while ranges.next_if(|(_, end)| end <= key).is_some() {}
                ranges.peek().is_some_and(|(start, _)| start <= key)
            });
            is_in_range && self.caller.as_ref().is_none_or(|caller| caller.may(Permission::Write(key)))
        }))
    }
}

impl NodeService {
    /// Proposes the command of a client that may write only some keys, unless the session has other keys.
    pub(super) fn guard_session(&self, id: SessionId, caller: Caller, command: Bytes, waiter: Waiter) {
        let (service, check) = (self.clone(), SessionCheck { id, caller: Some(caller.clone()), writable: None });
        tokio::spawn(async move {
            match service.run_session_check(check, &waiter).await {
                Ok(true) => service.txn_command(command, waiter),
                Ok(false) => {
                    let rejection = caller.forbid("the session has bound a key that this certificate may not write");
                    waiter.answer(ReplyBody::refused(Refusal::Malformed { text: format!("{FORBIDDEN}{rejection}") }));
                }
                Err(refused) => waiter.answer(refused),
            }
        });
    }

    /// Answers a gateway's check. The gateway's own limits apply too, so that it learns nothing about other keys.
    pub(super) fn check_session(&self, id: SessionId, writable: Vec<(Bytes, Bytes)>, mut waiter: Waiter) {
        let caller = waiter.responder().and_then(|responder| responder.restricted.take());
        let (service, check) = (self.clone(), SessionCheck { id, caller, writable: Some(writable) });
        tokio::spawn(async move {
            match service.run_session_check(check, &waiter).await {
                Ok(is_writable) => waiter.answer(ReplyBody::SessionChecked { is_writable }),
                Err(refused) => waiter.answer(refused),
            }
        });
    }

    async fn run_session_check(&self, check: SessionCheck, waiter: &Waiter) -> Result<bool, ReplyBody> {
        let replica = self.confirmed_leader(&check.id.key().position()).await?;
        let _permit = self.session_checks.acquire().await;
        if waiter.is_expired() {
            return Err(self.serving.drop_expired());
        }
        let (sender, passes) = oneshot::channel();
        self.inbox.push(Event::Txn(Box::new(TxnJob::CheckSession(replica, check, sender))));
        passes.await.ok().flatten().ok_or(ReplyBody::refused(Refusal::Sealed))
    }
}
