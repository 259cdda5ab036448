//! The behaviour of one benchmark client before, during and after a run.

use std::cell::RefCell;
use std::ops::Range;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng as _, RngExt as _, SeedableRng as _};

use super::layout::{AWAY, GROUPS, HOME, Layout};
use super::ledger::{Ledger, OPENING_BALANCE};
use super::options::{BATCH_KEYS, Case, VALUE_BYTES};
use super::store::{Put, Row, Store};
use crate::measure::Failure;

/// Keys of each client in the cases without contention. This is etcd's limit of operations per transaction.
const OWN_KEYS: usize = 128;
const ACCOUNTS: usize = 10;

/// Returns the keys of a client. Shared keys contain `run`, so that a late write cannot affect another run.
pub(super) fn keys(case: Case, layout: &Layout, client: usize, run: u32) -> Vec<Bytes> {
    let shared = |index: usize| layout.key((HOME + index) % GROUPS, &format!("{run:08x}-{index}"));
    let own = |group, index: usize| layout.key(group, &format!("{}-{client:03}-{index:03}", case as u8));
    match case {
        Case::Counter => vec![shared(0)],
        Case::Transfers => (0..ACCOUNTS).map(shared).collect(),
        Case::TwoGroups | Case::LoneTwoGroups => {
            (0..OWN_KEYS).map(|index| own([AWAY, HOME][index % 2], index)).collect()
        }
        Case::OneGroup | Case::LonePut | Case::BatchGet | Case::BatchPut => {
            (0..OWN_KEYS).map(|index| own(HOME, index)).collect()
        }
    }
}

pub(super) struct Client {
    pub store: Store,
    pub keys: Vec<Bytes>,
    case: Case,
    /// The version of each key, if it is known.
    versions: Vec<Option<u64>>,
    rng: SmallRng,
}

impl Client {
    pub(super) fn new(case: Case, store: Store, keys: Vec<Bytes>) -> Self {
        Self { case, store, versions: vec![None; keys.len()], keys, rng: SmallRng::from_rng(&mut rand::rng()) }
    }

    /// Reads the versions of the keys, or creates the keys if they are absent.
    pub(super) async fn prepare(&mut self) -> Result<(), Failure> {
        match self.refresh().await {
            Err(Failure::WrongValue) => self.write(0..self.keys.len(), false).await,
            outcome => outcome,
        }
    }

    /// Performs one operation. Returns false if `retry` gave up after a conflict.
    pub(super) async fn step(
        &mut self,
        ledger: &RefCell<Ledger>,
        retry: impl FnMut() -> bool,
    ) -> Result<bool, Failure> {
        match self.case {
            Case::OneGroup | Case::TwoGroups | Case::LoneTwoGroups => {
                let pair = self.adjacent(2);
                if self.versions[pair.clone()].contains(&None) {
                    self.refresh().await?;
                }
                self.write(pair, true).await?;
            }
            Case::LonePut => {
                let (index, value) = (self.adjacent(1).start, self.value());
                self.versions[index] = None;
                self.store.put(self.keys[index].clone(), value).await?;
            }
            Case::BatchPut => {
                let batch = self.adjacent(BATCH_KEYS);
                self.write(batch, false).await?;
            }
            Case::BatchGet => {
                let batch = self.adjacent(BATCH_KEYS);
                let rows = self.store.read(&self.keys[batch.clone()]).await?;
                if !is_current(&rows, &self.versions[batch]) {
                    return Err(Failure::WrongValue);
                }
            }
            Case::Counter => return self.add(&[0], &[1], ledger, retry).await,
            Case::Transfers => {
                let from = self.rng.random_range(0..ACCOUNTS);
                let to = (from + self.rng.random_range(1..ACCOUNTS)) % ACCOUNTS;
                return self.add(&[from, to], &[-1, 1], ledger, retry).await;
            }
        }
        Ok(true)
    }

    /// Checks that the stored data matches the replies.
    pub(super) async fn verify(&mut self, ledger: &Ledger) -> Result<(), String> {
        let rows = self.store.read(&self.keys).await.map_err(|reason| format!("reading the keys back: {reason}"))?;
        if self.case.is_contended() {
            ledger.verify(&rows.iter().filter_map(|row| row.number).collect::<Vec<_>>())
        } else if is_current(&rows, &self.versions) {
            Ok(())
        } else {
            Err("a key differs from its last acknowledged write".to_owned())
        }
    }

    async fn refresh(&mut self) -> Result<(), Failure> {
        self.versions = self.store.read(&self.keys).await?.iter().map(|row| Some(row.version)).collect();
        Ok(())
    }

    async fn write(&mut self, indices: Range<usize>, is_conditional: bool) -> Result<(), Failure> {
        let put = |index: usize| Put {
            key: self.keys[index].clone(),
            value: self.value(),
            if_version: self.versions[index].take().filter(|_| is_conditional),
        };
        let puts = indices.clone().map(put).collect();
        let version = self.store.write(puts).await?;
        self.versions[indices].fill(Some(version));
        Ok(())
    }

    async fn add(
        &mut self,
        accounts: &[usize],
        amounts: &[i64],
        ledger: &RefCell<Ledger>,
        retry: impl FnMut() -> bool,
    ) -> Result<bool, Failure> {
        let keys: Vec<_> = accounts.iter().map(|&account| self.keys[account].clone()).collect();
        ledger.borrow_mut().begin(accounts, amounts);
        let is_applied = self.store.add(&keys, amounts, retry).await?;
        ledger.borrow_mut().settle(accounts, amounts, is_applied);
        Ok(is_applied)
    }

    /// Chooses `count` adjacent keys.
    fn adjacent(&mut self, count: usize) -> Range<usize> {
        let first = self.rng.random_range(0..=self.keys.len() - count);
        first..first + count
    }

    fn value(&mut self) -> Bytes {
        if self.case.is_contended() {
            return OPENING_BALANCE.to_string().into();
        }
        let mut value = vec![0; VALUE_BYTES];
        self.rng.fill_bytes(&mut value);
        for byte in &mut value {
            // Each byte becomes one of 64 characters that JSON does not escape.
            let letter = b'0' + *byte % 64;
            *byte = if letter == b'\\' { b'z' } else { letter };
        }
        value.into()
    }
}

fn is_current(rows: &[Row], versions: &[Option<u64>]) -> bool {
    rows.iter()
        .zip(versions)
        .all(|(row, known)| row.bytes == VALUE_BYTES && known.is_none_or(|known| known == row.version))
}
