//! Answers [`ListSessions`] from a replica's current state.

use crate::group::StateMachine;
use crate::session::{ListSessions, MAX_BATCH, SessionPage};
use crate::store::Store;
use std::time::Duration;

/// Reads the page. `elapsed` is the time since the group's last entry. Returns `None` if `from` is not served.
#[must_use]
pub fn list_sessions<S: Store>(
    list: &ListSessions,
    machine: &StateMachine<S>,
    elapsed: Duration,
) -> Option<SessionPage> {
    let end = machine.state().served_until(&list.from)?;
    let now = machine.state().log_time.after_micros(crate::time::nanos(elapsed) / 1_000);
    let mut listed = machine.transactions().sessions().within(&list.from, end.as_ref()).filter(|(_, session)| {
        !session.record.has_ended && list.owner.as_ref().is_none_or(|owner| *owner == session.record.owner)
    });
    let page = listed.by_ref().take((list.limit as usize).clamp(1, MAX_BATCH));
    let sessions = page.map(|(_, session)| session.info(now)).collect();
    Some(SessionPage { sessions, next: listed.next().map(|(position, _)| position.clone()).or(end.clone()) })
}
