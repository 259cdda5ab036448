//! The reads and buffered writes of one run of a closure, and the view of the store that they give it.

use super::{Branch, If, InvalidTransaction, MAX_RANGE_KEYS, MAX_RANGES, MAX_STEPS, Op, OpErrorKind, Txn, TxnError};
use bytes::Bytes;
use scatter_protocol::command::Found;
use scatter_protocol::ring::Key;
use scatter_protocol::scan::{Page, Scan};
use scatter_protocol::txn::{Action, Seen, Span};
use std::collections::BTreeMap;

#[derive(Default, Debug)]
pub(super) struct Accesses {
    reads: BTreeMap<Key, Option<Found>>,
    pages: Vec<Seen>,
    writes: BTreeMap<Key, Action>,
}

impl Accesses {
    /// Returns true if the key's value depends on the store, and the run has not read it.
    pub(super) fn needs_read(&self, key: &Key) -> bool {
        !self.reads.contains_key(key) && matches!(self.writes.get(key), None | Some(Action::Add { .. }))
    }

    pub(super) fn note_read(&mut self, key: &Key, found: Option<Found>) -> Result<(), InvalidTransaction> {
        if self.reads.len() >= MAX_STEPS && !self.reads.contains_key(key) {
            return Err(InvalidTransaction::TooManySteps(MAX_STEPS + 1));
        }
        // A concurrent read of the same key may have finished first. Both must return the value that is validated.
        self.reads.entry(key.clone()).or_insert(found);
        Ok(())
    }

    /// Returns the value of a key that needs no read.
    pub(super) fn get(&self, key: &Key) -> Result<Option<Bytes>, TxnError> {
        self.after_writes(key, self.reads.get(key).and_then(Option::as_ref).map(|found| found.value.clone()))
    }

    /// Records the first page of `scan`, and returns up to `limit` of its rows as the run sees them.
    pub(super) fn note_page(
        &mut self,
        scan: &Scan,
        page: &Page,
        limit: usize,
        keys_only: bool,
    ) -> Result<Vec<(Key, Bytes)>, TxnError> {
        let mut seen = Seen::of_page(scan, page).ok_or(InvalidTransaction::RangeOutsidePartition)?;
        let mut stored: BTreeMap<Key, Option<Bytes>> =
            self.writes_in(&seen.span).map(|(key, _)| (key.clone(), None)).collect();
        stored.extend(page.rows.iter().filter_map(|row| {
            Some((Key::new(row.key.to_vec()).ok()?, Some(Bytes::copy_from_slice(row.value.unwrap_or_default()))))
        }));
        let (mut rows, mut failure) = (Vec::new(), None);
        while rows.len() < limit
            && let Some((key, value)) = if scan.is_reverse() { stored.pop_last() } else { stored.pop_first() }
        {
            // Without values, only the existence of a sum matters.
            match self.after_writes(&key, value.filter(|_| !keys_only || !self.writes.contains_key(&key))) {
                Ok(value) => rows.extend(value.map(|value| (key, value))),
                Err(error) => {
                    // An impossible sum depends on the page, which must therefore still be validated.
                    failure = Some(error);
                    break;
                }
            }
        }
        // Changes beyond the last row cannot affect a scan that has reached its limit.
        if let Some((last, _)) = rows.last().filter(|_| rows.len() == limit)
            && let Some(shorter) = Seen::empty(&scan.ending_at(scan.around(last).1))
        {
            seen = shorter;
            let (start, end) = (&seen.span.start.bytes()[..], &seen.span.end.bytes()[..]);
            for row in page.rows.iter().filter(|row| start <= row.key && row.key < end) {
                seen.contents.include(row.key, row.version);
            }
        }
        if seen.span.start < seen.span.end && !self.pages.contains(&seen) {
            let keys: u64 = self.pages.iter().chain([&seen]).map(|seen| u64::from(seen.contents.keys)).sum();
            if self.pages.len() >= MAX_RANGES || keys > MAX_RANGE_KEYS {
                return Err(InvalidTransaction::RangesTooLarge.into());
            }
            self.pages.push(seen);
        }
        failure.map_or(Ok(rows), Err)
    }

    pub(super) fn deletes_in(&self, span: &Span) -> usize {
        self.writes_in(span).filter(|(_, action)| matches!(action, Action::Delete)).count()
    }

    pub(super) fn write(&mut self, key: Key, action: Action) {
        self.writes.insert(key, action);
    }

    /// Combines an add with the run's earlier write of the key. `ttl_ms` applies only if the add creates the key.
    pub(super) fn add(&mut self, key: &Key, by: i64, ttl_ms: Option<u64>) -> Result<(), TxnError> {
        let action = match self.writes.get(key) {
            None => Action::Add { by, ttl_ms },
            Some(Action::Add { by: earlier, ttl_ms }) => {
                let by = earlier.checked_add(by).ok_or_else(|| self.failed_add(key, OpErrorKind::Overflow))?;
                Action::Add { by, ttl_ms: *ttl_ms }
            }
            Some(Action::Put { value, ttl_ms }) => {
                Action::Put { value: self.sum(key, Some(value), by)?, ttl_ms: *ttl_ms }
            }
            Some(Action::ExtendedPut { value, meta, lifetime }) => {
                Action::ExtendedPut { value: self.sum(key, Some(value), by)?, meta: meta.clone(), lifetime: *lifetime }
            }
            Some(_) => Action::Put { value: self.sum(key, None, by)?, ttl_ms },
        };
        self.write(key.clone(), action);
        Ok(())
    }

    /// Returns the transaction that validates the reads, and applies the writes if `keeps_writes`. A single read needs
    /// none. The list has the key of each condition (for a range, its start) if the run also writes what it tests.
    pub(super) fn into_txn(mut self, keeps_writes: bool) -> Option<(Txn, Vec<Option<Key>>)> {
        if !keeps_writes {
            self.writes.clear();
        }
        if self.writes.is_empty() && self.reads.len() + self.pages.len() <= 1 {
            return None;
        }
        let keys = self.reads.keys().map(|key| self.writes.contains_key(key).then(|| key.clone()));
        let starts = self.pages.iter().map(|seen| self.writes_in(&seen.span).next().map(|_| seen.span.start.clone()));
        let updated = keys.chain(starts).collect();
        let unchanged = self.reads.iter().map(|(key, found)| match found {
            Some(found) => If::version(key, found.version),
            None => If::absent(key),
        });
        let txn = Txn::new().when(unchanged).when(self.pages.into_iter().map(If::range));
        Some((txn.then(self.writes.into_iter().map(|(key, action)| Op(key, action))), updated))
    }

    fn writes_in(&self, span: &Span) -> std::collections::btree_map::Range<'_, Key, Action> {
        self.writes.range(span.start.clone()..span.end.clone())
    }

    fn after_writes(&self, key: &Key, stored: Option<Bytes>) -> Result<Option<Bytes>, TxnError> {
        match self.writes.get(key) {
            None => Ok(stored),
            Some(Action::Add { by, .. }) => self.sum(key, stored.as_ref(), *by).map(Some),
            Some(action) => Ok(action.value().cloned()),
        }
    }

    fn sum(&self, key: &Key, value: Option<&Bytes>, by: i64) -> Result<Bytes, TxnError> {
        let number = value.map_or(Some(0), |value| str::from_utf8(value).ok()?.parse::<i64>().ok());
        let number = number.ok_or_else(|| self.failed_add(key, OpErrorKind::NotANumber))?;
        let sum = number.checked_add(by).ok_or_else(|| self.failed_add(key, OpErrorKind::Overflow))?;
        Ok(sum.to_string().into())
    }

    /// Returns the error that a commit of the writes so far would report.
    fn failed_add(&self, key: &Key, kind: OpErrorKind) -> TxnError {
        let index = self.writes.keys().take_while(|written| *written < key).count();
        TxnError::Operation { branch: Branch::Then, index, kind }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_protocol::scan::RowsBuilder;
    use scatter_protocol::time::LogTime;
    use scatter_protocol::types::Version;

    fn key(name: &str) -> Key {
        Key::new(name.to_owned()).unwrap()
    }

    fn put(value: &'static str, ttl_ms: Option<u64>) -> Action {
        Action::Put { value: value.into(), ttl_ms }
    }

    /// Returns a last page in which each key has the value 10.
    fn page(names: &[&str], keys_only: bool) -> Page {
        let mut rows = RowsBuilder::new(keys_only);
        names.iter().for_each(|name| rows.push(name.as_bytes(), Version(1), LogTime(1), None, b"10"));
        Page { rows: rows.finish(), rest: None }
    }

    #[test]
    fn scan_shows_own_writes_and_validates_up_to_its_last_row() {
        let (forward, stored) = (Scan::prefix("d/").unwrap(), ["d/a", "d/c", "d/e"]);
        let all = [("d/b", "new"), ("d/c", "15"), ("d/d", "-1"), ("d/e", "10")];
        for (scan, limit, expected, bounds, validated) in [
            (forward.clone(), 9, all.to_vec(), (&b"d/"[..], None), &stored[..]),
            (forward.clone(), 1, all[..1].to_vec(), (&b"d/"[..], Some(&b"d/b\0"[..])), &stored[..1]),
            (forward.reversed(), 2, vec![all[3], all[2]], (&b"d/d"[..], None), &stored[2..]),
        ] {
            for keys_only in [false, true] {
                let mut run = Accesses::default();
                run.write(key("d/a"), Action::Delete);
                run.write(key("d/b"), put("new", None));
                run.write(key("d0"), put("outside", None));
                run.add(&key("d/c"), 5, None).unwrap();
                run.add(&key("d/d"), -1, None).unwrap();
                let rows = run.note_page(&scan, &page(&stored, keys_only), limit, keys_only).unwrap();
                assert_eq!(rows.len(), expected.len());
                for ((found, value), (name, text)) in rows.iter().zip(&expected) {
                    assert!(*found == key(name) && (keys_only || &value[..] == text.as_bytes()), "{rows:?}");
                }
                let covered = Scan::between(Some(bounds.0), bounds.1).unwrap();
                assert_eq!(run.pages, [Seen::of_page(&covered, &page(validated, true)).unwrap()]);
            }
        }
    }

    #[test]
    fn adds_combine_with_earlier_writes_and_read_nothing() {
        let (mut run, [a, b, c, d]) = (Accesses::default(), ["a", "b", "c", "d"].map(key));
        run.write(b.clone(), put("40", Some(7)));
        run.write(c.clone(), Action::Delete);
        run.write(d.clone(), put("text", None));
        [&a, &a, &b, &c].into_iter().for_each(|key| run.add(key, 2, None).unwrap());
        assert_eq!(run.add(&d, 1, None), Err(run.failed_add(&d, OpErrorKind::NotANumber)));
        assert_eq!(run.add(&a, i64::MAX, None), Err(run.failed_add(&a, OpErrorKind::Overflow)));
        assert!(run.needs_read(&a) && !run.needs_read(&b));
        let then = [Op::add(&a, 4), Op(b, put("42", Some(7))), Op::put(&c, "2"), Op::put(&d, "text")];
        assert_eq!(run.into_txn(true), Some((Txn::new().then(then), Vec::new())));
    }

    #[test]
    fn ttl_of_an_add_applies_only_if_it_creates_the_key() {
        let (mut run, [a, b, c, d, e]) = (Accesses::default(), ["a", "b", "c", "d", "e"].map(key));
        let with_meta = |value: &'static str| Op::from(crate::txn::Put::new(&e, value).meta("m"));
        run.add(&b, 1, None).unwrap();
        run.write(c.clone(), Action::Delete);
        run.write(d.clone(), put("40", None));
        run.write(e.clone(), with_meta("40").1);
        [&a, &b, &c, &d, &e].into_iter().for_each(|key| run.add(key, 2, Some(7)).unwrap());
        let created = Op(a, Action::Add { by: 2, ttl_ms: Some(7) });
        let then = [created, Op::add(&b, 3), Op(c, put("2", Some(7))), Op::put(&d, "42"), with_meta("42")];
        assert_eq!(run.into_txn(true), Some((Txn::new().then(then), Vec::new())));
    }

    #[test]
    fn page_that_makes_a_sum_impossible_is_validated() {
        let (mut run, counter) = (Accesses::default(), key("d/n"));
        run.note_read(&key("mode"), None).unwrap();
        run.add(&counter, i64::MAX, None).unwrap();
        let rows = run.note_page(&Scan::prefix("d/").unwrap(), &page(&["d/n"], false), 9, false);
        assert_eq!(rows, Err(run.failed_add(&counter, OpErrorKind::Overflow)));
        assert_eq!(run.into_txn(false).map(|(_, conditions)| conditions.len()), Some(2));
    }

    #[test]
    fn several_pages_are_validated_up_to_a_limit() {
        let scanned = |count: usize| {
            let mut run = Accesses::default();
            for nth in 0..count {
                run.note_page(&Scan::prefix(format!("d/{nth}/")).unwrap(), &page(&[], false), 1, false)?;
            }
            Ok::<_, TxnError>(run.into_txn(false).map(|(_, conditions)| conditions.len()))
        };
        let too_many = Err(InvalidTransaction::RangesTooLarge.into());
        assert_eq!([1, MAX_RANGES, MAX_RANGES + 1].map(scanned), [Ok(None), Ok(Some(MAX_RANGES)), too_many]);
    }
}
