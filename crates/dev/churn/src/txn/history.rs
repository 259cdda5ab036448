//! Records a list-append history in Jepsen's format, and checks it with the `adya` crate.

use super::gateway::Failure;
use adya::{Opts, Valid, Workload};
use serde_json::{Value, json};

/// The ID of a transaction within its history. It is also the element that the transaction appends.
pub(super) type TxnId = usize;

/// Invocations and completions, in real-time order. Each transaction counts as a separate process.
#[derive(Default)]
pub(super) struct History {
    events: Vec<Value>,
    /// The keys that each transaction appends to, by ID.
    appends: Vec<Vec<String>>,
    /// The first read of an element that no transaction had appended. `adya` does not look for these.
    garbage: Option<String>,
}

impl History {
    /// Records that a transaction is about to be sent.
    pub(super) fn invoke(&mut self, appends: Vec<String>) -> TxnId {
        let id = self.appends.len();
        self.appends.push(appends);
        self.push(id, "invoke", Vec::new());
        id
    }

    /// Records a commit, with the lists as they were before the transaction's own appends.
    pub(super) fn commit<'a>(&mut self, id: TxnId, reads: impl Iterator<Item = (&'a String, &'a [TxnId])>) {
        let mut steps = Vec::new();
        for (key, list) in reads {
            if !list.iter().all(|element| self.appends.get(*element).is_some_and(|keys| keys.contains(key))) {
                self.garbage.get_or_insert_with(|| format!("{key} has an element that was never appended: {list:?}"));
            }
            steps.push(json!(["r", key, list]));
        }
        self.push(id, "ok", steps);
    }

    /// Records a transaction without results. Its reads are left out: they are valid only if it committed, but `adya`
    /// would derive dependencies from them even if the outcome is unknown.
    pub(super) fn fail(&mut self, id: TxnId, failure: &Failure) {
        let kind = match failure {
            Failure::ConditionFalse | Failure::Rejected => "fail",
            Failure::Unknown | Failure::Unexpected(_) => "info",
        };
        self.push(id, kind, Vec::new());
    }

    fn push(&mut self, id: TxnId, kind: &str, mut steps: Vec<Value>) {
        steps.extend(self.appends[id].iter().map(|key| json!(["append", key, id])));
        self.events.push(json!({ "type": kind, "process": id, "value": steps }));
    }

    /// Removes the latest transaction, which must be a failed read that overlapped no other transaction.
    pub(super) fn forget_failed_read(&mut self) {
        self.events.truncate(self.events.len() - 2);
        self.appends.pop();
    }

    /// Checks for strict serializability. Returns false if the history has no dependencies to check. An error explains
    /// one anomaly of each type.
    pub(super) fn check(&self) -> Result<bool, String> {
        if let Some(garbage) = &self.garbage {
            return Err(garbage.clone());
        }
        let history = adya::History::from_json(&json!(self.events).to_string()).map_err(|error| error.to_string())?;
        let options = Opts { models: vec!["strict-serializable".into()], ..Opts::default() };
        let report = adya::check(&history, Workload::ListAppend, &options);
        match report.valid {
            Valid::True => Ok(true),
            Valid::Unknown if report.anomaly_types == ["empty-transaction-graph"] => Ok(false),
            Valid::False | Valid::Unknown => {
                let examples = report.anomalies.values().filter_map(|anomalies| anomalies.first());
                let lines: Vec<_> = examples.map(|found| format!("{}: {}", found.kind, found.explanation)).collect();
                Err(lines.join("\n"))
            }
        }
    }
}
