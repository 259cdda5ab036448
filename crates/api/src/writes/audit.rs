//! Audits the writes below prefixes with `audit = true`. No line contains a value.

use crate::backend::WriteReply;
use scatter_auth::Caller;
use scatter_protocol::command::{Operation, Outcome};
use scatter_protocol::ring::Key;
use scatter_protocol::txn::{Action, Transaction, TxnResult};
use scatter_protocol::types::Version;
use scatter_service::{Kind, Problem, WriteOutcome, trace};
use serde_json::{Value, json};

/// The outcome of an audited write.
#[derive(Clone, Copy, Debug)]
pub enum Effect {
    /// The write was applied with this version.
    Applied(Version),
    /// A retry got the result of a transaction that was applied with this version.
    Replayed(Version),
    /// The write had nothing to change.
    Unchanged,
    /// A condition was false.
    ConditionFailed,
    /// The write failed, and was not applied.
    Refused(Kind),
    /// The write may have been applied.
    Unknown,
}

impl From<&Problem> for Effect {
    fn from(problem: &Problem) -> Self {
        if problem.outcome == Some(WriteOutcome::Unknown) { Self::Unknown } else { Self::Refused(problem.kind) }
    }
}

/// Audits a write when dropped, if it has audited keys. Without [`Self::end`], the outcome is `abandoned`.
pub struct WriteAudit(Option<Box<Line>>);

struct Line {
    caller: Caller,
    keys: Vec<Key>,
    fields: Value,
}

impl WriteAudit {
    /// Starts to audit writes. Each has a key and the name of its operation.
    #[must_use]
    pub fn begin<'a>(caller: &Caller, writes: impl IntoIterator<Item = (&'a Key, &'static str)>) -> Self {
        let mut audited = writes.into_iter().filter(|(key, _)| caller.prefixes().is_audited(key.bytes()));
        let Some((first, mut operation)) = audited.next() else { return Self(None) };
        let mut keys = vec![first.clone()];
        for (key, name) in audited {
            keys.push(key.clone());
            operation = if name == operation { name } else { "mixed" };
        }
        let id = trace::with_id(str::to_owned);
        let fields = json!({ "operation": operation, "outcome": "abandoned", "version": null, "request_id": id });
        Self(Some(Box::new(Line { caller: caller.clone(), keys, fields })))
    }

    /// Writes the line.
    pub fn end(mut self, effect: Effect) {
        let Some(line) = &mut self.0 else { return };
        let (outcome, version) = match effect {
            Effect::Applied(version) => ("applied", Some(version.0)),
            Effect::Replayed(version) => ("replayed", Some(version.0)),
            Effect::Unchanged => ("unchanged", None),
            Effect::ConditionFailed => ("condition_failed", None),
            Effect::Refused(kind) => {
                line.fields["reason"] = kind.uri().rsplit(':').next().into();
                ("refused", None)
            }
            Effect::Unknown => ("unknown", None),
        };
        (line.fields["outcome"], line.fields["version"]) = (outcome.into(), version.into());
    }

    pub(super) fn of_operation(caller: &Caller, operation: &Operation) -> Self {
        match operation {
            Operation::Put { key, .. } => Self::begin(caller, [(key, "put")]),
            Operation::Delete { key, .. } => Self::begin(caller, [(key, "delete")]),
            Operation::Batch { .. } => Self::begin(caller, operation.keys().into_iter().map(|key| (key, "mixed"))),
        }
    }

    /// Writes the line for `answer`, and returns the answer.
    pub(super) fn end_write(self, answer: Result<WriteReply, Problem>) -> Result<WriteReply, Problem> {
        self.end(match answer.as_ref().map(|reply| &reply.outcome) {
            Ok(Outcome::Written { version, .. } | Outcome::Deleted { version }) => Effect::Applied(*version),
            Ok(Outcome::NotFound) => Effect::Unchanged,
            Ok(Outcome::ConditionFailed { .. }) => Effect::ConditionFailed,
            Ok(Outcome::IdempotencyMismatch) => Effect::Refused(Kind::IdempotencyMismatch),
            Ok(_) => Effect::Unknown,
            Err(problem) => problem.into(),
        });
        answer
    }

    /// Starts to audit the branches `then` and `else`.
    pub(crate) fn of_branches(caller: &Caller, transaction: &Transaction) -> [Self; 2] {
        [&transaction.then, &transaction.otherwise].map(|actions| {
            let writes = actions.iter().filter_map(|(key, action)| match action {
                Action::Get => None,
                Action::Delete => Some((key, "delete")),
                Action::Add { .. } => Some((key, "add")),
                Action::Put { .. } | Action::BoundPut { .. } | Action::ExtendedPut { .. } => Some((key, "put")),
            });
            Self::begin(caller, writes)
        })
    }

    /// Writes the lines of a transaction. `else` has no line if the conditions held.
    pub(crate) fn end_branches([then, mut otherwise]: [Self; 2], answer: &Result<TxnResult, Problem>) {
        let effect = match answer {
            Ok(TxnResult { version: Some(version), replayed: true, .. }) => Effect::Replayed(*version),
            Ok(result) => result.version.map_or(Effect::Unchanged, Effect::Applied),
            Err(problem) => problem.into(),
        };
        let held = answer.as_ref().ok().map(|result| result.failed.is_none());
        then.end(if held == Some(false) { Effect::ConditionFailed } else { effect });
        otherwise.0.take_if(|_| held == Some(true));
        otherwise.end(effect);
    }
}

impl Drop for WriteAudit {
    fn drop(&mut self) {
        if let Some(line) = &self.0 {
            line.caller.audit_write(&Vec::from_iter(line.keys.iter().map(|key| &key.bytes()[..])), &line.fields);
        }
    }
}
