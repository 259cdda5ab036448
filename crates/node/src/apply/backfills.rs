//! Sends the requests with which the watch server copies history from other nodes, and delays readiness meanwhile.

use super::{ApplyHandle, Job, WatchJob};
use parking_lot::Mutex;
use scatter_client::Client;
use scatter_core::readiness::Membership;
use scatter_core::serving::Fetch;
use scatter_core::types::GroupId;
use scatter_core::watch::HistoryPage;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// The state of the backfills that the apply thread shares.
#[derive(Default)]
pub(super) struct Backfills {
    /// The unsent requests. Each group has one request in flight.
    fetches: Mutex<Vec<Fetch>>,
    has_fetches: Notify,
    /// The results bypass the job queue, where they could time out behind a backlog of entries.
    pub(super) results: Mutex<Vec<(GroupId, u64, Option<HistoryPage>)>>,
    restoring: Mutex<BTreeSet<GroupId>>,
    was_ready: AtomicBool,
}

impl Backfills {
    pub(super) fn publish(&self, fetches: Vec<Fetch>, restoring_changes: BTreeMap<GroupId, bool>) {
        if !fetches.is_empty() {
            self.fetches.lock().extend(fetches);
            self.has_fetches.notify_one();
        }
        if !restoring_changes.is_empty() {
            let mut restoring = self.restoring.lock();
            for (group, is_restoring) in restoring_changes {
                if is_restoring {
                    restoring.insert(group);
                } else {
                    restoring.remove(&group);
                }
            }
        }
    }
}

impl ApplyHandle {
    /// Sends the watch server's requests to other nodes. Never returns.
    pub async fn run_backfills(self, client: Client) {
        loop {
            self.backfills.has_fetches.notified().await;
            let fetches = std::mem::take(&mut *self.backfills.fetches.lock());
            for Fetch { token, mut voter, request } in fetches {
                self.serving.replace_former_address(&mut voter);
                let (apply, client, group) = (self.clone(), client.clone(), request.group);
                tokio::spawn(async move {
                    let page = client.fetch_history(&voter, request).await;
                    apply.backfills.results.lock().push((group, token, page));
                    apply.push(Job::Watch(Box::new(WatchJob::Fetched)));
                });
            }
        }
    }

    /// Returns an error while the node copies the watch history of a working group, so that a rollout does not stop the
    /// nodes that hold it. After its first success, this check always succeeds.
    pub fn has_watch_history(&self) -> Result<(), String> {
        if self.backfills.was_ready.load(Ordering::Relaxed) {
            return Ok(());
        }
        let (view, restoring) = (self.serving.view.load(), self.backfills.restoring.lock());
        let working = view.replicas.iter().filter(|it| it.membership == Membership::Member && it.leader.is_some());
        if let Some(group) = working.map(|it| it.replica.group).find(|group| restoring.contains(group)) {
            return Err(format!("the node is copying the watch history of group {group}"));
        }
        self.backfills.was_ready.store(true, Ordering::Relaxed);
        Ok(())
    }
}
