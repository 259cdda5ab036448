//! `scatterctl backup undo`: announces the keys that changed in a period, and writes their earlier state conditionally.

mod edge;
mod history;
mod period;
mod plan;

use super::arguments::Undo;
use super::data_file::Selection;
use super::moment::Moment;
use super::signals::Signals;
use super::sorter::Row;
use super::store::Store;
use super::{prefix_bytes, temporary_error, unwritten};
use crate::data::set_bytes;
use crate::error::{Exit, Failure};
use crate::escape;
use crate::keys::{Pacer, bulk_exit_code, key_count, printable, progress};
use crate::output::{Output, confirm, print_stderr};
use crate::remote::{Remote, any_key_path};
use crate::response::{self, HttpResponse};
use crate::server::Effect;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use history::History;
use percent_encoding::percent_decode;
use plan::{Difference, Plan};
use reqwest::Method;
use reqwest::header::{IF_MATCH, IF_NONE_MATCH};
use serde_json::{Value, json};
use std::cell::Cell;
use std::io::{self, IsTerminal as _};

/// The number of keys that are read and written at once.
const MAX_CONCURRENT_KEYS: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Restore,
    Delete,
    /// The key has changed after the period, or belongs to a session.
    Skip,
    /// The key has a change that may lie on either side of `--from` or `--to`.
    Doubt,
    /// The key already has its earlier state.
    None,
}

impl Action {
    const fn name(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Delete => "delete",
            Self::Skip => "skip",
            Self::Doubt => "doubt",
            Self::None => "none",
        }
    }
}

/// Returns true if a person has typed this command at a terminal. A script may run on a terminal too, but only an
/// interactive shell makes each command the leader of a process group. `ssh -t` and `docker run -t` start a session.
fn is_typed_command() -> bool {
    // SAFETY: the calls take no pointers, and cannot fail for the calling process.
    let is_job = unsafe { libc::getpgrp() == libc::getpid() && libc::getsid(0) != libc::getpid() };
    is_job && io::stdin().is_terminal() && io::stderr().is_terminal()
}

pub(super) async fn undo(remote: &Remote, output: &Output, options: Undo) -> Result<(), Failure> {
    let (plan, mut history) = prepare(remote, &options).await.map_err(unwritten)?;
    let Plan { from, to, .. } = plan;
    let period = format!("--from {from} --to {to}");
    let is_interactive = !options.yes && !options.dry_run && is_typed_command();
    if announce(&plan, &options, &period).map_err(temporary_error).map_err(unwritten)? && is_interactive {
        confirm("This also reverts the correct writes of that period.")?;
    }
    let mut signals = Signals::install()?;
    if !options.dry_run {
        history.save().await;
    }
    let audit_note = Cell::new(Some(format!("undo from {} to {}", from.utc(), to.utc())));
    let job = Job {
        pacer: Pacer::persistent(remote),
        output,
        dry_run: options.dry_run,
        audit_note,
        has_written: Cell::new(false),
    };
    let result = signals.guard(job.run(&plan)).await;
    match &result {
        _ if options.dry_run => {}
        Ok(counts) => {
            let left = counts[Action::Skip as usize] + counts[Action::Doubt as usize];
            history.finish(left == 0, job.has_written.get()).await;
        }
        Err(failure) if failure.exit == Exit::Denied && !job.has_written.get() => history.forget().await,
        Err(_) => {}
    }
    let [restored, deleted, skipped, in_doubt, unchanged] = result.map_err(|Failure { exit, text, .. }| {
        let exit = if options.dry_run { exit } else { bulk_exit_code(exit) };
        Failure::new(exit, format!("{text}; to continue, repeat the command with {period}"))
    })?;
    let document = json!({
        "from": from.utc(), "to": to.utc(), "dry_run": options.dry_run,
        "restored": restored, "deleted": deleted, "skipped": skipped, "in_doubt": in_doubt, "unchanged": unchanged,
    });
    let (restore, delete) = if options.dry_run { ("would restore", "delete") } else { ("restored", "deleted") };
    let counts = format!("{restore} {} and {delete} {}", key_count(restored), key_count(deleted));
    job.print(&document, &format!("{counts} that changed between {from} and {to}"))?;
    let doubt =
        format!("a change that may lie outside the period; to revert that too, pass {period} --include-doubtful");
    let left = [(skipped, "a later change or a session"), (in_doubt, &doubt)].into_iter().filter(|(keys, _)| *keys > 0);
    let left = Vec::from_iter(left.map(|(keys, reason)| format!("skipped {} with {reason}", key_count(keys))));
    if left.is_empty() { Ok(()) } else { Err(Failure::new(Exit::ConditionFailed, left.join("; "))) }
}

async fn prepare(remote: &Remote, options: &Undo) -> Result<(Plan, History), Failure> {
    let select = |prefix| prefix_bytes(prefix).map(|from| Selection { to: from.clone(), from });
    let selections = options.prefix.iter().map(Some).chain(options.prefix.is_empty().then_some(None)).map(select);
    let selections = selections.collect::<Result<Vec<_>, _>>()?;
    if options.from.when >= options.to.when {
        return Err(Failure::new(Exit::Usage, "--from must be earlier than --to"));
    }
    let source = Store::open(&options.source)?;
    let [from, to] = period::edges(remote, &source, options, &selections).await?;
    let history = History::open(&to.point.point.base.cluster, options, from.time, to.time)?;
    Ok((Plan::new(&source, [from, to], &selections, options.include_doubtful).await?, history))
}

/// Prints the period and the numbers of keys. Returns true if there may be something to write.
fn announce(plan: &Plan, options: &Undo, period: &str) -> io::Result<bool> {
    let (mut differences, Moment(now_ms)) = (plan.differences()?, Moment::now());
    let (mut restore, mut delete, mut doubt) = (0, 0, 0);
    let mut unused = Vec::from_iter(options.prefix.iter().map(|prefix| prefix.as_encoded_bytes()));
    while let batch = differences.next_batch()?
        && !batch.is_empty()
    {
        for Difference { old, is_in_doubt, .. } in batch {
            unused.retain(|prefix| !old.key().starts_with(prefix));
            match (is_in_doubt, old.exists_at(now_ms)) {
                (true, _) => doubt += 1,
                (false, true) => restore += 1,
                (false, false) => delete += 1,
            }
        }
    }
    let scope = if options.prefix.is_empty() { " in the whole cluster" } else { "" };
    print_stderr(&format!("the period is {period}"));
    print_stderr(&format!(
        "found up to {} to restore and {delete} to delete{scope}, and {doubt} in doubt",
        key_count(restore)
    ));
    for prefix in unused {
        print_stderr(&format!("warning: no key that starts with `{}` has changed in the period", printable(prefix)));
    }
    Ok(restore + delete > 0)
}

struct Job<'a> {
    pacer: Pacer<'a>,
    output: &'a Output,
    dry_run: bool,
    /// The description of the job, until the first write takes it to the server's audit log.
    audit_note: Cell<Option<String>>,
    has_written: Cell<bool>,
}

impl Job<'_> {
    /// Returns the number of keys for each [`Action`].
    async fn run(&self, plan: &Plan) -> Result<[u64; 5], Failure> {
        let mut differences = plan.differences().map_err(temporary_error)?;
        let (mut counts, bar) = ([0; 5], progress("undoing", None));
        loop {
            let batch = differences.next_batch().map_err(temporary_error)?;
            if batch.is_empty() {
                return Ok(counts);
            }
            let mut actions = stream::iter(&batch).map(|key| self.revert(key)).buffered(MAX_CONCURRENT_KEYS);
            for Difference { old, .. } in &batch {
                let key = printable(old.key());
                let action =
                    actions.try_next().await.map_err(|it| Failure::new(it.exit, format!("key {key}: {}", it.text)))?;
                let action = action.unwrap_or(Action::None);
                counts[action as usize] += 1;
                bar.inc(1);
                if matches!(action, Action::Skip | Action::Doubt) || (self.dry_run && action != Action::None) {
                    let mut document = json!({ "action": action.name() });
                    set_bytes(&mut document, "key", old.key());
                    bar.suspend(|| self.print(&document, &format!("{:<7} {key}", action.name())))?;
                }
            }
        }
    }

    async fn revert(
        &self,
        Difference { old, new, is_in_doubt, has_later_write }: &Difference,
    ) -> Result<Action, Failure> {
        if *is_in_doubt {
            return Ok(Action::Doubt);
        }
        let (remote, key) = (self.pacer.remote, old.key());
        let current = match self.pacer.send(|| remote.data_of(Method::GET, key), Effect::Read).await {
            Err(failure) if failure.exit == Exit::NotFound => None,
            result => Some(result?),
        };
        let Moment(now_ms) = Moment::now();
        let value = old.value.as_ref().filter(|_| old.exists_at(now_ms));
        let (condition, expected) = match current {
            None if value.is_none() => return Ok(Action::None),
            None if !new.exists_at(now_ms) && !has_later_write => (IF_NONE_MATCH, "*".to_owned()),
            Some(current) if current.headers.contains_key("scatter-session") => return Ok(Action::Skip),
            Some(current) if response::version(&current.headers) == Some(new.version) => {
                (IF_MATCH, format!("\"{}\"", new.version))
            }
            Some(current) if has_content(&current, old) => return Ok(Action::None),
            _ => return Ok(Action::Skip),
        };
        let action = if value.is_some() { Action::Restore } else { Action::Delete };
        if self.dry_run {
            return Ok(action);
        }
        let (idempotency_key, note) = (format!("\"{:032x}\"", rand::random::<u128>()), self.audit_note.take());
        let ttl = old.ttl_at(now_ms).map(|ttl_ms| ("ttl", format!("{ttl_ms}ms")));
        let meta = Some(&old.meta[..]).filter(|meta| !meta.is_empty());
        let request = || {
            let request = match value {
                Some(value) => remote.put(any_key_path(key), meta).query(ttl.as_slice()).body(value.clone()),
                None => remote.data_of(Method::DELETE, key),
            };
            let request = request.header(&condition, &expected).header("Idempotency-Key", &idempotency_key);
            note.iter().fold(request, |request, note| request.header("Scatter-Audit", note))
        };
        match self.pacer.send(request, Effect::Write).await {
            Err(failure) if matches!(failure.exit, Exit::ConditionFailed | Exit::NotFound) => Ok(Action::Skip),
            result => result.inspect(|_| self.has_written.set(true)).map(|_| action),
        }
    }

    /// Prints one line of JSON or text.
    fn print(&self, document: &Value, text: &str) -> Result<(), Failure> {
        if self.output.is_json() {
            return self.output.raw(escape::json(&format!("{document}\n")).as_bytes());
        }
        self.output.line(text)
    }
}

fn has_content(current: &HttpResponse, row: &Row) -> bool {
    let meta = current.headers.get("scatter-meta").map(|meta| meta.as_bytes()).unwrap_or_default();
    row.value.as_deref() == Some(&current.body[..]) && percent_decode(meta).eq(row.meta.iter().copied())
}
