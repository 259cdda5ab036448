//! The byte layouts of sessions in logs and stores, and of the cursors that users keep.

use crate::transactions::encodings::{layout, pin};
use scatter_core::attributes::{AttributeList, Attributes, Lifetime, OnEnd};
use scatter_core::codec::Decode;
use scatter_core::group::Expiry;
use scatter_core::group::session::{BindingRecord, SessionRecord};
use scatter_core::ring::Key;
use scatter_core::scan::{Rows, RowsBuilder, Scan};
use scatter_core::session::{Details, SessionCommand, SessionId, SessionRef};
use scatter_core::time::LogTime;
use scatter_core::txn::{Action, KeyRow, OpErrorKind, OpResult, Test, TxnCommand};
use scatter_core::types::{ClusterId, Version};
use scatter_core::watch::{Batch, Cursor, WatchSpec};
use xxhash_rust::xxh3::xxh3_64;

const ID: SessionId = SessionId { nonce: 1, created: Version(2) };

#[test]
fn commands_keep_their_layout() {
    let (session, keys, through) =
        (|| SessionRef { id: ID, owner: "u".into() }, || vec![Key::new("k").unwrap()], Version(3));
    let details = Details { creator: "c".into(), is_anonymous: false, is_permanent: true, note: "n".into() };
    for (command, expected) in [
        (SessionCommand::Open { nonce: 1, owner: "u".into(), ttl_ms: 9, details }, "21 8 1:8 'u 9:4 'c 0 1 'n"),
        (SessionCommand::Create { nonce: 1, owner: "u".into(), ttl_ms: 9 }, "21 1 1:8 'u 9:4"),
        (SessionCommand::KeepAlive { sessions: vec![session()] }, "21 2 1:4 1:8 2:8 'u"),
        (SessionCommand::End { session: session() }, "21 3 1:8 2:8 'u"),
        (SessionCommand::Inspect { session: session() }, "21 4 1:8 2:8 'u"),
        (SessionCommand::bind(session(), keys()), "21 5 1:8 2:8 'u 1:4 'k 0:8"),
        (SessionCommand::Revoke { id: ID, through, has_ended: true, keys: keys() }, "21 6 1:8 2:8 3:8 1 1:4 'k"),
        (SessionCommand::Unbind { id: ID, through, keys: keys() }, "21 7 1:8 2:8 3:8 1:4 'k"),
    ] {
        pin(TxnCommand::Session { command }, expected);
    }
    pin(Action::bound_put("v".into(), ID), "5 'v 1:8 2:8 0:8");
    pin((OpResult::Bound { created: true }, OpErrorKind::PermitRevoked), "6 1 4");
    pin(Expiry::Session { id: ID }, "3 1:8 2:8");
    pin(Expiry::Surplus, "4");
}

#[test]
fn records_keep_their_layout_and_position() {
    let session = SessionRecord { id: ID, owner: "u".into(), ttl_ms: 9, deadline: LogTime(7), has_ended: true };
    pin(session, "1:8 2:8 'u 9:4 7:8 1");
    pin(BindingRecord { id: ID, key: Key::new("k").unwrap(), permit: Version(3) }, "1:8 2:8 'k 3:8");
    pin(ID.key(), "'0000000000000001");
    assert_eq!("00000000000000010000000000000002".parse(), Ok(ID));
    assert!(["+0000000000000010000000000000002", "12"].iter().all(|text| text.parse::<SessionId>().is_err()));
}

#[test]
fn cursor_keeps_its_layout() {
    let (spec, marks) = (WatchSpec::new(Scan::all(), false).unwrap(), "1 1:4 0:4 1 7:8");
    let checksum = xxh3_64(&layout(&format!("5:16 0:4 0 0:4 0 {marks}"))).to_be_bytes();
    assert_eq!(Cursor::uniform(Version(7)).encode(ClusterId(5), &spec), [&layout(marks)[..], &checksum].concat());
}

#[test]
fn extended_puts_and_attributes_keep_their_layout() {
    let bound = |on_end| Lifetime::Bound { session: ID, permit: Version(3), on_end };
    for (lifetime, expected) in [
        (Lifetime::Unbound { ttl_ms: Some(9) }, "1 1 9:8"),
        (bound(OnEnd::Delete), "2 1:8 2:8 3:8 1"),
        (bound(OnEnd::Keep), "2 1:8 2:8 3:8 2"),
        (bound(OnEnd::Expire { ttl_ms: 9 }), "2 1:8 2:8 3:8 3 9:8"),
        (Lifetime::Retained, "3"),
    ] {
        pin(Action::ExtendedPut { value: "v".into(), meta: "m".into(), lifetime }, &format!("6 'v 'm {expected}"));
    }
    pin(Test::Meta { meta: "m".into() }, "6 'm");
    let attributes = Attributes::new(Some(Version(5)), "m".into(), Some(ID));
    let row = KeyRow { version: Version(7), modified: LogTime(8), ttl_ms: None, value: "v".into(), attributes };
    let mut rows = RowsBuilder::new(false);
    rows.push_with(&[3], row.version, row.modified, None, &[4], &row.attributes);
    pin(rows.finish(), "0 66:4 32769:2 1:4 7:8 8:8 0:8 3 4 32:2 2 1 5:8 'm 1 1:8 2:8");
    let (plain, attributes) =
        (Batch::new(None, Version(7), Vec::new()), [row.attributes.clone()].into_iter().collect());
    pin(plain.clone(), "0 7:8 0:4");
    pin(Batch { attributes, ..plain }, "2 1:4 0:4 2 1 5:8 'm 1 1:8 2:8 0 7:8 0:4");
    let kept: AttributeList = [row.attributes.clone().with_on_end(Some(OnEnd::Keep))].into_iter().collect();
    pin(
        Batch { attributes: kept, ..Batch::new(None, Version(7), Vec::new()) },
        "2 1:4 0:4 3 2 2 1 5:8 'm 1 1:8 2:8 0 7:8 0:4",
    );
    pin(row, "7:8 8:8 2 1 5:8 'm 1 1:8 2:8 0 'v");
}

#[test]
fn invalid_attributes_are_rejected() {
    let decodes = |list: &str| AttributeList::from_all(layout(list).into()).is_ok();
    assert!(decodes("2 2:4 0:4 2 0 'm 0 1:4 2 0 'm 0"));
    assert!(!decodes("2 1:4 0:4 3 2 2 0 'm 0"), "an unbound key has no on_end");
    let long = format!("2 1:4 0:4 2 0 '{} 0", "m".repeat(256));
    for list in ["2 0:4", "2 1:4 0:4", "2 1:4 0:4 2 0 ' 0", "2 2:4 1:4 2 0 'm 0 1:4 2 0 'm 0", &long] {
        assert!(!decodes(list), "{list}");
    }
    assert!(Rows::from_all(layout("0 35:4 32769:2 1:4 7:8 8:8 0:8 3 4 1:2 2").into()).is_err());
}
