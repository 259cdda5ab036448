//! `scatterctl restore`: checks the backup and the destination, raises the version floor, and writes the keys.

use super::arguments::Restore;
use super::catalog::Source;
use super::checkpoint::{Checkpoint, Progress};
use super::data_file::{self, Selection};
use super::manifest::{FileEntry, Summary};
use super::signals::Signals;
use super::store::Store;
use super::{error, inspect};
use crate::error::{Exit, Failure};
use crate::keys::{Pacer, Write, Writer, bulk_exit_code, has_keys, key_count, printable, progress};
use crate::output::{Output, print_stderr};
use crate::remote::Remote;
use crate::server::Effect;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use reqwest::Method;
use reqwest::header::IF_MATCH;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::time::{Duration, SystemTime};

/// The number of files that are written at once. The second file keeps the cluster busy while the first one finishes.
const MAX_CONCURRENT_FILES: usize = 2;
/// The version floor is safe if this host's clock is at most this far behind the clocks of the original cluster.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(3600);
/// A floor that is this far ahead of this host's clock is forced. The server demands that from one year.
const FORCE_AHEAD: Duration = Duration::from_secs(360 * 86_400);

pub(crate) async fn restore(remote: &Remote, output: &Output, options: Restore) -> Result<(), Failure> {
    let unwritten = |Failure { exit, text, .. }| Failure::new(exit, format!("{text}; nothing was written"));
    let mut job = Job::open(remote, &options).await.map_err(unwritten)?;
    let keys = job.check(&options).await.map_err(unwritten)?;
    let mut document = inspect::document(&job.backup, Some(&job.summary));
    document["restored"] = keys.into();
    document["dry_run"] = options.dry_run.into();
    let what = format!("{} as of {} from {}", key_count(keys), String::from(job.summary.time), job.backup);
    if options.dry_run {
        return output.show(&document, &format!("would restore {what}"));
    }
    document["version_floor"] = job.raise_floor().await.map_err(unwritten)?.into();
    if let Err(Failure { exit, text, .. }) = Signals::install()?.guard(job.write(keys)).await {
        let next = if job.checkpoint.exists() { "continue with --resume" } else { "start again with --overwrite" };
        let text = format!("{text}; at least {} of {what} were restored; {next}", job.done.keys);
        return Err(Failure::new(bulk_exit_code(exit), text));
    }
    job.checkpoint.remove();
    output.done(&document, &format!("restored {what}"))
}

struct Job<'a> {
    remote: &'a Remote,
    backup: Store,
    summary: Summary,
    selection: Selection,
    /// The files that may have selected keys, without those that an earlier run has restored.
    files: Vec<FileEntry>,
    done: Progress,
    checkpoint: Checkpoint,
}

impl<'a> Job<'a> {
    async fn open(remote: &'a Remote, options: &Restore) -> Result<Self, Failure> {
        if options.prefix.as_ref().is_some_and(|prefix| prefix.is_empty()) {
            // An empty prefix most likely comes from an unset shell variable.
            return Err(Failure::new(Exit::Usage, "--prefix is empty, which would match every key"));
        }
        let from = options.prefix.clone().unwrap_or_default().into_vec();
        let selection =
            Selection { to: options.to_prefix.clone().map_or_else(|| from.clone(), OsString::into_vec), from };
        let Source { store: backup, mut manifest, doubt } = Source::find(Store::open(&options.source)?).await?;
        if let Some(doubt) = doubt {
            return Err(error(format!("{doubt}; name the backup to restore")));
        }
        let checkpoint = Checkpoint::new(&manifest, &selection, remote.url())?;
        let done = if options.resume { checkpoint.read()? } else { Progress::default() };
        manifest.files = manifest.files.into_iter().filter(|file| selection.may_match(file)).skip(done.files).collect();
        manifest.check_sizes(&backup.list().await?).map_err(|defect| defect.failure(&backup))?;
        Ok(Self { remote, backup, summary: manifest.summary, selection, files: manifest.files, done, checkpoint })
    }

    /// Checks the backup and the destination. Returns the number of selected keys.
    async fn check(&self, options: &Restore) -> Result<u64, Failure> {
        let bar = progress("verifying", Some(self.files.iter().map(|file| file.keys).sum()));
        let mut files = data_file::read_all(&self.backup, &self.files, &self.selection);
        let (mut keys, mut largest) = (self.done.keys, None);
        let size = |write: &&Write| write.value.as_ref().map_or(0, Bytes::len);
        for file in &self.files {
            let writes = files.try_next().await?.unwrap_or_default();
            let candidate =
                writes.iter().max_by_key(size).map(|write| (size(&write), write.key.bytes().to_vec(), &file.name));
            largest = largest.max(candidate);
            keys += writes.len() as u64;
            bar.inc(file.keys);
        }
        drop(bar);
        if keys == 0 && options.prefix.is_some() {
            let text = format!("no key in {} starts with `{}`", self.backup, printable(&self.selection.from));
            return Err(Failure::new(Exit::NotFound, text));
        }
        // The destination is checked last, because it can change during a long verification.
        let pacer = Pacer::new(self.remote);
        if options.resume {
            self.check_witness(&pacer).await?;
        } else if !options.overwrite {
            self.check_empty(&pacer).await?;
        }
        if let Some((bytes, key, file)) = largest {
            probe_write(&pacer, &key, bytes).await.map_err(|Failure { exit, text, .. }| {
                let key = printable(&key);
                Failure::new(exit, format!("cannot write `{key}` ({bytes} bytes) of {}/{file}: {text}", self.backup))
            })?;
        }
        Ok(keys)
    }

    async fn check_empty(&self, pacer: &Pacer<'_>) -> Result<(), Failure> {
        let prefix = &self.selection.to;
        if !has_keys(pacer, prefix).await? {
            return Ok(());
        }
        let scope = if prefix.is_empty() { String::new() } else { format!(" with the prefix `{}`", printable(prefix)) };
        let resume = if self.checkpoint.exists() { "--resume to continue the interrupted restore, or " } else { "" };
        let text = format!("the cluster already has keys{scope}; pass {resume}--overwrite to restore over them");
        Err(Failure::new(Exit::ConditionFailed, text))
    }

    async fn check_witness(&self, pacer: &Pacer<'_>) -> Result<(), Failure> {
        let Some(key) = &self.done.witness else { return Ok(()) };
        match pacer.send(|| self.remote.data_of(Method::GET, key), Effect::Read).await {
            Err(failure) if failure.exit == Exit::NotFound => Err(error(format!(
                "cannot resume: the cluster no longer has the restored key `{}`; start again without --resume",
                printable(key)
            ))),
            result => result.map(drop),
        }
    }

    async fn raise_floor(&self) -> Result<u64, Failure> {
        let now = SystemTime::now();
        if self.summary.time.0 > now + MAX_CLOCK_SKEW {
            print_stderr("warning: this host's clock is behind the backup's time; the version floor may be too low");
        }
        let floor = version_floor(&self.summary, now);
        // If only the server considers the floor far ahead, then one of the two clocks is wrong and its refusal stands.
        let force = if floor > microseconds(now + FORCE_AHEAD) { "&force=true" } else { "" };
        let request = || self.remote.data_request(Method::POST, &format!("/v1/version-floor?above={floor}{force}"));
        Pacer::persistent(self.remote).send(request, Effect::Write).await.map_err(
            |Failure { exit, text, .. }| {
                let hint = if exit == Exit::Usage { "; check the clocks of this host and the cluster" } else { "" };
                Failure::new(exit, format!("cannot raise the version floor: {text}{hint}"))
            },
        )?;
        Ok(floor)
    }

    async fn write(&mut self, keys: u64) -> Result<(), Failure> {
        self.checkpoint.save(&self.done).await;
        let (pacer, bar) = (Pacer::persistent(self.remote), progress("restoring", Some(keys)));
        let (writer, bar) = (Writer::new(&pacer, false), bar.with_position(self.done.keys));
        let write_file = async |writes: Result<Vec<Write>, Failure>| {
            let writes = writes?;
            writer.write_all(&writes, |_, _| bar.inc(1)).await.map_err(|(index, Failure { exit, text, .. })| {
                Failure::new(exit, format!("key {}: {text}", printable(writes[index].key.bytes())))
            })?;
            Ok::<_, Failure>(writes)
        };
        let files = data_file::read_all(&self.backup, &self.files, &self.selection);
        let mut written = files.map(&write_file).buffered(MAX_CONCURRENT_FILES);
        while let Some(writes) = written.try_next().await? {
            self.done.add_file(&writes);
            self.checkpoint.save(&self.done).await;
        }
        Ok(())
    }
}

/// Checks that the user may write `key` and that the server accepts a value of this size. The put changes nothing,
/// because versions start at the time in microseconds, so that no key has version 1.
async fn probe_write(pacer: &Pacer<'_>, key: &[u8], bytes: usize) -> Result<(), Failure> {
    let request = || pacer.remote.data_of(Method::PUT, key).header(IF_MATCH, "\"1\"").body(vec![0; bytes]);
    match pacer.send(request, Effect::Read).await {
        // An unknown outcome also shows that the server has accepted the request.
        Err(failure) if !matches!(failure.exit, Exit::ConditionFailed | Exit::Unknown) => Err(failure),
        _ => Ok(()),
    }
}

/// Returns a version above all that the original cluster can have issued until `now`. Versions follow the clock in
/// microseconds, but they stand still in an idle cluster and are ahead in a restored one.
fn version_floor(backup: &Summary, now: SystemTime) -> u64 {
    let taken = microseconds(backup.time.0);
    let age_and_margin = microseconds(now.max(backup.time.0) + MAX_CLOCK_SKEW) - taken;
    backup.version.max(taken).saturating_add(age_and_margin)
}

fn microseconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_micros() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::manifest::Time;

    #[test]
    fn floor_covers_idle_clusters_raised_versions_and_slow_clocks() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        for (version, now, expected) in [(10, 150, 3750), (9000, 150, 12_650), (100, 20, 3700)] {
            let version = microseconds(at(version));
            let backup = Summary { cluster: String::new(), version, time: Time(at(100)), keys: 0, bytes: 0 };
            assert_eq!(version_floor(&backup, at(now)), microseconds(at(expected)));
        }
    }
}
