//! The bank workload: transfers between accounts, and reads of all accounts.

use super::gateway::{Failure, Gateway};
use super::lock;
use super::results::WorkloadResults;
use scatter_sim::random::Random;
use serde_json::{Value, json};
use std::sync::Mutex;

const ACCOUNTS: usize = 10;
const OPENING_BALANCE: i64 = 100;
const TOTAL: i64 = ACCOUNTS as i64 * OPENING_BALANCE;
/// The largest transfer. It is large enough that accounts often lack the funds.
const MAX_AMOUNT: u64 = 60;
/// Share of the requests that read all accounts.
const READ_PERMILLE: u32 = 300;

pub(super) struct Bank {
    keys: [String; ACCOUNTS],
    /// The lowest and highest possible balance of each account. They differ by the transfers of unknown outcome.
    ledger: Mutex<[(i64, i64); ACCOUNTS]>,
    results: Mutex<WorkloadResults>,
}

impl Bank {
    /// Creates the accounts. A retry is safe, because only one attempt can take effect.
    pub(super) fn open(gateway: &mut Gateway<'_>) -> Result<Self, Failure> {
        let keys: [String; ACCOUNTS] = std::array::from_fn(|account| format!("account-{account}"));
        let puts = keys.each_ref().map(|key| json!({ "op": "put", "key": key, "value": OPENING_BALANCE.to_string() }));
        match gateway.write(&[json!({ "key": keys[0], "exists": false })], &puts) {
            Ok(_) | Err(Failure::ConditionFalse) => {
                let ledger = Mutex::new([(OPENING_BALANCE, OPENING_BALANCE); ACCOUNTS]);
                Ok(Self { keys, ledger, results: Mutex::default() })
            }
            Err(failure) => Err(failure),
        }
    }

    /// Makes one transfer, or reads and checks all accounts.
    pub(super) fn step(&self, gateway: &mut Gateway<'_>, random: &mut Random) {
        if random.permille(READ_PERMILLE) {
            let balances = self.audit(gateway);
            lock(&self.results).count_read(&balances);
        } else {
            self.transfer(gateway, random);
        }
    }

    fn transfer(&self, gateway: &mut Gateway<'_>, random: &mut Random) {
        let from = random.index(ACCOUNTS);
        let to = (from + 1 + random.index(ACCOUNTS - 1)) % ACCOUNTS;
        let amount = random.between(1, MAX_AMOUNT).cast_signed();
        let changes = [(from, -amount), (to, amount)];
        let adds = changes.map(|(account, by)| json!({ "op": "add", "key": self.keys[account], "by": by }));
        let outcome = gateway.write(&[json!({ "key": self.keys[from], "at_least": amount })], &adds);
        lock(&self.results).count_write(&outcome);
        if let Ok(sums) = &outcome
            && !sums.iter().all(|sum| sum["number"].as_i64().is_some_and(is_possible))
        {
            lock(&self.results).violation(format!("a transfer left an impossible balance: {}", json!(sums)));
        }
        let mut ledger = lock(&self.ledger);
        for (account, by) in changes {
            let (low, high) = ledger[account];
            ledger[account] = match outcome {
                Ok(_) => (low + by, high + by),
                Err(Failure::ConditionFalse | Failure::Rejected) => (low, high),
                Err(Failure::Unknown | Failure::Unexpected(_)) => (low + by.min(0), high + by.max(0)),
            };
        }
    }

    /// Reads all accounts in one transaction, and checks the balances and their sum.
    fn audit(&self, gateway: &mut Gateway<'_>) -> Result<Vec<i64>, Failure> {
        self.check("a read", &gateway.read(&self.keys)?)
    }

    /// Like [`Self::audit`], but reads the accounts from a new cut.
    pub(super) fn audit_cut(&self, gateway: &mut Gateway<'_>) -> Result<(), Failure> {
        let balances = gateway.read_from_cut(&self.keys).and_then(|rows| self.check("a cut", &rows));
        balances.inspect_err(|failure| lock(&self.results).report_unexpected(failure))?;
        lock(&self.results).cuts += 1;
        Ok(())
    }

    pub(super) fn audit_backup(&self, rows: &[Value]) {
        let row = |key: &String| rows.iter().find(|row| row["key"] == *key).cloned().unwrap_or_default();
        if let Err(failure) = self.check("a backup", &self.keys.each_ref().map(row)) {
            lock(&self.results).report_unexpected(&failure);
        }
    }

    fn check(&self, source: &str, rows: &[Value]) -> Result<Vec<i64>, Failure> {
        let balances: Option<Vec<i64>> = rows.iter().map(|row| row["value"].as_str()?.parse().ok()).collect();
        let balances = balances.ok_or_else(|| Failure::Unexpected(format!("a balance is missing: {}", json!(rows))))?;
        let mut results = lock(&self.results);
        results.checks += 1;
        if !balances.iter().copied().all(is_possible) {
            results.violation(format!("{source} returned an impossible balance: {balances:?}"));
        } else if balances.iter().sum::<i64>() != TOTAL {
            results.violation(format!("the balances of {source} do not add up to {TOTAL}: {balances:?}"));
        }
        Ok(balances)
    }

    /// Checks the balances against the ledger, after the clients have stopped. The sum alone does not reveal a transfer
    /// that was lost or applied twice.
    pub(super) fn finish(&self, gateway: &mut Gateway<'_>) -> Result<(), Failure> {
        let balances = self.audit(gateway).inspect_err(|failure| lock(&self.results).report_unexpected(failure))?;
        let ledger = *lock(&self.ledger);
        for ((key, balance), (low, high)) in self.keys.iter().zip(balances).zip(ledger) {
            if !(low..=high).contains(&balance) {
                lock(&self.results).violation(format!("{key} holds {balance}, but its transfers give {low} to {high}"));
            }
        }
        Ok(())
    }

    pub(super) fn results(&self) -> WorkloadResults {
        lock(&self.results).clone()
    }
}

fn is_possible(balance: i64) -> bool {
    (0..=TOTAL).contains(&balance)
}
