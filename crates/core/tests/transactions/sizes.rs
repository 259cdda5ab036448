//! Transactions at their limits.

use crate::transactions::fixtures::{add, each, key, put};
use crate::transactions::ring::Ring;
use scatter_core::ring::{Key, MAX_KEY_BYTES};
use scatter_core::txn::{
    Action, Branch, InvalidTransaction, MAX_ADDS, MAX_STEPS, MAX_TRANSACTION_BYTES, OpErrorKind, OpResult, Transaction,
    TxnFailure,
};

#[test]
fn largest_transaction_is_written_read_and_deleted() {
    for (key_bytes, boundaries) in [(MAX_KEY_BYTES, 0), (MAX_KEY_BYTES, 2), (4, 0), (4, 20)] {
        let mut ring = Ring::new(&Vec::from_iter((1..=boundaries).map(|at| at * 900 / boundaries)));
        let value = |index: usize| vec![index as u8; (MAX_TRANSACTION_BYTES + index) / MAX_STEPS - key_bytes];
        let long_key = |index: usize| Key::new("x".repeat(key_bytes - 4) + &format!("{index:04}")).unwrap();
        let all = |action: &dyn Fn(usize) -> Action| Transaction {
            then: (0..MAX_STEPS).map(|index| (long_key(index), action(index))).collect(),
            ..Transaction::default()
        };
        let puts = all(&|index| put(value(index)));
        assert_eq!(puts.bytes(), MAX_TRANSACTION_BYTES);
        let version = ring.run(puts).unwrap().version.unwrap();
        let results = ring.run(all(&|_| Action::Get)).unwrap().results;
        assert_eq!(results.len(), MAX_STEPS);
        for (index, result) in results.into_iter().enumerate() {
            let OpResult::Got { row: Some(row) } = result else { panic!("key {index} is missing") };
            assert!(row.version == version && row.value == value(index), "key {index}");
        }
        let deleted = vec![OpResult::Deleted { existed: true }; MAX_STEPS];
        assert_eq!(ring.run(all(&|_| Action::Delete)).unwrap().results, deleted);
        ring.settle();
    }
}

#[test]
fn read_limit_is_exact_and_counts_all_groups() {
    for (boundaries, writes) in [(&[][..], false), (&[], true), (&[2, 4], false), (&[2, 4], true), (&[2, 9], true)] {
        let mut ring = Ring::new(boundaries);
        (0..4).for_each(|index| _ = ring.run(each(&[index], put(vec![7; MAX_TRANSACTION_BYTES / 4]))).unwrap());
        let mut reads = each(&[0, 1, 2, 3, 4], Action::Get);
        reads.then.extend(writes.then(|| (key(9), add(1))));
        // The branch that does not run may exceed the limit.
        reads.otherwise = each(&[0; 5], Action::Get).then;
        let bytes = |result: &OpResult| if let OpResult::Got { row: Some(row) } = result { row.value.len() } else { 0 };
        assert_eq!(ring.run(reads.clone()).unwrap().results.iter().map(bytes).sum::<usize>(), MAX_TRANSACTION_BYTES);
        ring.run(each(&[4], put("x"))).unwrap();
        let Err(TxnFailure::Operation(Branch::Then, error)) = ring.run(reads) else { panic!("the limit was ignored") };
        assert_eq!((error.kind, ring.records().0), (OpErrorKind::ReadsTooLarge, 0));
        assert_eq!(ring.values(&[9]), [if writes { "1" } else { "-" }]);
    }
}

#[test]
fn transactions_beyond_the_limits_are_invalid() {
    let adds = |count| each(&Vec::from_iter(0..count), add(1));
    assert_eq!(Ring::new(&[64]).run(adds(MAX_ADDS)).unwrap().results, vec![OpResult::Added { number: 1 }; MAX_ADDS]);
    let large = put(vec![0; MAX_TRANSACTION_BYTES + 1 - key(0).bytes().len()]);
    for (transaction, error) in [
        (Transaction::default(), InvalidTransaction::Empty),
        (adds(MAX_ADDS + 1), InvalidTransaction::TooManyAdds(MAX_ADDS + 1)),
        (each(&[0; MAX_STEPS + 1], Action::Get), InvalidTransaction::TooManySteps(MAX_STEPS + 1)),
        (each(&[0], large), InvalidTransaction::TooLarge(MAX_TRANSACTION_BYTES + 1)),
        (each(&[1, 2, 1], add(1)), InvalidTransaction::WrittenTwice { branch: Branch::Then, first: 0, second: 2 }),
    ] {
        assert_eq!(transaction.validate(), Err(error));
    }
}
