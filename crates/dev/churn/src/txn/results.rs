//! The counts and violations of the transaction workloads, and their part of the report.

use super::gateway::Failure;
use serde_json::{Value, json};

/// Maximum number of violations that are described, per workload.
const MAX_DETAILS: usize = 5;

/// The results of both workloads and of the final checks.
#[derive(Clone, Default, Debug)]
pub(crate) struct TxnResults {
    pub(super) bank: WorkloadResults,
    pub(super) lists: WorkloadResults,
    /// True if a final read failed.
    pub(super) unreadable: bool,
    /// Describes a node that still had intents or commit records at the end, or did not report them.
    pub(super) leftovers: Option<String>,
}

#[derive(Clone, Default, Debug)]
pub(super) struct WorkloadResults {
    pub committed: u64,
    pub condition_false: u64,
    pub rejected: u64,
    pub unknown: u64,
    /// Successful reads, without the final reads.
    pub reads: u64,
    pub failed_reads: u64,
    /// Number of sums or histories checked.
    pub checks: u64,
    /// Number of sums that were read from cuts.
    pub cuts: u64,
    /// Number of failed checks and unexpected replies.
    pub violations: u64,
    pub details: Vec<String>,
}

impl WorkloadResults {
    pub(super) fn count_write<T>(&mut self, outcome: &Result<T, Failure>) {
        match outcome {
            Ok(_) => self.committed += 1,
            Err(Failure::ConditionFalse) => self.condition_false += 1,
            Err(Failure::Rejected) => self.rejected += 1,
            Err(failure) => {
                self.unknown += 1;
                self.report_unexpected(failure);
            }
        }
    }

    pub(super) fn count_read<T>(&mut self, outcome: &Result<T, Failure>) {
        match outcome {
            Ok(_) => self.reads += 1,
            Err(failure) => {
                self.failed_reads += 1;
                self.report_unexpected(failure);
            }
        }
    }

    /// Records a violation if the failure is an unexpected reply.
    pub(super) fn report_unexpected(&mut self, failure: &Failure) {
        if let Failure::Unexpected(reply) = failure {
            self.violation(format!("unexpected reply: {reply}"));
        }
    }

    pub(super) fn violation(&mut self, detail: String) {
        self.violations += 1;
        if self.details.len() < MAX_DETAILS {
            self.details.push(detail);
        }
    }

    fn text(&self, checked: &str) -> String {
        let Self { committed, condition_false, rejected, unknown, reads, failed_reads, checks, violations, .. } = self;
        format!(
            "{committed} committed, {condition_false} with a false condition, {rejected} rejected, {unknown} unknown; \
             {reads} of {} reads answered; {checks} {checked} checked, {violations} violations",
            reads + failed_reads
        )
    }

    fn json(&self) -> Value {
        json!({
            "committed": self.committed, "condition_false": self.condition_false, "rejected": self.rejected,
            "unknown": self.unknown, "reads": self.reads, "failed_reads": self.failed_reads, "checks": self.checks,
            "cuts": self.cuts, "violations": self.violations,
        })
    }
}

impl TxnResults {
    /// Returns the reasons why the transactions fail the run.
    pub(crate) fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for (name, results) in [("bank", &self.bank), ("list-append", &self.lists)] {
            if results.violations > 0 {
                failures.push(format!("the {name} workload has {} violations", results.violations));
            }
            if [results.committed, results.reads, results.checks].contains(&0) {
                failures.push(format!("the {name} workload lacks a commit or a read, so the run is inconclusive"));
            }
        }
        failures.extend(self.unreadable.then(|| "accounts or lists are unreadable".to_owned()));
        failures.extend(self.leftovers.iter().map(|what| format!("transactions were not cleaned up: {what}")));
        failures
    }

    /// Returns the descriptions of the first violations.
    pub(crate) fn details(&self) -> impl Iterator<Item = &String> {
        self.bank.details.iter().chain(&self.lists.details)
    }

    /// Returns the report's rows, as pairs of label and text.
    pub(crate) fn rows(&self) -> [(&'static str, String); 3] {
        let sums = if self.bank.cuts == 0 { "sums".into() } else { format!("sums ({} from cuts)", self.bank.cuts) };
        [
            ("bank transfers", self.bank.text(&sums)),
            ("list appends", self.lists.text("histories")),
            ("intents and commit records", self.leftovers.clone().unwrap_or_else(|| "none at the end".into())),
        ]
    }

    pub(crate) fn json(&self) -> Value {
        json!({
            "bank": self.bank.json(), "lists": self.lists.json(), "unreadable": self.unreadable,
            "leftovers": self.leftovers,
        })
    }
}
