//! `scatterctl backup create`.

use super::arguments::Create;
use super::catalog::{self, MARKER};
use super::copy::copy;
use super::cut::{self, Cut};
use super::manifest::{self, Manifest, Summary};
use super::signals::Signals;
use super::store::Store;
use super::{error, inspect, retention};
use crate::error::{Exit, Failure};
use crate::keys::{Pacer, key_count};
use crate::output::{Output, print_stderr};
use crate::remote::Remote;
use crate::server::Effect;
use futures::FutureExt as _;
use indicatif::HumanBytes;
use reqwest::{Method, StatusCode};
use serde_json::json;
use std::time::{Duration, Instant};

/// The maximum number of cuts that one run takes. A rollout loses a cut whenever it has restarted a whole group.
const MAX_CUTS: u32 = 100;
/// Each lost cut lengthens the pause before the next one by this much.
const PAUSE_PER_LOSS: Duration = Duration::from_millis(250);
/// The time limit for deleting the files of a failed backup.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) async fn create(remote: &Remote, output: &Output, options: Create) -> Result<(), Failure> {
    let mut run = Run {
        remote,
        target: Store::open(&options.target)?,
        options,
        signals: Signals::install()?,
        ttl: cut::TTL,
        has_lost_cut: false,
    };
    if run.options.dry_run {
        return run.dry_run(output).await;
    }
    let mut losses = 1..MAX_CUTS;
    let (backup, summary, taken) = loop {
        let backup = run.target.child(&catalog::new_name());
        match run.write(&backup).await {
            Ok((summary, taken)) => break (backup, summary, taken),
            Err(failure)
                if std::mem::take(&mut run.has_lost_cut)
                    && let Some(losses) = losses.next() =>
            {
                print_stderr(&format!("starting again with a new cut: {}", failure.text));
                run.signals.guard(tokio::time::sleep(PAUSE_PER_LOSS * losses).map(Ok)).await?;
            }
            Err(Failure { exit, text, .. }) => return Err(Failure::new(exit, format!("the backup failed: {text}"))),
        }
    };
    let finish = async {
        // The credentials may not allow deletes. A marker next to a manifest has no meaning.
        let _ = backup.delete(MARKER).await;
        record(remote, &summary, taken).await;
        let expired = retention::expired(&run.target, &backup.name(), &summary, run.options.keep).await?;
        for old in &expired {
            retention::mark_and_delete(old).await?;
        }
        Ok(expired)
    };
    let deleted = run.signals.guard(finish).await.map_err(|Failure { text, .. }| {
        error(format!("the backup {backup} is complete, but older backups may remain: {text}"))
    })?;
    let mut document = inspect::document(&backup, Some(&summary));
    document["deleted"] = deleted.iter().map(Store::name).collect();
    let mut message = format!("created {backup}: {}", inspect::describe(&summary));
    message.extend(deleted.iter().map(|old| format!("\ndeleted {old}")));
    output.done(&document, &message)
}

struct Run<'a> {
    remote: &'a Remote,
    target: Store,
    options: Create,
    signals: Signals,
    /// The TTL of the next cut.
    ttl: Duration,
    /// True if the last attempt has failed because no reachable node had a part of its cut.
    has_lost_cut: bool,
}

impl Run<'_> {
    /// Writes a complete backup. Returns its summary and the time of its cut.
    async fn write(&mut self, backup: &Store) -> Result<(Summary, Instant), Failure> {
        let is_local = matches!(backup, Store::Folder(_));
        backup.create().await?;
        if let Err(failure) = self.signals.guard(backup.put(MARKER, Vec::new())).await {
            return Err(if is_local { self.discard(backup, failure).await } else { failure });
        }
        let (manifest, taken) = match self.write_data(backup).await {
            Ok(written) => written,
            Err(failure) => return Err(self.discard(backup, failure).await),
        };
        let publish = async { backup.put(manifest::NAME, manifest.encode()?).await };
        if !is_local {
            // A failed or cancelled upload can still take effect, so the data files must remain.
            self.signals.guard(publish).await?;
        } else if let Err(failure) = publish.await {
            return Err(self.discard(backup, failure).await);
        }
        Ok((manifest.summary, taken))
    }

    async fn write_data(&mut self, backup: &Store) -> Result<(Manifest, Instant), Failure> {
        // The final check lists the files. Detect a missing permission for that before writes are paused.
        self.signals.guard(backup.list()).await?;
        let cut = self.signals.guard(Cut::take(self.remote, &self.options, self.ttl)).await?;
        let copied = self.signals.guard(copy(self.remote, &cut, backup, self.options.rate)).await;
        cut.free(self.remote, &mut self.signals).await?;
        let is_loss = |failure: &Failure| failure.status == Some(StatusCode::GONE) || failure.exit == Exit::Unavailable;
        (self.ttl, self.has_lost_cut) = (cut.ttl.get(), copied.as_ref().is_err_and(is_loss));
        let manifest = copied?;
        let check = async { manifest.check_sizes(&backup.list().await?).map_err(|defect| defect.failure(backup)) };
        self.signals.guard(check).await?;
        Ok((manifest, cut.taken))
    }

    /// Tries to delete the files of a failed backup, and returns `failure`.
    async fn discard(&mut self, backup: &Store, failure: Failure) -> Failure {
        let cleanup = tokio::time::timeout(CLEANUP_TIMEOUT, retention::delete(backup));
        let result = self.signals.guard(cleanup.map(Ok)).await;
        // The backup must not start again after a signal.
        self.has_lost_cut &= result.is_ok();
        if !matches!(result, Ok(Ok(Ok(())))) {
            print_stderr(&format!("warning: cannot delete the incomplete backup {backup}"));
        }
        failure
    }

    async fn dry_run(mut self, output: &Output) -> Result<(), Failure> {
        self.signals.guard(self.target.list()).await?;
        let cut = self.signals.guard(Cut::take(self.remote, &self.options, self.ttl)).await?;
        cut.free(self.remote, &mut self.signals).await?;
        let (name, summary) = (catalog::new_name(), cut.estimate());
        let expired = self.signals.guard(retention::expired(&self.target, &name, &summary, self.options.keep)).await?;
        let mut document = inspect::document(&self.target.child(&name), Some(&summary));
        document["dry_run"] = json!(true);
        document["deleted"] = expired.iter().map(Store::name).collect();
        let (keys, size) = (key_count(summary.keys), HumanBytes(summary.bytes));
        let mut message = format!("would back up about {keys} ({size} before compression) to {}", self.target);
        message.extend(expired.iter().map(|old| format!("\nwould delete {old}")));
        output.show(&document, &message)
    }
}

/// Reports the backup to the cluster, for its metrics and the admin page.
pub(super) async fn record(remote: &Remote, Summary { keys, bytes, .. }: &Summary, taken: Instant) {
    let request = || {
        let age = taken.elapsed().as_millis().max(1);
        remote.data_request(Method::PUT, &format!("/v1/last-backup?age={age}ms&keys={keys}&bytes={bytes}"))
    };
    if let Err(Failure { text, .. }) = Pacer::persistent(remote).send(request, Effect::Write).await {
        print_stderr(&format!("warning: the backup is complete, but the cluster's metrics may not show it: {text}"));
    }
}
