//! A local copy of a range of keys.

use super::{Change, ChangeKind, Entries, EventKind, Start, Watch, WatchFailure, WatchSpec};
use crate::client::Client;
use crate::error::Reason;
use futures::TryStreamExt as _;
use scatter_protocol::command::Found;
use scatter_protocol::ring::Key;
use scatter_protocol::scan::Scan;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// A copy in memory of all keys and values of a range, which a background task keeps up to date.
///
/// A reader never sees part of a transaction, or a partial listing: after a reset, the old copy stays in place until
/// the new one is complete. Clones share the copy, and the task ends with the last of them.
///
/// ```no_run
/// # async fn example(client: scatter_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut backends = client.mirror(scatter_client::Scan::prefix("services/web/")?).await?;
/// loop {
///     println!("{} backends", backends.snapshot().len());
///     backends.changed().await?;
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Mirror(watch::Receiver<State>);

#[derive(Debug)]
struct State {
    entries: Entries,
    confirmed: Instant,
    failure: Option<WatchFailure>,
}

impl Client {
    /// Copies a range into memory and follows its changes. Waits without a timeout until the copy is complete.
    pub async fn mirror(&self, scan: Scan) -> Result<Mirror, WatchFailure> {
        let events = self.watch(WatchSpec::new(scan, false)?.with_whole(true), Start::State);
        let empty = State { entries: Entries::default(), confirmed: Instant::now(), failure: None };
        let (state, copy) = watch::channel(empty);
        tokio::spawn(async move {
            tokio::select! {
                result = follow(events, &state) => state.send_modify(|state| state.failure = result.err()),
                () = state.closed() => {}
            }
        });
        let mut mirror = Mirror(copy);
        mirror.changed().await?;
        Ok(mirror)
    }
}

impl Mirror {
    /// Returns the value of a key.
    #[must_use]
    pub fn get(&self, key: &Key) -> Option<Found> {
        self.0.borrow().entries.get(key).cloned()
    }

    /// Returns all keys and values. They never change, and holding them does not slow the mirror.
    #[must_use]
    pub fn snapshot(&self) -> Entries {
        self.0.borrow().entries.clone()
    }

    /// Returns the time since all groups of the range last confirmed the copy. They do so at least every 10 seconds,
    /// so a much longer time indicates an outage.
    #[must_use]
    pub fn since_confirmed(&self) -> Duration {
        self.0.borrow().confirmed.elapsed()
    }

    /// Waits until the copy has been updated since the previous call. After an error, it is no longer updated.
    pub async fn changed(&mut self) -> Result<(), WatchFailure> {
        let has_stopped = self.0.changed().await.is_err();
        let stopped = || WatchFailure::Rejected { reason: Reason::Unavailable("the runtime has shut down".into()) };
        self.0.borrow().failure.clone().or_else(|| has_stopped.then(stopped)).map_or(Ok(()), Err)
    }
}

async fn follow(mut events: Watch, state: &watch::Sender<State>) -> Result<(), WatchFailure> {
    let mut entries = Entries::default();
    while let Some(event) = events.try_next().await? {
        match event.kind {
            EventKind::Reset => entries = Entries::default(),
            EventKind::Changes => apply(&mut entries, &event.changes),
            EventKind::Live | EventKind::Whole => {
                // The previous state is freed outside the lock. After a reset, that takes a while.
                let mut swapped = entries.clone();
                state.send_modify(|state| {
                    std::mem::swap(&mut state.entries, &mut swapped);
                    state.confirmed = Instant::now();
                });
            }
            EventKind::Progress => {
                state.send_if_modified(|state| {
                    state.confirmed = Instant::now();
                    false
                });
            }
        }
    }
    Ok(())
}

fn apply(entries: &mut Entries, changes: &[Change]) {
    for change in changes {
        // Keys and values are copied, because a slice would keep the whole reply in memory.
        if let Some(found) = found(change) {
            let key = Key::new(change.key.bytes().to_vec()).expect("the copy of a key is valid");
            entries.insert(key, Found { value: found.value.to_vec().into(), ..found });
        } else {
            entries.remove(&change.key);
        }
    }
}

/// Returns the state of a key after a change, or `None` after a delete.
pub(crate) fn found(change: &Change) -> Option<Found> {
    let ChangeKind::Put { value, modified, .. } = &change.kind else { return None };
    Some(Found { version: change.version, modified: *modified, value: value.clone().unwrap_or_default() })
}
