//! Tracks the numbers that shared accounts may hold after a run. A counter is a single account.

/// The first balance of every account. No run is long enough to exhaust it.
pub(super) const OPENING_BALANCE: i64 = 1_000_000_000;

pub(super) struct Ledger {
    /// The lowest and highest possible balance of each account. They differ while an outcome is unknown.
    bounds: Vec<[i64; 2]>,
}

impl Ledger {
    pub(super) fn new(accounts: usize) -> Self {
        Self { bounds: vec![[OPENING_BALANCE; 2]; accounts] }
    }

    /// Records additions whose outcome is not yet known.
    pub(super) fn begin(&mut self, accounts: &[usize], amounts: &[i64]) {
        for (&account, &amount) in accounts.iter().zip(amounts) {
            self.bounds[account][usize::from(amount > 0)] += amount;
        }
    }

    /// Records the outcome of additions that have begun.
    pub(super) fn settle(&mut self, accounts: &[usize], amounts: &[i64], is_applied: bool) {
        for (&account, &amount) in accounts.iter().zip(amounts) {
            if is_applied {
                self.bounds[account][usize::from(amount < 0)] += amount;
            } else {
                self.bounds[account][usize::from(amount > 0)] -= amount;
            }
        }
    }

    /// Checks each balance. With several accounts, also checks that their sum is unchanged.
    pub(super) fn verify(&self, balances: &[i64]) -> Result<(), String> {
        let fits = |(balance, [low, high]): (&i64, &[i64; 2])| (low..=high).contains(&balance);
        if balances.len() != self.bounds.len() || !balances.iter().zip(&self.bounds).all(fits) {
            return Err(format!("the numbers are {balances:?}, but the replies imply {:?}", self.bounds));
        }
        let gain: i64 = balances.iter().map(|balance| balance - OPENING_BALANCE).sum();
        if balances.len() > 1 && gain != 0 {
            return Err(format!("the sum of the accounts changed by {gain}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_repeated_and_torn_transfers_are_detected() {
        let accepted = |outcome: Option<bool>| {
            let mut ledger = Ledger::new(2);
            ledger.begin(&[0, 1], &[-1, 1]);
            if let Some(is_applied) = outcome {
                ledger.settle(&[0, 1], &[-1, 1], is_applied);
            }
            [[0, 0], [-1, 1], [-2, 2], [-1, 0]]
                .map(|gains| ledger.verify(&gains.map(|gain| OPENING_BALANCE + gain)).is_ok())
        };
        assert_eq!(accepted(Some(true)), [false, true, false, false]);
        assert_eq!(accepted(Some(false)), [true, false, false, false]);
        assert_eq!(accepted(None), [true, true, false, false]);
    }
}
