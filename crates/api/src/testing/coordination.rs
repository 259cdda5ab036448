//! The watches and sessions of [`MemoryBackend`]. Watches replay the events that a test publishes. Sessions do not
//! expire, and have details only if they have a note.

use super::{MemoryBackend, State};
use crate::backend::{Failure, Reason, SessionAction, SessionReply, SessionRequest, WatchEvents};
use bytes::Bytes;
use futures::stream;
use scatter_protocol::ring::Position;
use scatter_protocol::session::{Lookup, SessionId, SessionInfo, SessionPage};
use scatter_protocol::watch::{Event, Start};
use std::sync::Arc;
use std::time::Duration;

impl MemoryBackend {
    /// Appends an event or a failure to the history of all watches. A watch without a cursor gets the whole history.
    pub fn publish(&self, event: Result<Event, Failure>) {
        self.history.send_modify(|history| history.push(event.map(Arc::new)));
    }

    /// Returns the number of event streams that have not been dropped.
    #[must_use]
    pub fn open_watches(&self) -> usize {
        self.history.receiver_count()
    }

    pub(super) fn replay(&self, start: &Start) -> WatchEvents {
        let is_start = |event: &Arc<Event>| matches!(start, Start::After(cursor) if *cursor == *event.cursor);
        let last = self.history.borrow().iter().position(|event| event.as_ref().is_ok_and(is_start));
        let state = (self.history.subscribe(), last.map_or(0, |last| last + 1));
        Box::pin(stream::unfold(state, |(mut history, next)| async move {
            let event = history.wait_for(|history| history.len() > next).await.ok()?[next].clone();
            Some((event, (history, next + 1)))
        }))
    }
}

impl State {
    pub(super) fn find_session(&mut self, id: SessionId, owner: &Bytes) -> Result<&mut SessionInfo, Failure> {
        let found = self.sessions.values_mut().find(|session| session.id == id && session.owner == owner);
        found.ok_or_else(|| Failure::rejected(Reason::SessionNotFound, "the session has ended or does not exist"))
    }

    pub(super) fn session(&mut self, request: SessionRequest) -> Result<SessionReply, Failure> {
        self.injected_failure()?;
        let SessionRequest { action, owner, deadline: _ } = request;
        let is_all = matches!(action, SessionAction::ListAll { .. });
        Ok(match action {
            SessionAction::Create { ttl, details } => {
                let (text, ttl_ms) = (format!("{0:016x}{0:016x}", self.next().0), ttl.as_millis() as u32);
                let id: SessionId = text.parse().expect("32 hexadecimal digits");
                let session = SessionInfo { id, owner, ttl_ms, remaining_ms: ttl_ms, bindings: 0 };
                self.sessions.insert(id.key().position(), session);
                self.details.extend((!details.note.is_empty()).then_some((id, details)));
                SessionReply::Alive { id, ttl }
            }
            SessionAction::KeepAlive(id) => {
                SessionReply::Alive { id, ttl: Duration::from_millis(self.find_session(id, &owner)?.ttl_ms.into()) }
            }
            SessionAction::End(id) => {
                self.find_session(id, &owner)?;
                self.sessions.retain(|_, session| session.id != id);
                self.release_keys(id);
                SessionReply::Ended
            }
            SessionAction::Inspect(id) => SessionReply::Found(self.find_session(id, &owner)?.clone()),
            SessionAction::Check(id, writable) => {
                let mut bound = self.keys.iter().filter(|(_, it)| it.attributes.session() == Some(id));
                let is_writable = |key: &Bytes| writable.iter().any(|(start, end)| (start..end).contains(&key));
                SessionReply::Checked(bound.all(|(key, _)| is_writable(key.bytes())))
            }
            SessionAction::LookUp(ids) => {
                let find = |id: &SessionId| {
                    let owner = self.sessions.get(&id.key().position())?.owner.clone();
                    Some(Lookup::Found { owner, details: self.details.get(id)?.clone() })
                };
                SessionReply::LookedUp(ids.iter().map(|id| find(id).unwrap_or(Lookup::Unknown)).collect())
            }
            SessionAction::List { from, limit } | SessionAction::ListAll { from, limit } => {
                let all = self.sessions.range(from.unwrap_or_else(Position::first)..);
                let mut own = all.filter(|(_, session)| is_all || session.owner == owner);
                let sessions = own.by_ref().take(limit as usize).map(|(_, session)| session.clone()).collect();
                SessionReply::Page(SessionPage { sessions, next: own.next().map(|(at, _)| at.clone()) })
            }
        })
    }
}
