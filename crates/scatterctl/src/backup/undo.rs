//! `scatterctl backup undo`: checks all keys that changed in a period, and then writes their earlier state. Keys that
//! changed together are reverted in one conditional transaction.

mod check;
mod edge;
mod history;
mod links;
mod period;
mod plan;
mod revert;

use super::arguments::Undo;
use super::data_file::Selection;
use super::moment::Moment;
use super::signals::Signals;
use super::store::Store;
use super::{prefix_bytes, temporary_error, unwritten};
use crate::data::set_bytes;
use crate::error::{Exit, Failure};
use crate::escape;
use crate::keys::{Pacer, bulk_exit_code, key_count, printable};
use crate::output::{Output, confirm, print_stderr};
use crate::remote::Remote;
use check::{Obstacle, STOP_WRITERS};
use history::History;
use plan::{Difference, Plan};
use serde_json::{Value, json};
use std::cell::Cell;
use std::io::{self, IsTerminal as _};

/// The number of requests in flight.
const MAX_CONCURRENT_REQUESTS: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Restore,
    Delete,
    /// The key has changed after the period, or belongs to a session.
    Skip,
    /// The key has a change that may lie on either side of `--from` or `--to`, or may have a later one that is missing
    /// from the backup.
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

    const fn is_write(self) -> bool {
        matches!(self, Self::Restore | Self::Delete)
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
    announce(&plan, &options, &period).map_err(temporary_error).map_err(unwritten)?;
    let job = Job {
        pacer: Pacer::persistent(remote),
        output,
        dry_run: options.dry_run,
        audit_note: Cell::new(Some(format!("undo from {} to {}", from.utc(), to.utc()))),
        counts: Default::default(),
    };
    let checked = job.check(plan).await.map_err(unwritten)?;
    let print_result = |text: Option<&str>| {
        let [restored, deleted, skipped, in_doubt, unchanged] = job.counts.each_ref().map(Cell::get);
        let document = json!({
            "from": from.utc(), "to": to.utc(), "dry_run": options.dry_run,
            "restored": restored, "deleted": deleted, "skipped": skipped, "in_doubt": in_doubt, "unchanged": unchanged,
        });
        if text.is_some() || output.is_json() { job.print(&document, text.unwrap_or_default()) } else { Ok(()) }
    };
    let left_keys = job.left_keys(&period).map(|text| Obstacle { text, remedy: Some(STOP_WRITERS) });
    if !options.partial
        && let Some(Obstacle { text, remedy }) = left_keys.or(checked.obstacle)
    {
        print_result(None)?;
        let remedy = remedy.map(|remedy| format!("{remedy}, or ")).unwrap_or_default();
        let text = format!(
            "found {text}; nothing was written; {remedy}pass --partial to revert key by key, which can divide \
             transactions"
        );
        return Err(Failure::new(Exit::ConditionFailed, text));
    }
    if options.dry_run {
        job.count(Action::Restore, checked.restores);
        job.count(Action::Delete, checked.deletes);
    } else {
        if checked.restores + checked.deletes > 0 && !options.yes && is_typed_command() {
            confirm("This also reverts the correct writes of that period.")?;
        }
        let mut signals = Signals::install()?;
        history.save().await;
        let result = signals.guard(job.revert_all(&checked.sets)).await;
        let has_written = job.keys(Action::Restore) + job.keys(Action::Delete) > 0;
        match &result {
            Ok(()) => history.finish(job.left_keys(&period).is_none(), has_written).await,
            Err(failure) if failure.exit == Exit::Denied && !has_written => history.forget().await,
            Err(_) => {}
        }
        result.map_err(|Failure { exit, text, .. }| {
            Failure::new(bulk_exit_code(exit), format!("{text}; to continue, repeat the command with {period}"))
        })?;
    }
    let (restore, delete) = if options.dry_run { ("would restore", "delete") } else { ("restored", "deleted") };
    let [restored, deleted] = [Action::Restore, Action::Delete].map(|action| key_count(job.keys(action)));
    print_result(Some(&format!("{restore} {restored} and {delete} {deleted} that changed between {from} and {to}")))?;
    job.left_keys(&period).map_or(Ok(()), |keys| Err(Failure::new(Exit::ConditionFailed, format!("skipped {keys}"))))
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
    Ok((Plan::new(&source, [from, to], &selections, options).await?, history))
}

/// Prints the period and the numbers of keys.
fn announce(plan: &Plan, options: &Undo, period: &str) -> io::Result<()> {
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
    Ok(())
}

struct Job<'a> {
    pacer: Pacer<'a>,
    output: &'a Output,
    dry_run: bool,
    /// The description of the job, until the first write takes it to the server's audit log.
    audit_note: Cell<Option<String>>,
    /// The number of keys for each [`Action`]. A write counts once it has succeeded.
    counts: [Cell<u64>; 5],
}

impl Job<'_> {
    fn count(&self, action: Action, keys: u64) {
        self.counts[action as usize].update(|count| count + keys);
    }

    fn keys(&self, action: Action) -> u64 {
        self.counts[action as usize].get()
    }

    /// Describes the keys that cannot be reverted, if there are any.
    fn left_keys(&self, period: &str) -> Option<String> {
        let doubt =
            format!("a change that may lie outside the period (to revert that too, pass {period} --include-doubtful)");
        let left = [(self.keys(Action::Skip), "a later change or a session"), (self.keys(Action::Doubt), &doubt)];
        let left =
            left.iter().filter(|(keys, _)| *keys > 0).map(|(keys, why)| format!("{} with {why}", key_count(*keys)));
        Some(Vec::from_iter(left).join(", and ")).filter(|text| !text.is_empty())
    }

    fn list(&self, action: Action, key: &[u8]) -> Result<(), Failure> {
        let mut document = json!({ "action": action.name() });
        set_bytes(&mut document, "key", key);
        self.print(&document, &format!("{:<7} {}", action.name(), printable(key)))
    }

    /// Prints one line of JSON or text.
    fn print(&self, document: &Value, text: &str) -> Result<(), Failure> {
        if self.output.is_json() {
            return self.output.raw(escape::json(&format!("{document}\n")).as_bytes());
        }
        self.output.line(text)
    }
}

fn of_key(key: &[u8]) -> impl FnOnce(Failure) -> Failure {
    move |failure| Failure::new(failure.exit, format!("key {}: {}", printable(key), failure.text))
}
