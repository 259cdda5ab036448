//! `scatter-node salvage`: exports the intact keys of a stopped node whose damaged groups have no other voter.

use crate::Failure;
use scatter_core::codec::Decode as _;
use scatter_core::durable::RecoveredReplica;
use scatter_core::entry::{Entry, EntryKind};
use scatter_core::group::StateMachine;
use scatter_core::ops::Split;
use scatter_core::ring::Key;
use scatter_core::store::Store as _;
use scatter_core::txn::KeyRow;
use scatter_core::types::{GroupId, Incarnation, Slot};
use scatter_node::storage::log::{LogReader, LogSettings, SegmentLog};
use scatter_node::storage::rocks::{self, RocksSettings, RocksStore};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::process::ExitCode;

const USAGE: &str = "Usage: scatter-node salvage DIRECTORY > FILE

Writes the intact keys in the data directory DIRECTORY as JSON lines for `scatterctl import`. Stop the node first, and
run this command as the node's user.

The output has only current values. It lacks the keys of damaged blocks, and those of unfinished writes. The exit code
is 1 if a whole group was left out, for example because it has other voters.";

/// The exit code for an invalid command line.
const EXIT_USAGE: u8 = 2;
/// The size of one read from the log.
const LOG_READ_BYTES: usize = 4 << 20;

/// Runs the command with the arguments that follow its name.
pub(crate) fn run(arguments: &[OsString]) -> ExitCode {
    let (text, code) = match arguments {
        [flag] if flag == "--help" || flag == "-h" => (USAGE.to_owned(), ExitCode::SUCCESS),
        [path] if !path.as_encoded_bytes().starts_with(b"-") => rocks::scrubbing(|| salvage(Path::new(path)))
            .unwrap_or_else(|error| (format!("scatter-node: {error}"), ExitCode::FAILURE)),
        _ => (USAGE.to_owned(), ExitCode::from(EXIT_USAGE)),
    };
    // The exit code still tells the result if the output is closed.
    drop(writeln!(std::io::stderr(), "{text}"));
    code
}

fn salvage(directory: &Path) -> Result<(String, ExitCode), Failure> {
    let (log, store) = (directory.join("log"), directory.join("store"));
    if !log.is_dir() || !store.is_dir() {
        return Err(format!("{} is not a data directory", directory.display()).into());
    }
    rocks::check_format(&store)?;
    let (log, recovered) = SegmentLog::recover(&log, LogSettings::default())?;
    let store = RocksStore::open(&store, &RocksSettings::default())?;
    let (mut output, mut written) = (BufWriter::new(std::io::stdout().lock()), Ok(()));
    let (mut keys, mut left_out, mut failed, mut split_off) = (0_u64, 0, Vec::new(), BTreeSet::new());
    let mut groups = BTreeMap::from_iter(StateMachine::list(&store)?.into_iter().map(|name| (name.group, None)));
    groups.extend(recovered.replicas.iter().map(|replica| (replica.replica.group, Some(replica))));
    for (group, replica) in groups {
        let mut export = || -> Result<u64, Failure> {
            let replica = replica.ok_or("the log lacks the replica")?;
            let machine = StateMachine::open(store.clone(), group)?;
            let machine = machine.filter(|it| it.name() == replica.replica && it.state().applied >= replica.truncated);
            let machine = machine.ok_or("the data store lacks the replica")?;
            let mut unapplied = entries_after(&log.reader(), group, machine.state().applied)?;
            split_off.extend(follow_splits(&log.reader(), &recovered.replicas, &mut unapplied)?);
            Ok(machine.salvage(&unapplied, &mut |key, row| {
                keys += 1;
                if written.is_ok() {
                    written = writeln!(output, "{}", line(key, &row));
                }
            })?)
        };
        match export() {
            Ok(count) => left_out += count,
            Err(error) => failed.push((group, error)),
        }
    }
    // The store still has the keys of such a group in its parent.
    failed.retain(|(group, _)| !split_off.contains(group));
    let mut report = Vec::from_iter(
        failed.iter().map(|(group, error)| format!("scatter-node: cannot export group {group}: {error}")),
    );
    written.and_then(|()| output.flush())?;
    let (code, blocks) = (ExitCode::from(u8::from(!report.is_empty())), store.lost_spans().len());
    report.push(format!("exported keys: {keys}; damaged blocks: {blocks}; keys with unfinished writes: {left_out}"));
    Ok((report.join("\n"), code))
}

/// Appends the logs of all groups that `entries` split off, directly or not. Returns these groups.
fn follow_splits(
    log: &LogReader,
    replicas: &[RecoveredReplica],
    entries: &mut Vec<Entry>,
) -> Result<BTreeSet<GroupId>, Failure> {
    let (mut children, mut next) = (BTreeSet::new(), 0);
    while let Some(entry) = entries.get(next) {
        next += 1;
        if entry.kind != EntryKind::Split {
            continue;
        }
        let child = Split::from_all(entry.body.clone()).ok().ok_or("a split cannot be decoded")?.child;
        let found = replicas.iter().find(|it| it.replica.group == child);
        // The split stands for the child's first slot.
        if !found.is_some_and(|it| it.replica.incarnation == Incarnation(1) && it.truncated <= Slot(1)) {
            return Err(format!("the log lacks entries of group {child}, which was split off").into());
        }
        if children.insert(child) {
            entries.extend(entries_after(log, child, Slot(1))?);
        }
    }
    Ok(children)
}

fn entries_after(log: &LogReader, group: GroupId, mut last: Slot) -> Result<Vec<Entry>, Failure> {
    let mut entries = Vec::new();
    loop {
        let read = log.read(group, last.next(), LOG_READ_BYTES)?;
        let Some((slot, ..)) = read.last() else { return Ok(entries) };
        last = *slot;
        entries.extend(read.into_iter().map(|(_, _, entry)| entry));
    }
}

fn line(key: &Key, row: &KeyRow) -> Value {
    let mut line = json!({ "ttl_ms": row.ttl_ms });
    let meta = Some(("meta", row.attributes.meta())).filter(|(_, meta)| !meta.is_empty());
    for (name, bytes) in [("key", &key.bytes()[..]), ("value", &row.value[..])].into_iter().chain(meta) {
        match std::str::from_utf8(bytes) {
            Ok(text) => line[name] = text.into(),
            Err(_) => line[format!("{name}_base64")] = base64(bytes).into(),
        }
    }
    line
}

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let digits = bytes.chunks(3).flat_map(|chunk| {
        let bits =
            (0..3).fold(0, |bits: usize, at| bits << 8 | chunk.get(at).map_or(0, |byte: &u8| usize::from(*byte)));
        (0..4).map(move |at| if at <= chunk.len() { DIGITS[(bits >> (18 - 6 * at)) & 63] } else { b'=' })
    });
    digits.map(char::from).collect()
}
