//! `scatterctl restore`: checks the backup and the destination, raises the version floor, and writes the keys.

use super::arguments::Restore;
use super::catalog::Source;
use super::checkpoint::{Checkpoint, Progress};
use super::data_file::{self, Selection};
use super::manifest::{FileEntry, Summary};
use super::moment::{Moment, When};
use super::replay::{self, RestorePoint};
use super::signals::Signals;
use super::sorter::Run;
use super::store::Store;
use super::timeline::{Side, Timeline};
use super::{error, inspect, prefix_bytes, sha256, unwritten};
use crate::error::{Exit, Failure};
use crate::keys::{Existing, Pacer, Write, Writer, bulk_exit_code, has_keys, key_count, printable, progress};
use crate::output::{Output, print_stderr};
use crate::remote::Remote;
use crate::response;
use crate::server::Effect;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::stream::{self, LocalBoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use reqwest::{Method, StatusCode};
use scatter_protocol::cut::MAX_FLOOR;
use scatter_protocol::txn::MAX_TRANSACTION_BYTES;
use serde_json::json;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::time::{Duration, SystemTime};

/// The number of files that are written at once. The second file keeps the cluster busy while the first one finishes.
const MAX_CONCURRENT_FILES: usize = 2;
/// The version floor is safe if this host's clock is at most this far behind the clocks of the original cluster.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(3600);
/// A floor that is further ahead of this host's clock is sent with `force=true`. The server requires that parameter for
/// a floor that is more than a year ahead.
const FORCE_AHEAD: Duration = Duration::from_secs(360 * 86_400);

pub(crate) async fn restore(remote: &Remote, output: &Output, options: Restore) -> Result<(), Failure> {
    let mut job = Job::open(remote, &options).await.map_err(unwritten)?;
    let keys = job.check(&options).await.map_err(unwritten)?;
    let mut document = inspect::document(&job.backup, Some(&job.summary));
    document["restored"] = keys.into();
    document["dry_run"] = options.dry_run.into();
    let mut time = String::from(job.summary.time);
    if let Contents::Point(_, point) = &job.contents {
        document["time"] = point.utc().into();
        time = point.to_string();
    }
    let what = format!("{} as of {time} from {}", key_count(keys), job.backup);
    if options.dry_run {
        return output.show(&document, &format!("would restore {what}"));
    }
    let floor = if options.skip_version_floor { None } else { Some(job.raise_floor().await.map_err(unwritten)?) };
    document["version_floor"] = floor.into();
    if let Err(Failure { exit, text, .. }) = Signals::install()?.guard(job.write(keys)).await {
        let next = if job.checkpoint.read().is_ok_and(|saved| saved.manifest_sha256 == job.done.manifest_sha256) {
            "continue with --resume".to_owned()
        } else {
            job.restart_advice()
        };
        let text = format!("{text}; at least {} of {what} were restored; {next}", job.done.keys);
        return Err(Failure::new(bulk_exit_code(exit), text));
    }
    job.checkpoint.remove();
    output.done(&document, &format!("restored {what}"))
}

enum Contents {
    /// The files of a full backup that may have selected keys, without those that an earlier run has restored.
    Files(Vec<FileEntry>),
    /// The selected keys at a restore point.
    Point(Run, Moment),
}

impl Contents {
    /// Yields the writes that follow the first `done` files or batches.
    fn read<'a>(
        &'a self,
        backup: &'a Store,
        selection: &'a Selection,
        done: usize,
    ) -> Result<LocalBoxStream<'a, Result<Vec<Write>, Failure>>, Failure> {
        match self {
            Self::Files(files) => Ok(data_file::read_all(backup, files, selection).boxed_local()),
            Self::Point(run, time) => {
                let mut batches = replay::batches(run, *time, selection)?;
                batches.by_ref().take(done).try_for_each(|batch| batch.map(drop))?;
                Ok(stream::iter(batches).boxed_local())
            }
        }
    }
}

struct Job<'a> {
    remote: &'a Remote,
    backup: Store,
    summary: Summary,
    selection: Selection,
    contents: Contents,
    done: Progress,
    checkpoint: Checkpoint,
}

impl<'a> Job<'a> {
    async fn open(remote: &'a Remote, options: &Restore) -> Result<Self, Failure> {
        let from = prefix_bytes(options.prefix.as_ref())?;
        let selection =
            Selection { to: options.to_prefix.clone().map_or_else(|| from.clone(), OsString::into_vec), from };
        let (mut source, checkpoint) = (Store::open(&options.source)?, Checkpoint::new(&selection, remote.url()));
        let saved = options.resume.then(|| checkpoint.read()).transpose()?;
        // The target may have gained newer backups, even of the partly restored cluster.
        if let Some(name) = saved.as_ref().and_then(|saved| saved.backup.rsplit('/').next())
            && source.list().await?.directories.contains(name)
        {
            source = source.child(name);
        }
        let point = match saved.as_ref().map(|saved| saved.point_ms) {
            Some(Some(ms)) => Some((source.clone(), Moment(ms))),
            Some(None) if options.at.is_none() => None,
            _ => choose_point(&source, options.at).await?,
        };
        if let Some(point) = point {
            let point = RestorePoint::open(point).await?;
            let done =
                resumed(saved, Progress::new(point.chain.to_string(), point.file.to_string(), Some(point.time.0)))?;
            let contents = Contents::Point(point.replay(std::slice::from_ref(&selection)).await?, point.time);
            return Ok(Self {
                remote,
                summary: point.summary(),
                backup: point.chain,
                selection,
                contents,
                done,
                checkpoint,
            });
        }
        let Source { store: backup, mut manifest, doubt } = Source::find(source).await?;
        if let Some(doubt) = doubt.filter(|_| saved.is_none()) {
            return Err(error(format!("{doubt}; name the backup to restore")));
        }
        let done = resumed(saved, Progress::new(backup.to_string(), sha256(&manifest.encode()?), None))?;
        manifest.files = manifest.files.into_iter().filter(|file| selection.may_match(file)).skip(done.files).collect();
        manifest.check_sizes(&backup.list().await?).map_err(|defect| defect.failure(&backup))?;
        let contents = Contents::Files(manifest.files);
        Ok(Self { remote, backup, summary: manifest.summary, selection, contents, done, checkpoint })
    }

    /// Checks the backup and the destination. Returns the number of selected keys.
    async fn check(&self, options: &Restore) -> Result<u64, Failure> {
        if !options.skip_version_floor && version_floor(&self.summary, SystemTime::now()) > MAX_FLOOR.0 {
            let text = "the backup's versions are too high for a version floor; pass --skip-version-floor to restore \
                        it with lower versions and fencing tokens";
            return Err(Failure::new(Exit::Usage, text));
        }
        let mut entries = if let Contents::Files(files) = &self.contents { files.iter() } else { Default::default() };
        let bar = progress("verifying", entries.clone().map(|file| file.keys).reduce(u64::saturating_add));
        let mut files = self.contents.read(&self.backup, &self.selection, self.done.files)?;
        let (mut keys, mut largest, mut with_meta) = (self.done.keys, None, None);
        let size = |write: &&Write| write.value.as_ref().map_or(0, Bytes::len);
        while let Some(writes) = files.try_next().await? {
            let file = entries.next();
            let origin = file.map_or_else(|| self.backup.to_string(), |file| format!("{}/{}", self.backup, file.name));
            let candidate =
                writes.iter().max_by_key(size).map(|write| (size(&write), write.key.bytes().to_vec(), origin));
            largest = largest.max(candidate);
            let has_meta = |write: &&Write| !write.meta.is_empty();
            with_meta = with_meta.or_else(|| Some(writes.iter().find(has_meta)?.key.bytes().to_vec()));
            keys += writes.len() as u64;
            bar.inc(file.map_or(writes.len() as u64, |file| file.keys));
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
        if let Some((bytes, key, origin)) = largest {
            probe_write(&pacer, &key, bytes, false).await.map_err(|Failure { exit, text, .. }| {
                let key = printable(&key);
                Failure::new(exit, format!("cannot write `{key}` ({bytes} bytes) of {origin}: {text}"))
            })?;
        }
        if let Some(key) = with_meta {
            probe_write(&pacer, &key, 0, true).await.map_err(|Failure { exit, text, .. }| {
                Failure::new(exit, format!("cannot write the metadata of `{}`: {text}", printable(&key)))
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
        let resume =
            self.checkpoint.read().map(|saved| format!("--resume to continue restoring {}, or ", saved.backup));
        let (resume, backup) = (resume.unwrap_or_default(), &self.backup);
        let text =
            format!("the cluster already has keys{scope}; pass {resume}--overwrite to restore {backup} over them");
        Err(Failure::new(Exit::ConditionFailed, text))
    }

    async fn check_witness(&self, pacer: &Pacer<'_>) -> Result<(), Failure> {
        let Some(key) = &self.done.witness else { return Ok(()) };
        let change = match version_of(pacer, key).await? {
            None => "no longer has",
            version if version == self.done.witness_version => return Ok(()),
            Some(_) => "has another version of",
        };
        let (key, advice) = (printable(key), self.restart_advice());
        Err(error(format!("cannot resume: the cluster {change} the restored key `{key}`; {advice}")))
    }

    async fn raise_floor(&self) -> Result<u64, Failure> {
        let now = SystemTime::now();
        if self.summary.time.0 > now + MAX_CLOCK_SKEW {
            print_stderr("warning: this host's clock is behind the backup's time; the version floor may be too low");
        }
        let floor = version_floor(&self.summary, now);
        // If only the server considers the floor far ahead, one of the two clocks is wrong. The request must then fail.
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
        let job = format!("restore {} to the prefix `", self.backup);
        let job = [job.as_bytes(), &self.selection.to, b"`"].concat();
        let (writer, bar) = (Writer::new(&pacer, Existing::Replace, &job), bar.with_position(self.done.keys));
        let write_file = async |writes: Result<Vec<Write>, Failure>| {
            let writes = writes?;
            writer.write_all(&writes, |_, _| bar.inc(1)).await.map_err(|(index, Failure { exit, text, .. })| {
                Failure::new(exit, format!("key {}: {text}", printable(writes[index].key.bytes())))
            })?;
            Ok::<_, Failure>(writes)
        };
        let files = self.contents.read(&self.backup, &self.selection, self.done.files)?;
        let mut written = files.map(&write_file).buffered(MAX_CONCURRENT_FILES);
        while let Some(writes) = written.try_next().await? {
            if let Some(witness) = self.done.add_file(&writes) {
                // The suspended writes of the next file may hold all permits of `pacer`.
                self.done.witness_version = version_of(&Pacer::persistent(self.remote), witness).await?;
            }
            self.checkpoint.save(&self.done).await;
        }
        Ok(())
    }

    fn restart_advice(&self) -> String {
        let at = self.done.point_ms.map(|ms| format!(" --at {}", Moment(ms))).unwrap_or_default();
        format!("start again with --overwrite{at} and the source {}", self.backup)
    }
}

/// Returns `saved` if it belongs to the same data as `new`, and `new` if there is no checkpoint.
fn resumed(saved: Option<Progress>, new: Progress) -> Result<Progress, Failure> {
    match saved {
        Some(saved) if saved.manifest_sha256 != new.manifest_sha256 => {
            Err(error(format!("cannot resume: the interrupted restore used {}, not {}", saved.backup, new.backup)))
        }
        saved => Ok(saved.unwrap_or(new)),
    }
}

/// Returns the chain and the time of the restore point, or `None` if the source stands for a full backup.
async fn choose_point(source: &Store, at: Option<When>) -> Result<Option<(Store, Moment)>, Failure> {
    let timeline = Timeline::read(source).await?;
    let is_clear = matches!(at, Some(When::At(time)) if timeline.has_one_cluster_until(time));
    if let Some(doubt) = timeline.doubt().filter(|_| !is_clear) {
        return Err(error(format!("{doubt}; name the chain or backup to restore")));
    }
    let point = match at.unwrap_or(When::Latest) {
        When::Latest if !timeline.ends_with_chain() => None,
        when => Some(timeline.choose(when, Side::Before)?),
    };
    timeline.warn_of_damage();
    Ok(point)
}

async fn version_of(pacer: &Pacer<'_>, key: &[u8]) -> Result<Option<u64>, Failure> {
    match pacer.send(|| pacer.remote.data_of(Method::GET, key), Effect::Read).await {
        Err(failure) if failure.exit == Exit::NotFound => Ok(None),
        result => Ok(response::version(&result?.headers)),
    }
}

/// Checks that the user may write `key` and that the server accepts a value of this size, optionally with metadata.
/// The transaction changes nothing, because its conditions contradict each other.
async fn probe_write(pacer: &Pacer<'_>, key: &[u8], bytes: usize, has_meta: bool) -> Result<(), Failure> {
    let (value, key) = ("0".repeat(bytes.min(MAX_TRANSACTION_BYTES - 3 * key.len())), STANDARD.encode(key));
    let mut txn = json!({
        "if": [{ "key_base64": key, "exists": true }, { "key_base64": key, "exists": false }],
        "then": [{ "op": "put", "key_base64": key, "value": value }],
    });
    if has_meta {
        txn["then"][0]["meta"] = "0".into();
    }
    let body = Bytes::from(txn.to_string());
    match pacer.send(|| pacer.remote.txn(body.clone()), Effect::Read).await {
        // The value alone is smaller than the transaction, so the proxy may still accept it.
        Err(Failure { status: Some(StatusCode::PAYLOAD_TOO_LARGE), problem: None, .. }) => {
            print_stderr(&format!("warning: a proxy may refuse the largest value, which has {bytes} bytes"));
            Ok(())
        }
        // An unknown outcome also shows that the server has accepted the request.
        Err(failure) if !matches!(failure.exit, Exit::ConditionFailed | Exit::Unknown) => Err(failure),
        _ => Ok(()),
    }
}

/// Returns a version above all that the original cluster can have issued until `now`. Versions follow the clock in
/// microseconds, but they lag behind it in an idle cluster and are ahead of it in a restored one.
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
            let backup =
                Summary { cluster: String::new(), cluster_name: None, version, time: Time(at(100)), keys: 0, bytes: 0 };
            assert_eq!(version_floor(&backup, at(now)), microseconds(at(expected)));
        }
    }
}
