//! Takes quarantined replicas out of their groups. The resilience policy then adds new replicas, from snapshots.

use super::{Checker, TICK, TIMEOUT, evidence};
use futures::future::join_all;
use rand::seq::IteratorRandom as _;
use scatter_client::MembersOptions;
use scatter_core::store::Store as _;
use std::path::PathBuf;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The interval between attempts. It is short, because a group serves nothing while a quarantined replica leads it.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

impl Checker {
    pub(super) async fn rebuild_replicas(&self, directory: PathBuf) {
        let mut saving: Option<JoinHandle<()>> = None;
        loop {
            // The apply thread queues the evidence before it publishes the quarantine.
            let replicas = self.serving.groups.load_full();
            if saving.as_ref().is_none_or(JoinHandle::is_finished) {
                saving = self.save_next_evidence(directory.clone());
            }
            let has_evidence = saving.is_none();
            join_all(replicas.iter().filter(|replica| replica.is_quarantined).map(|replica| async move {
                let (group, timeout) = (replica.group, Some(TIMEOUT));
                let others = replica.configuration.voters().map(|voter| voter.node).filter(|node| *node != self.node);
                let others = Vec::from_iter(others);
                let result = if self.serving.leads(self.node, group) {
                    // The leader's own choice could be a voter that needs a snapshot, in every attempt.
                    let to = others.into_iter().choose(&mut rand::rng());
                    self.client.transfer_leader(group, to, false, Some(TICK)).await
                } else if has_evidence && others.len() >= 2 && replica.configuration.member(self.node).is_some() {
                    let options =
                        MembersOptions { version: Some(replica.configuration.version), dry_run: false, timeout };
                    self.client.change_members(group, Vec::new(), vec![self.node], options).await
                } else {
                    return;
                };
                if let Err(error) = result {
                    tracing::warn!(%group, %error, "a quarantined replica cannot leave its group yet; retrying");
                }
            }))
            .await;
            let is_active = !has_evidence || replicas.iter().any(|replica| replica.is_quarantined);
            let pause = if is_active { RETRY_INTERVAL } else { TICK };
            drop(tokio::time::timeout(pause, self.serving.checks.has_evidence.notified()).await);
        }
    }

    fn save_next_evidence(&self, directory: PathBuf) -> Option<JoinHandle<()>> {
        let (group, (verdict, reader)) = self.serving.checks.evidence.lock().pop_first()?;
        let serving = self.serving.clone();
        Some(tokio::task::spawn_blocking(move || {
            if let Err(error) = serving.store.flush() {
                tracing::warn!(%group, %error, "the quarantine is not durable until the next flush");
            }
            match evidence::save(&directory, &verdict, reader, || super::has_space(&serving)) {
                Ok(file) => tracing::warn!(%group, file = %file.display(), "saved the data of a quarantined replica"),
                Err(error) => tracing::error!(%group, %error, "cannot save all data of a quarantined replica"),
            }
        }))
    }
}
