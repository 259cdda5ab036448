//! Tests the bulk commands: rate limits, truncated exports, export files and unsupported input formats.

use super::coordination::Run;
use super::{Server, text};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

const PROBLEM: &str = r#"{"type":"urn:scatter:problem:some","detail":"D","outcome":"not_applied"}"#;

/// Returns a row in the export format of the first release.
fn row(key: char) -> String {
    format!(r#"{{"key":"{key}","version":1,"modified":"2026-01-01T00:00:00Z","bytes":2,"ttl_ms":null,"value":"é"}}"#)
}

fn mode(path: &Path) -> u32 {
    path.metadata().expect("a file").permissions().mode() & 0o777
}

impl Server {
    /// Queues a scan page as a response. Each character of `keys` becomes one key in the page.
    pub(super) fn page(&self, keys: &str, cursor: Option<&str>) {
        let rows: Vec<_> = keys.chars().map(row).collect();
        let body = format!(r#"{{"keys":[{}],"cursor":{}}}"#, rows.join(","), json!(cursor));
        self.next_raw(200, &[("scatter-group", "1"), ("content-type", "application/json")], body);
    }

    pub(super) fn reject(&self, status: u16, retry_after: &str, times: usize) {
        let headers = [("content-type", "application/problem+json"), ("retry-after", retry_after)];
        (0..times).for_each(|_| self.next_raw(status, &headers, PROBLEM));
    }

    pub(super) fn accept(&self, writes: usize) {
        (0..writes).for_each(|_| self.next(201, "\"1\"", ""));
    }

    /// Runs a command, checks its exit code and drops unused responses. Returns standard output and standard error.
    pub(super) async fn expect(&self, code: i32, line: &[&str], input: impl AsRef<[u8]>) -> (String, String) {
        let run = self.run(line, input.as_ref()).await;
        assert_eq!(run.status.code(), Some(code), "{line:?} < {:?}: {run:?}", text(input.as_ref()));
        self.answers.lock().clear();
        (text(&run.stdout), text(&run.stderr))
    }

    async fn export(&self, keys: &str) -> String {
        self.page(keys, None);
        self.expect(0, &["export", "--no-snapshot"], "").await.0
    }
}

#[tokio::test]
async fn bulk_commands_survive_rate_limits_and_empty_pages() {
    let server = Server::start().await;
    let listing = || {
        server.reject(429, "0", 1);
        server.page("", Some("c1"));
        server.reject(429, "0", 7);
        server.page("a", Some("c2"));
    };
    for (line, expected) in
        [(&["export", "--no-snapshot"][..], server.export("a").await), (&["scan", "--keys-only"], "a\n".into())]
    {
        listing();
        server.page("", None);
        assert_eq!(server.expect(0, line, "").await.0, expected);
    }
    server.page("a", None);
    listing();
    server.reject(429, "0", 7);
    server.next(204, "", "");
    server.page("", None);
    assert_eq!(server.expect(0, &["delete", "--prefix", "a", "--yes"], "").await.0, "deleted 1 key\n");
    // Each 429 response lowers the concurrency limit. The import must still finish after 70 such responses.
    server.reject(429, "0", 70);
    server.accept(10);
    let lines: Vec<_> = ('0'..='9').map(row).collect();
    assert_eq!(server.expect(0, &["import"], lines.join("\n")).await.0, "imported 10 keys\n");
}

#[tokio::test]
async fn import_outlasts_an_overload() {
    let server = Server::start().await;
    let shed = r#"{"type":"urn:scatter:problem:overloaded","status":503,"outcome":"not_applied","retryable":true}"#;
    let headers = [("content-type", "application/problem+json"), ("retry-after", "0")];
    (0..20).for_each(|_| server.next_raw(503, &headers, shed));
    server.accept(1);
    assert_eq!(server.expect(0, &["import"], row('a')).await.0, "imported 1 key\n");
}

#[tokio::test]
async fn honours_retry_after() {
    let waits = async |status| {
        let (server, begun) = (Server::start().await, Instant::now());
        server.reject(status, "2", 1);
        server.export("a").await;
        assert!(begun.elapsed() >= Duration::from_secs(2), "{status}");
    };
    tokio::join!(waits(429), waits(503));
}

#[tokio::test]
async fn an_export_has_what_the_end_of_the_sessions_would_leave() {
    let server = Server::start().await;
    let bound = |key: &str| json!({ "key": key, "value": "old", "session": "1" });
    let scan = || {
        let rows = ["p/gone", "p/kept", "p/lock", "p/unbound", "p/week"].map(bound);
        let rows = [&rows[..], &[json!({ "key": "plain", "value": "old" })]].concat();
        let headers = [("scatter-group", "1"), ("content-type", "application/json")];
        server.next_raw(200, &headers, json!({ "keys": rows, "cursor": null }).to_string());
    };
    let put = |key, on_end| json!({ "key": key, "value": "new", "session": "1", "on_end": on_end });
    let changes = json!({ "changes": [
        put("p/gone", "keep"), put("p/kept", "keep"), put("p/lock", "delete"), put("p/other", "keep"),
        { "key": "p/unbound", "value": "new", "ttl_ms": 5 }, put("p/week", "604800000ms"),
        { "key": "p/gone", "deleted": "request" },
    ] });
    scan();
    let events = format!("event: reset\ndata: {{}}\n\nevent: changes\ndata: {changes}\n\nevent: live\ndata: {{}}\n\n");
    server.next_raw(200, &[("content-type", "text/event-stream")], events);
    let (lines, log) = server.expect(0, &["export", "--no-snapshot"], "").await;
    let rows = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    assert_eq!(
        Value::from_iter(rows.map(|row| json!([row["key"], row["value"], row["ttl_ms"]]))),
        json!([
            ["p/kept", "new", null],
            ["p/unbound", "new", 5],
            ["p/week", "new", 604_800_000],
            ["plain", "old", null]
        ])
    );
    assert!(!lines.contains("session") && log.starts_with("skipped 2 keys that the end of a session deletes"), "{log}");
    scan();
    let (_, log) = server.expect(0, &["export", "--no-snapshot", "--skip-session-keys"], "").await;
    assert_eq!(log, "skipped 5 keys with a session\nexported 1 key\n");
    server.page("a", None);
    assert_eq!(server.expect(0, &["export", "--no-snapshot"], "").await.1, "exported 1 key\n");
}

#[tokio::test]
async fn signal_frees_the_snapshot_even_while_the_output_blocks() {
    let mut run = Run::start(&["export"]).await;
    let headers = [("scatter-keys", "1"), ("content-type", "application/json")];
    let cut = json!({ "id": "c", "parts": [{ "cursor": "p" }] });
    run.call("POST /v1/cuts").await.reply(201, &headers, cut.to_string());
    let rows = json!([{ "key": "a", "value": "v" }, { "key": "b", "value": "v".repeat(1 << 20) }]);
    run.call("GET /v1/cuts/c").await.reply(200, &headers, json!({ "keys": rows, "cursor": "more" }).to_string());
    run.line().await;
    run.signal(libc::SIGTERM);
    run.call("DELETE /v1/cuts/c?prefix=").await.reply(204, &[], "");
    assert_eq!(run.finish().await.0.signal(), Some(libc::SIGTERM));
}

#[tokio::test]
async fn export_reads_a_snapshot_and_frees_it_even_after_a_failure() {
    let server = Server::start().await;
    let begin = || {
        server.seen.lock().clear();
        server.next(201, "", json!({ "id": "c", "parts": [{ "cursor": "p1" }, { "cursor": "p2" }] }).to_string());
    };
    let page = |rows: Value, cursor: Option<&str>| {
        let headers = [("scatter-keys", "1"), ("content-type", "application/json")];
        server.next_raw(200, &headers, json!({ "keys": rows, "cursor": cursor }).to_string());
    };
    let bound = |key: &str, on_end: &str| json!([{ "key": key, "value": "v", "session": "1", "on_end": on_end }]);
    let requests = || Vec::from_iter(server.seen.lock().iter().map(|seen| format!("{} {}", seen.0, seen.1)));
    begin();
    page(bound("kept", "keep"), Some("more"));
    page(bound("lock", "delete"), None);
    page(bound("timed", "5ms"), None);
    server.next(204, "", "");
    let (lines, log) = server.expect(0, &["export"], "").await;
    let rows = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let rows = Value::from_iter(rows.map(|row| json!([row["key"], row["ttl_ms"]])));
    assert_eq!(rows, json!([["kept", null], ["timed", 5]]));
    assert_eq!(log, "skipped 1 key that the end of a session deletes\nexported 2 keys\n");
    let reads = ["p1", "more", "p2"].map(|cursor| format!("GET /v1/cuts/c?prefix=&cursor={cursor}"));
    assert_eq!(requests()[1..4], reads);
    assert_eq!(requests()[4..], ["DELETE /v1/cuts/c?prefix="]);

    begin();
    server.next(403, "", PROBLEM);
    server.next(204, "", "");
    server.expect(8, &["export", "a"], "").await;
    assert_eq!(requests()[2..], ["DELETE /v1/cuts/c?prefix=a"]);

    server.next(503, "", r#"{"type":"urn:scatter:problem:upgrade-incomplete","detail":"D"}"#);
    let failed = server.run(&["export"], b"").await;
    assert!(!failed.status.success() && text(&failed.stderr).contains("--no-snapshot"), "{failed:?}");
}

#[tokio::test]
async fn rejects_truncated_export_from_file_and_pipe() {
    let (server, file) = (Server::start().await, tempfile::NamedTempFile::new().expect("a file"));
    let whole = server.export("abc").await;
    let ends = whole.match_indices('\n').take(2).flat_map(|(at, _)| [at - 1, at, at + 1, at + 2]);
    let cuts = ends.chain([1, whole.find('é').expect("a value") + 1, whole.len() - 2]);
    let joined = format!("{}\n{whole}", whole.lines().next().expect("a line"));
    for input in cuts.map(|length| &whole.as_bytes()[..length]).chain([joined.as_bytes()]) {
        fs::write(&file, input).expect("written");
        let message = server.expect(1, &["import", file.path().to_str().expect("UTF-8")], "").await.1;
        assert!(message.contains("cut off") && message.contains("nothing was written"), "{message}");
        server.accept(4);
        assert!(server.expect(1, &["import"], input).await.1.contains("cut off"));
    }
    server.accept(4);
    server.expect(0, &["import", "--allow-incomplete"], joined).await;
}

#[tokio::test]
async fn complete_edited_older_and_hand_written_input_is_imported() {
    let server = Server::start().await;
    let whole = server.export("abc").await;
    let older = format!("{}\n{}\n{}\n", row('a'), row('b'), row('c'));
    assert_eq!(whole.replace(' ', ""), older, "released versions of import reject any other field or line");
    let lines: Vec<_> = whole.lines().collect();
    for (input, keys) in [
        (format!("{whole}{older}{whole}"), 9),
        (format!("{}\r\n{}", lines[2], lines[0]), 2),
        (format!("{older}{{\"end\":true}}\n"), 3),
        (server.export("a").await, 1),
        (server.export("").await, 0),
        (r#"{"key":"a","value":"aligned"  }"#.to_owned(), 1),
    ] {
        server.accept(keys);
        assert!(server.expect(0, &["import"], input).await.0.starts_with(&format!("imported {keys} key")));
    }
}

#[tokio::test]
async fn the_output_of_a_failed_export_or_scan_shows_the_failure() {
    let server = Server::start().await;
    let last_line = async |keys, line: &[&str]| {
        server.page(keys, Some("c1"));
        server.next(403, "", PROBLEM);
        server.expect(8, line, "").await.0.lines().last().expect("a line").to_owned()
    };
    for keys in ["", "ab"] {
        assert!(serde_json::from_str::<Value>(&last_line(keys, &["export", "--no-snapshot"]).await).is_err());
        assert!(last_line(keys, &["scan", "--all"]).await.starts_with("(incomplete"));
        assert!(last_line(keys, &["scan", "--all", "-o", "json"]).await.ends_with(r#"],"cursor":"c1"}"#));
    }
}

#[tokio::test]
async fn an_export_file_is_private_follows_links_and_resumes() {
    let (server, dir) = (Server::start().await, tempfile::tempdir().expect("a directory"));
    let path = |name: &str| dir.path().join(name);
    let read = |name| fs::read_to_string(path(name)).expect("a file");
    fs::write(path("other"), "untouched").expect("written");
    for (link, target) in [("link", "out"), ("out.partial", "other")] {
        symlink(target, path(link)).expect("a link");
    }
    let link = path("link");
    let resume = ["export", "--no-snapshot", "--file", link.to_str().expect("UTF-8"), "--resume"];
    for (before, after) in [("", "abc"), ("a", "bc"), ("abc", "")] {
        server.page(before, Some("c1"));
        server.expect(1, &resume[..4], "").await;
        assert_eq!([mode(&path("out.partial")), mode(&path("out.partial.resume"))], [0o600; 2]);
        server.page(after, None);
        server.expect(0, &resume, "").await;
        assert_eq!((read("out"), mode(&link)), (server.export("abc").await, 0o600));
    }
    assert!(link.is_symlink() && read("other") == "untouched");

    // Resume from partial files in the format of the first release.
    fs::set_permissions(&link, fs::Permissions::from_mode(0o644)).expect("a mode");
    fs::write(path("out.partial"), row('a') + "\n").expect("written");
    let bookmark = json!({ "work": "export ", "offset": row('a').len() + 1, "keys": 1, "existing": 0, "cursor": "c1" });
    fs::write(path("out.partial.resume"), bookmark.to_string()).expect("written");
    server.page("b", None);
    server.expect(0, &resume, "").await;
    assert_eq!((read("out"), mode(&link)), (format!("{}\n{}\n", row('a'), row('b')), 0o640));

    // An export to `/proc/PID/fd/N` must not replace the file that the descriptor refers to.
    let open = fs::File::open(&link).expect("the export");
    let descriptor = format!("/proc/{}/fd/{}", std::process::id(), std::os::fd::AsRawFd::as_raw_fd(&open));
    assert!(server.expect(1, &["export", "--file", &descriptor], "").await.1.contains("file descriptor"));
}

#[tokio::test]
async fn import_error_names_the_cause_and_the_accepted_formats() {
    let server = Server::start().await;
    for (input, cause) in [
        (&b"\xfd7zXZ\0"[..], "not UTF-8 text"),
        (b"PK\x03\x04\n\0", "not a JSON object"),
        (b"\xff\xfe{\0", "not UTF-8 text"),
        (b"{\0\"\0", "not UTF-8 text"),
        (b"\0\0\0\0\x04\0\0\0\xed", "not UTF-8 text"),
        (b"key;value\na;1\n", "not a JSON object"),
        (br#"[{"key":"a","value":"b"}]"#, "not a JSON object"),
    ] {
        let message = server.expect(1, &["import"], input).await.1;
        assert!(message.contains(cause) && message.contains("gzip or zstd"), "{message}");
    }
    for (format, input, cause) in [
        ("etcd", &b"\xff\xfe{\0"[..], "import reads UTF-8 text"),
        ("scatter", b"{\n  \"key\": \"a\"\n}\n", "spans several lines"),
        ("scatter", PROBLEM.as_bytes(), "unknown field `type`"),
    ] {
        let message = server.expect(1, &["import", "--format", format], input).await.1;
        assert!(message.contains(cause), "{message}");
    }
}
