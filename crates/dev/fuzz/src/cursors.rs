//! Fuzzes the cursors of scans, watches and cuts. Their checksums are not secret, so a client can forge any cursor.

#![no_main]

use bytes::Bytes;
use scatter_core::codec::{Decode as _, Encode as _};
use scatter_core::cut::{CutCursor, CutId};
use scatter_core::ring::{Key, Position};
use scatter_core::scan::Scan;
use scatter_core::types::ClusterId;
use scatter_core::watch::{Abbreviation, Cursor, MAX_CURSOR_BYTES, WatchSpec};

const CLUSTER: ClusterId = ClusterId(1);

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let input = Bytes::copy_from_slice(input);
    for scan in [Scan::all(), Scan::prefix(Bytes::from_static(b"folder/")).expect("the prefix is valid")] {
        check_scan(&scan, &input);
        check_scan(&scan.clone().reversed(), &input);
        check_watch(&WatchSpec::new(scan, false).expect("the range is valid"), &input);
    }
    drop(CutCursor::from_token(CutId { request: 0, attempt: 0 }, &input));
    if let Ok(cursor) = CutCursor::from_all(input) {
        let decoded = CutCursor::from_token(cursor.id, &cursor.token());
        assert_eq!(decoded, Some(cursor).filter(CutCursor::is_well_formed));
    }
});

fn check_scan(scan: &Scan, input: &Bytes) {
    let near = Bytes::from([&scan.edge().0[..], input].concat());
    let forged = [input.clone(), near].map(|at| scan.cursor(&scan.cut_at(Position(at))));
    for rest in forged.iter().map(Vec::as_slice).chain([&input[..]]).filter_map(|cursor| scan.resume(cursor).ok()) {
        let widens = |key: &Key| rest.contains(key) && !scan.contains(key);
        assert!(!Key::new(input.clone()).is_ok_and(|key| widens(&key)), "a cursor leads outside the scan's range");
        assert!(scan.resume(&scan.cursor(&rest)).is_ok_and(|again| again.edge() == rest.edge()));
    }
}

fn check_watch(spec: &WatchSpec, input: &Bytes) {
    drop(Cursor::decode(input, CLUSTER, spec));
    let Ok(forged) = Cursor::from_all(input.clone()) else { return };
    assert_eq!(forged.to_bytes(), input);
    if let Ok(cursor) = Cursor::decode(&forged.encode_in_full(CLUSTER, spec), CLUSTER, spec) {
        assert_eq!(cursor, forged);
        let id = cursor.abbreviated(spec);
        assert!(id.encode_in_full(CLUSTER, spec).len() <= MAX_CURSOR_BYTES);
        drop(Abbreviation::of(&id, spec).and_then(|short| short.expand(spec, std::iter::empty())));
        let _ = cursor.at(&Position::first());
    }
}
