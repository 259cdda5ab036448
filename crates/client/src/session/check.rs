//! Checks the bindings of a session against the permissions of a gateway's client.

use super::{SessionError, SessionId, Sessions};
use crate::attempts::Certainty;
use crate::retry::{ReplicaChoice, RetryLoop, RoutingKey};
use crate::work::{AttemptResult, NextStep, Work, unexpected_reply};
use bytes::Bytes;
use scatter_wire::{ClientBody, ReplyBody};
use std::time::Duration;

impl Sessions {
    /// Returns false if the session has a binding outside the sorted ranges `writable`. This method is not part of the
    /// stable interface.
    #[doc(hidden)]
    pub async fn check(
        &self,
        id: SessionId,
        writable: Vec<(Bytes, Bytes)>,
        timeout: Option<Duration>,
    ) -> Result<bool, SessionError> {
        let (client, key, work) = (&self.client, id.key(), CheckWork(ClientBody::CheckSession { id, writable }));
        let _permit = client.admit_read().map_err(|error| SessionError::refused(error.reason))?;
        let deadline = client.deadline(timeout);
        let retry = RetryLoop::new(&client.shared, RoutingKey::Key(&key), ReplicaChoice::Leader, deadline, work);
        Ok(retry.sent_by(client).run().await?)
    }
}

struct CheckWork(ClientBody);

impl Work for CheckWork {
    type Output = bool;

    fn body(&self) -> ClientBody {
        self.0.clone()
    }

    fn sent(&mut self) {}

    fn ended(&mut self, ended: AttemptResult) -> NextStep<bool> {
        match ended {
            AttemptResult::NotSent | AttemptResult::Lost | AttemptResult::Refused(_) => NextStep::Retry,
            AttemptResult::Reply(ReplyBody::SessionChecked { is_writable }) => NextStep::Done(is_writable),
            AttemptResult::Reply(_) => NextStep::Failed(unexpected_reply(Certainty::NotApplied)),
        }
    }

    /// An older leader cannot check, and its sessions must stay usable during an upgrade.
    fn unsupported(&self) -> Option<bool> {
        Some(true)
    }

    fn give_up(&self) -> Certainty {
        Certainty::NotApplied
    }
}
