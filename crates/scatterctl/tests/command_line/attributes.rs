//! Invalid input and failures of the options for metadata, bindings and snapshots.

use super::{Server, text};

#[tokio::test]
async fn contradictory_options_and_invalid_metadata_send_nothing() {
    let server = Server::start().await;
    let session = format!("put k v --session {}", "1".repeat(32));
    for (line, option) in [
        ("put k v --on-end keep", "--session"),
        ("put k v --on-end keep --ttl 1s", "--on-end"),
        ("put k v --retain-session --ttl 1s", "--retain-session"),
        (&format!("{session} --retain-session"), "--retain-session"),
        (&format!("{session} --on-end soon"), "--on-end"),
        ("scan p/ --snapshot --limit 1", "--limit"),
        ("scan p/ --after 1 --reverse", "--reverse"),
        ("scan p/ --wait 1s", "--after"),
        ("scan p/ --wait 1s --limit 1", "--wait"),
    ] {
        let run = server.run(&Vec::from_iter(line.split(' ')), b"").await;
        assert!(run.status.code() == Some(2) && text(&run.stderr).contains(option), "{line}: {run:?}");
    }
    for (fields, message) in [
        (r#""meta":"a","meta_base64":"YQ==""#, "mutually exclusive"),
        (r#""meta_base64":"?""#, "`meta_base64`"),
        (&format!(r#""meta":"{}""#, "m".repeat(256)), "exceeds 255 bytes"),
    ] {
        let run = server.run(&["import"], format!(r#"{{"key":"k","value":"v",{fields}}}"#).as_bytes()).await;
        assert!(run.status.code() == Some(1) && text(&run.stderr).contains(message), "{run:?}");
    }
    assert!(server.seen.lock().is_empty());
}

#[tokio::test]
async fn failed_snapshot_prints_no_rows() {
    let server = Server::start().await;
    server.next(409, "", r#"{"type":"urn:scatter:problem:conflict"}"#);
    server.next(413, "", r#"{"type":"urn:scatter:problem:too-large"}"#);
    // A page without an index is not a snapshot.
    server.next_raw(200, &[("content-type", "application/json"), ("scatter-group", "1")], r#"{"keys":[]}"#);
    for code in [6, 1, 1] {
        let run = server.run(&["scan", "p/", "--snapshot", "-o", "json"], b"").await;
        assert!(run.status.code() == Some(code) && run.stdout.is_empty(), "{run:?}");
    }
}
