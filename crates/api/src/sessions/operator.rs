//! The sessions of all users, for a user with the permission `sessions`.

use super::describe;
use crate::backend::{Backend, Failure, Reason, SessionAction, SessionReply, SessionRequest};
use bytes::Bytes;
use scatter_auth::{Authorized, Caller, Permission, session_owner};
use scatter_protocol::ring::Position;
use scatter_protocol::session::{Lookup, SessionId, SessionInfo};
use serde_json::{Value, json};
use std::time::Instant;

/// Sends the requests of one operator.
pub(super) struct Operator<'a, B> {
    pub(super) backend: &'a B,
    pub(super) caller: &'a Caller,
    pub(super) grant: Authorized<Permission<'static>>,
    pub(super) deadline: Instant,
}

impl<B: Backend> Operator<'_, B> {
    /// Returns a page of the sessions of `user`, or of all users, and the start of the next page.
    pub(super) async fn list(
        &self,
        user: Option<&str>,
        from: Option<Position>,
        limit: u32,
    ) -> Result<(Vec<Value>, Option<Position>), Failure> {
        let (action, owner) = match user {
            Some(user) => (SessionAction::List { from, limit }, session_owner(user).into()),
            None => (SessionAction::ListAll { from, limit }, Bytes::new()),
        };
        let SessionReply::Page(page) = self.ask(action, owner).await? else { return Err(unexpected()) };
        Ok((self.describe(&page.sessions).await?, page.next))
    }

    pub(super) async fn inspect(&self, id: SessionId) -> Result<Value, Failure> {
        let (SessionReply::Found(session), _) = self.ask_as_owner(SessionAction::Inspect(id), id).await? else {
            return Err(unexpected());
        };
        self.describe(&[session]).await?.pop().ok_or_else(unexpected)
    }

    pub(super) async fn end(&self, id: SessionId) -> Result<(), Failure> {
        if let (_, Some(owner)) = self.ask_as_owner(SessionAction::End(id), id).await? {
            audit_ended_session(self.caller, id, &owner);
        }
        Ok(())
    }

    /// Sends `action` for the operator's own session, or else for another user's. Then also returns that owner.
    async fn ask_as_owner(
        &self,
        action: SessionAction,
        id: SessionId,
    ) -> Result<(SessionReply, Option<Bytes>), Failure> {
        let absent = match self.ask(action.clone(), self.caller.session_owner().into()).await {
            Err(failure) if failure.reason == Reason::SessionNotFound => failure,
            reply => return Ok((reply?, None)),
        };
        let owner = self.owner_of(id).await?.ok_or(absent)?;
        Ok((self.ask(action, owner.clone()).await?, Some(owner)))
    }

    async fn owner_of(&self, id: SessionId) -> Result<Option<Bytes>, Failure> {
        match self.look_up(vec![id]).await?.pop() {
            Some(Lookup::Found { owner, .. }) => return Ok(Some(owner)),
            Some(Lookup::Absent) => return Ok(None),
            Some(Lookup::Unknown) | None => {}
        }
        // Only a listing shows the owner of a session without details.
        let list = SessionAction::ListAll { from: Some(id.key().position()), limit: 1 };
        let SessionReply::Page(page) = self.ask(list, Bytes::new()).await? else { return Err(unexpected()) };
        Ok(page.sessions.into_iter().find(|session| session.id == id).map(|session| session.owner))
    }

    async fn describe(&self, sessions: &[SessionInfo]) -> Result<Vec<Value>, Failure> {
        let lookups = self.look_up(sessions.iter().map(|session| session.id).collect()).await?;
        let row = |(session, lookup): (&SessionInfo, Lookup)| {
            let mut row = describe(session);
            row["user"] = user_name(&session.owner).into();
            if let Lookup::Found { details, .. } = lookup {
                // The Consul port stores its description of a session as the note.
                let note: Value = serde_json::from_slice(&details.note).unwrap_or_default();
                if let Some(name) = note["name"].as_str().filter(|name| !name.is_empty()) {
                    row["name"] = name.into();
                }
                if note.is_object() {
                    row["consul"] = true.into();
                }
                if details.is_permanent {
                    row["permanent"] = true.into();
                }
            }
            row
        };
        Ok(sessions.iter().zip(lookups).map(row).collect())
    }

    async fn look_up(&self, ids: Vec<SessionId>) -> Result<Vec<Lookup>, Failure> {
        match self.ask(SessionAction::LookUp(ids), Bytes::new()).await? {
            SessionReply::LookedUp(lookups) => Ok(lookups),
            _ => Err(unexpected()),
        }
    }

    async fn ask(&self, action: SessionAction, owner: Bytes) -> Result<SessionReply, Failure> {
        let request = self.grant.derive(SessionRequest { action, owner, deadline: self.deadline });
        Box::pin(self.backend.session(request)).await
    }
}

/// Audits that `caller` has ended a session of another user.
pub fn audit_ended_session(caller: &Caller, id: SessionId, owner: &[u8]) {
    caller.audit("session_ended", json!({ "session": id.to_string(), "owner": user_name(owner) }));
}

/// Returns `None` for the empty owner of anonymous clients. A name that was too long to store appears as its hash.
fn user_name(owner: &[u8]) -> Option<String> {
    match owner {
        [] => None,
        [0xff, hash @ ..] => Some(hash.iter().fold("sha256:".to_owned(), |text, byte| format!("{text}{byte:02x}"))),
        name => Some(String::from_utf8_lossy(name).into_owned()),
    }
}

fn unexpected() -> Failure {
    Failure::rejected(Reason::Internal, "a request about sessions got an unexpected reply")
}
