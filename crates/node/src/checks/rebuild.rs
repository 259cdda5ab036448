//! Takes quarantined replicas out of their groups. The resilience policy then adds new replicas, from snapshots.

use super::{Checker, TICK, TIMEOUT, evidence};
use crate::serving::ReplicaView;
use futures::future::join_all;
use rand::seq::IteratorRandom as _;
use scatter_client::MembersOptions;
use scatter_core::store::Store as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// The interval between attempts. It is short, because a group serves nothing while a quarantined replica leads it.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The pause after a removal has timed out, probably because another voter is down. The attempt blocks other membership
/// changes, including the replacement of that voter.
const REMOVAL_BACKOFF: Duration = Duration::from_secs(90);

impl Checker {
    pub(super) async fn rebuild_replicas(&self, directory: PathBuf) {
        let mut saving: Option<JoinHandle<()>> = None;
        let mut removals_from = Instant::now();
        loop {
            // The apply thread queues the evidence before it publishes the quarantine.
            let replicas = self.serving.groups.load_full();
            if saving.as_ref().is_none_or(JoinHandle::is_finished) {
                saving = self.save_next_evidence(directory.clone());
            }
            let has_evidence = saving.is_none();
            let may_remove = has_evidence && Instant::now() >= removals_from;
            let quarantined = replicas.iter().filter(|replica| replica.is_quarantined);
            if join_all(quarantined.map(|replica| self.leave(replica, may_remove))).await.contains(&true) {
                removals_from = Instant::now() + REMOVAL_BACKOFF;
            }
            let is_active = !has_evidence || replicas.iter().any(|replica| replica.is_quarantined);
            let pause = if is_active { RETRY_INTERVAL } else { TICK };
            drop(tokio::time::timeout(pause, self.serving.checks.has_evidence.notified()).await);
        }
    }

    /// Takes the next step out of the group. Returns true if a removal has timed out.
    async fn leave(&self, replica: &ReplicaView, may_remove: bool) -> bool {
        let (group, members, begun) = (replica.group, &replica.configuration, Instant::now());
        let others = Vec::from_iter(members.voters().map(|voter| voter.node).filter(|node| *node != self.node));
        let result = if self.serving.leads(self.node, group) {
            // The leader's own choice could be a voter that needs a snapshot, in every attempt.
            let to = others.into_iter().choose(&mut rand::rng());
            self.client.transfer_leader(group, to, false, Some(TICK)).await
        } else if may_remove && others.len() >= 2 && members.member(self.node).is_some() {
            let options = MembersOptions { version: Some(members.version), dry_run: false, timeout: Some(TIMEOUT) };
            self.client.change_members(group, Vec::new(), vec![self.node], options).await
        } else {
            return false;
        };
        let Err(error) = result else { return false };
        tracing::warn!(%group, %error, "a quarantined replica cannot leave its group yet; retrying");
        begun.elapsed() > TIMEOUT / 2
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
