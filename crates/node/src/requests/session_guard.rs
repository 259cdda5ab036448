//! Limits the use of a session to its creator, and to clients that may write all its keys anyway. Reads show the IDs of
//! sessions, and a node cannot verify the owner that a request names.

use super::{NodeService, malformed};
use crate::apply::TxnJob;
use crate::driver::events::{Event, Waiter};
use crate::serving::ReplicaView;
use bytes::Bytes;
use scatter_auth::{Caller, Keys, Permission};
use scatter_core::codec::Encode as _;
use scatter_core::group::StateMachine;
use scatter_core::group::session::Session;
use scatter_core::ring::Position;
use scatter_core::session::{KeptAlive, Lookup, MAX_LOOKUPS, SessionCommand, SessionId, SessionOutcome, SessionRef};
use scatter_core::store::Store;
use scatter_core::txn::{TxnCommand, TxnOutcome};
use scatter_core::types::Version;
use scatter_wire::{FORBIDDEN, Refusal, ReplyBody};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::oneshot;

/// The maximum number of checks that queue in front of the apply thread's writes.
pub(super) const MAX_CHECKS: usize = 8;

/// Sessions, and the client that wants to use them.
#[derive(Debug)]
pub struct SessionCheck {
    ids: BTreeSet<SessionId>,
    /// The sender, unless it may write all keys.
    caller: Option<Caller>,
    /// The ranges of keys that the sender's anonymous client may write, sorted by start.
    writable: Option<Vec<(Bytes, Bytes)>>,
}

/// The result of a check for one session.
#[derive(Debug)]
pub struct Finding {
    may_use: bool,
    lookup: Lookup,
}

/// The results for the sessions whose positions the replica serves.
pub(crate) type Findings = BTreeMap<SessionId, Finding>;

impl SessionCheck {
    pub(crate) fn run(&self, machine: &StateMachine<impl Store>) -> Findings {
        let find = |id| {
            let session = machine.transactions().sessions().get(id);
            let lookup = match session.filter(|session| !session.record.has_ended) {
                Some(Session { record, details: Some(details), .. }) => {
                    Lookup::Found { owner: record.owner.clone(), details: (**details).clone() }
                }
                Some(_) => Lookup::Unknown,
                None => Lookup::Absent,
            };
            Finding { may_use: session.is_none_or(|session| self.may_use(session)), lookup }
        };
        let served = self.ids.iter().filter(|id| machine.state().served_until(&id.key().position()).is_some());
        served.map(|id| (*id, find(*id))).collect()
    }

    fn may_use(&self, session: &Session) -> bool {
        let (details, keys) = (session.details.as_deref(), || session.bindings.keys().map(|key| key.bytes()));
        let sender_may = self.caller.as_ref().is_none_or(|caller| {
            details.is_some_and(|details| details.creator == caller.isolated_session_owner())
                || keys().all(|key| caller.may(Permission::Write(key)))
        });
        let Some(ranges) = self.writable.as_ref().filter(|_| !details.is_some_and(|it| it.is_anonymous)) else {
            return sender_may;
        };
        let mut ranges = ranges.iter().peekable();
        sender_may
            && keys().all(|key| {
                while ranges.next_if(|(_, end)| end <= key).is_some() {}
                ranges.peek().is_some_and(|(start, _)| start <= key)
            })
    }
}

/// Takes the sender of a request, unless it may write all keys. A request is therefore checked only once.
pub(super) fn take_restricted(waiter: &mut Waiter) -> Option<Caller> {
    waiter.responder()?.caller.take().filter(|caller| !caller.may(Permission::WriteRange(Keys::All)))
}

/// Returns the creation of a session with its sender as the creator, or `None` for other commands.
pub(super) fn with_creator(command: &TxnCommand, waiter: &mut Waiter) -> Option<TxnCommand> {
    let TxnCommand::Session { command } = command else { return None };
    let caller = waiter.responder().and_then(|responder| responder.caller.as_ref());
    let creator = || caller.map(Caller::isolated_session_owner).unwrap_or_default().into();
    command.created_by(creator).map(|command| TxnCommand::Session { command })
}

/// Reports the `unchecked` sessions of a batch of keep-alives as not served, so that the client sends them again.
fn with_unserved(mut reply: ReplyBody, unchecked: &[bool]) -> ReplyBody {
    if let ReplyBody::Txn { outcome: TxnOutcome::Session { outcome }, .. } = &mut reply
        && let SessionOutcome::KeptAlive { results } = outcome
    {
        for (result, _) in results.iter_mut().zip(unchecked).filter(|(_, is_unchecked)| **is_unchecked) {
            *result = KeptAlive::NotServed;
        }
    }
    reply
}

impl NodeService {
    /// Proposes an `End` or a `Bind` if its sender may use the session.
    pub(super) fn guard_session(&self, id: SessionId, caller: Caller, command: Bytes, waiter: Waiter) {
        let (service, check) =
            (self.clone(), SessionCheck { ids: [id].into(), caller: Some(caller.clone()), writable: None });
        tokio::spawn(async move {
            match service.check_at_leader(id, check, &waiter).await {
                Ok(findings) if findings[&id].may_use => service.txn_command(command, waiter),
                Ok(_) => {
                    let rejection = caller.forbid("the session has bound a key that this certificate may not write");
                    waiter.answer(ReplyBody::refused(Refusal::Malformed { text: format!("{FORBIDDEN}{rejection}") }));
                }
                Err(refused) => waiter.answer(refused),
            }
        });
    }

    /// Proposes keep-alives. The sessions that the sender may not use look absent, so they do not fail the batch. A
    /// session without details is renewed, because the sender could be its creator.
    pub(crate) fn guard_keep_alives(
        &self,
        position: Position,
        mut sessions: Vec<SessionRef>,
        caller: Caller,
        mut waiter: Waiter,
    ) {
        let ids = sessions.iter().map(|session| session.id).collect();
        let (service, check) = (self.clone(), SessionCheck { ids, caller: Some(caller), writable: None });
        tokio::spawn(async move {
            let findings = async {
                let replica = service.confirmed_leader(&position).await?;
                let _permit = service.keep_alive_checks.acquire().await;
                service.check_at(replica, check, &waiter).await
            };
            let findings = match findings.await {
                Ok(findings) => findings,
                Err(refused) => return waiter.answer(refused),
            };
            // The group may gain the range of an unchecked session before it applies the command.
            let unchecked = Vec::from_iter(sessions.iter().map(|session| !findings.contains_key(&session.id)));
            for SessionRef { id, .. } in &mut sessions {
                if findings.get(id).is_none_or(|it| !it.may_use && it.lookup != Lookup::Unknown) {
                    // No session is created at this revision.
                    id.created = Version(0);
                }
            }
            let command = TxnCommand::Session { command: SessionCommand::KeepAlive { sessions } };
            if !unchecked.contains(&true) {
                return service.txn_command(command.to_bytes(), waiter);
            }
            let (sender, reply) = oneshot::channel();
            service.txn_command(command.to_bytes(), Waiter::Task(sender, Instant::now(), *waiter.origin()));
            waiter.answer(match reply.await {
                Ok(Ok(reply)) => with_unserved(reply, &unchecked),
                Ok(Err(_)) | Err(_) => ReplyBody::refused(Refusal::Unknown),
            });
        });
    }

    /// Answers a gateway's check. The gateway's own limits apply too, so that it learns nothing about other keys.
    pub(super) fn check_session(&self, id: SessionId, writable: Vec<(Bytes, Bytes)>, mut waiter: Waiter) {
        let check = SessionCheck { ids: [id].into(), caller: take_restricted(&mut waiter), writable: Some(writable) };
        let service = self.clone();
        tokio::spawn(async move {
            match service.check_at_leader(id, check, &waiter).await {
                Ok(findings) => waiter.answer(ReplyBody::SessionChecked { is_writable: findings[&id].may_use }),
                Err(refused) => waiter.answer(refused),
            }
        });
    }

    /// Replies with the details of the first session, and of those that follow it in the same group.
    pub(super) fn look_up_sessions(&self, ids: Vec<SessionId>, mut waiter: Waiter) {
        let Some(&first) = ids.first().filter(|_| ids.len() <= MAX_LOOKUPS) else {
            return waiter.answer(malformed("the request names no session, or too many"));
        };
        let caller = take_restricted(&mut waiter);
        let (service, check) =
            (self.clone(), SessionCheck { ids: ids.iter().copied().collect(), caller, writable: None });
        tokio::spawn(async move {
            let reply = service.check_at_leader(first, check, &waiter).await.map(|findings| {
                let visible = |it: &Finding| if it.may_use { it.lookup.clone() } else { Lookup::Unknown };
                ReplyBody::SessionsFound { lookups: ids.iter().map_while(|id| findings.get(id)).map(visible).collect() }
            });
            waiter.answer(reply.unwrap_or_else(|refused| refused));
        });
    }

    /// Runs a check at the confirmed leader of a session. The findings include that session.
    async fn check_at_leader(
        &self,
        id: SessionId,
        check: SessionCheck,
        waiter: &Waiter,
    ) -> Result<Findings, ReplyBody> {
        let replica = self.confirmed_leader(&id.key().position()).await?;
        // Every Consul renewal looks up one session. That examines no bindings, so the connection's limits suffice.
        let is_cheap = check.ids.len() == 1 && check.caller.is_none() && check.writable.is_none();
        let _permit = if is_cheap { None } else { Some(self.session_checks.acquire().await) };
        let findings = self.check_at(replica, check, waiter).await?;
        if findings.contains_key(&id) { Ok(findings) } else { Err(ReplyBody::refused(Refusal::Sealed)) }
    }

    async fn check_at(
        &self,
        replica: Arc<ReplicaView>,
        check: SessionCheck,
        waiter: &Waiter,
    ) -> Result<Findings, ReplyBody> {
        if waiter.is_expired() {
            return Err(self.serving.drop_expired());
        }
        let (sender, findings) = oneshot::channel();
        self.inbox.push(Event::Txn(Box::new(TxnJob::CheckSession(replica, check, sender))));
        findings.await.ok().flatten().ok_or(ReplyBody::refused(Refusal::Sealed))
    }
}
