//! Tests the events, errors, permissions and limits of watches, on a paused clock.

use super::User::{Ada, Bob, Metered, Reader};
use super::{Server, User, assert_problem, change};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use scatter_api::{ApiSettings, Failure, Reason};
use scatter_auth::Credentials;
use scatter_protocol::watch::{ChangeKind, DeleteCause, EventKind};
use scatter_service::http::Body;
use std::time::Duration;
use tokio::time::Instant;

/// A stream and the ID that its client holds.
struct Stream(Body, String);

impl Stream {
    async fn open(server: &Server, user: User, query: &str, headers: &[(&str, &str)]) -> Self {
        let response = server.respond(user, &format!("GET /v1/watch?{query}"), headers, "").await;
        assert_eq!(response.status(), 200, "{query}");
        let id = headers.first().map(|(_, id)| *id).or(query.split_once("cursor=").map(|(_, id)| id));
        Self(response.into_body(), id.unwrap_or_default().to_owned())
    }

    async fn live(server: &Server, user: User, query: &str) -> Self {
        let mut stream = Self::open(server, user, query, &[]).await;
        assert_eq!(stream.frame().await, "retry: 1000\n");
        assert_eq!(stream.next().await, "live {}");
        stream
    }

    async fn frame(&mut self) -> Bytes {
        self.0.frame().await.unwrap().unwrap().into_data().unwrap()
    }

    /// Returns the name and the data of the next event.
    async fn next(&mut self) -> String {
        let text = String::from_utf8(self.frame().await.into()).unwrap();
        let field = |name| text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        self.1 = field("id: ").to_owned();
        format!("{} {}", field("event: "), field("data: "))
    }

    async fn assert_closed(mut self, part: &str) {
        let (id, event) = (self.1.clone(), self.next().await);
        assert!(event.starts_with("closed {") && event.contains(part), "{event}");
        // The rest is the checksum of the range, and this backend shares one text between the watches of all ranges.
        assert_eq!(format!("{:.24}", self.1), format!("{id:.24}"), "`closed` repeats the client's ID");
        assert!(self.0.frame().await.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn changes_are_rendered_once_and_silence_gives_a_comment() {
    let server = Server::new(ApiSettings::default());
    let (mut one, mut other) = (Stream::live(&server, Ada, "").await, Stream::live(&server, Bob, "").await);
    server.publish_put("shared");
    assert_eq!(one.frame().await.as_ptr(), other.frame().await.as_ptr());
    server.publish_put("\r\n\nid: 1");
    let row = r#""key":"a/1","version":7,"modified":"1970-01-01T00:00:00Z","bytes":8,"ttl_ms":null"#;
    assert_eq!(one.next().await, format!(r#"changes {{"changes":[{{{row},"value":"\r\n\nid: 1"}}]}}"#));
    server.publish(EventKind::Changes, vec![change(b"\xff", ChangeKind::Deleted { cause: DeleteCause::Session }); 2]);
    let row = r#"{"key_base64":"/w==","version":7,"deleted":"session"}"#;
    assert_eq!(one.next().await, format!(r#"changes {{"changes":[{row},{row}]}}"#));
    for _ in 0..2 {
        let silent = Instant::now();
        assert_eq!((one.frame().await, silent.elapsed().as_secs()), (":\n".into(), 3));
    }
    server.publish(EventKind::Reset, Vec::new());
    server.publish(EventKind::Live, Vec::new());
    assert_eq!([one.next().await, one.next().await], ["reset {}", "live {}"]);
    let metrics = ["scatter_watchers", "scatter_watch_events_total", "scatter_watch_resets_total"];
    assert_eq!(metrics.map(|name| server.metric(name)), [2, 8, 1]);
    server.memory.publish(Err(Failure::rejected(Reason::TooLarge, "too many groups")));
    one.assert_closed("too-large").await;
}

#[tokio::test(start_paused = true)]
async fn whole_watch_passes_on_every_whole_state() {
    let server = Server::new(ApiSettings::default());
    let mut stream = Stream::live(&server, Ada, "whole").await;
    let first = stream.1.clone();
    server.publish(EventKind::Whole, Vec::new());
    // The backend repeats `live` when a stalled watch continues.
    server.publish(EventKind::Live, Vec::new());
    assert!(stream.next().await == "whole {}" && stream.1 != first);
    assert_eq!(stream.next().await, "live {}");
}

#[tokio::test(start_paused = true)]
async fn watch_resumes_only_from_an_id_of_its_own_range() {
    let server = Server::new(ApiSettings::default());
    let Stream(_, id) = Stream::live(&server, Ada, "prefix=a/").await;
    let header = [("last-event-id", &*id)];
    Stream::open(&server, Ada, "prefix=a/", &header).await.assert_closed("has not replied in time").await;
    server.publish_put("missed");
    for (query, headers) in [(&*format!("prefix=a/&from=state&cursor={id}"), &[][..]), ("prefix=a/&cursor=x", &header)]
    {
        let mut stream = Stream::open(&server, Ada, query, headers).await;
        stream.frame().await;
        assert!(stream.next().await.contains("missed"));
    }
    assert_problem(server.respond(Ada, "GET /v1/watch?prefix=b/", &header, "").await, 400, "cursor").await;
    assert_problem(server.respond(Ada, "GET /v1/watch", &[header[0]; 2], "").await, 400, "twice").await;
}

#[tokio::test(start_paused = true)]
async fn shutdown_repeats_the_id_of_the_last_progress() {
    let server = Server::new(ApiSettings::default());
    let mut quiet = Stream::live(&server, Ada, "").await;
    let first = quiet.1.clone();
    server.publish(EventKind::Progress, Vec::new());
    assert!(quiet.next().await == "progress {}" && quiet.1 != first);
    server.shutdown.request();
    quiet.assert_closed("not-ready").await;
}

#[tokio::test(start_paused = true)]
async fn id_of_closed_skips_no_unsent_event() {
    let server = Server::new(ApiSettings { maximum_watchers: 2, ..ApiSettings::default() });
    let older = Stream::live(&server, Ada, "").await;
    server.publish_put("unsent");
    let mut evicted = Stream::open(&server, Ada, "", &[("last-event-id", &older.1)]).await;
    let _other = Stream::live(&server, Bob, "").await;
    evicted.frame().await;
    evicted.assert_closed("maximum_watchers").await;
}

#[tokio::test]
async fn bad_parameters_are_named() {
    let server = Server::new(ApiSettings::default());
    for (query, part) in [
        ("key=", "key"),
        ("key=a&prefix=a", "only one of"),
        ("segment=0/2&end=a/b", "only one of"),
        ("start=a/1&end=b/1", "first slash"),
        ("segment=3", "INDEX/COUNT"),
        ("segment=-1/4", "INDEX/COUNT"),
        ("segment=4/4", "segment"),
        ("segment=0/0", "segment"),
        ("span=40", "ring positions"),
        ("span=4-80", "ring positions"),
        ("span=80-40", "reversed"),
        ("span=-&key=a", "only one of"),
        ("from=17", "now or state"),
        ("keys_only=maybe", "true or false"),
        ("whole=maybe", "true or false"),
        ("cursor=!", "cursor"),
        ("cursor=AAAAAAAAAAAAAAAA", "cursor"),
        ("reverse", "unknown"),
    ] {
        assert_problem(server.send(Ada, &format!("GET /v1/watch?{query}")).await, 400, part).await;
    }
    assert_problem(server.send(Ada, "POST /v1/watch").await, 405, "GET").await;
    assert_eq!(server.metric("scatter_watchers"), 0);
}

#[tokio::test]
async fn watch_needs_the_permission_for_its_whole_range() {
    let server = Server::new(ApiSettings::default());
    for query in ["key=one", "key=a/1", "prefix=a/", "start=a/1&end=a/2"] {
        Stream::live(&server, Reader, query).await;
    }
    // The keys from a/1 to a/2, under the hash of another partition.
    let span = "span=0000000000000000612f31-0000000000000000612f32";
    for query in ["", span, "key=one1", "key=a", "prefix=one", "prefix=a", "prefix=b/", "segment=0/16", "cursor=x"] {
        assert_problem(server.send(Reader, &format!("GET /v1/watch?{query}")).await, 403, "may not").await;
    }
}

#[tokio::test(start_paused = true)]
async fn withdrawal_ends_only_the_affected_watch_before_the_next_change() {
    let server = Server::new(ApiSettings::default());
    let (mut kept, lost) = (Stream::live(&server, Ada, "").await, Stream::live(&server, Reader, "prefix=a/").await);
    let text = std::fs::read_to_string(&server.auth_file).unwrap();
    std::fs::write(&server.auth_file, text.replace("'a/', ", "")).unwrap();
    server.auth.reload().unwrap();
    server.publish_put("secret");
    lost.assert_closed("forbidden").await;
    assert!(kept.next().await.contains("secret"));
}

#[tokio::test(start_paused = true)]
async fn watch_pauses_at_the_bandwidth_limit() {
    let server = Server::new(ApiSettings::default());
    let credentials = Credentials::One(server.bearers[Metered as usize].as_bytes());
    server.auth.connection(None, None).caller(credentials).meter().unwrap().charge(1000);
    let mut stream = Stream::live(&server, Metered, "").await;
    // The backend repeats `live` when the watch continues.
    server.publish(EventKind::Live, Vec::new());
    server.publish_put("late");
    assert_eq!((stream.frame().await, server.memory.open_watches()), (":\n".into(), 0));
    tokio::time::sleep(Duration::from_secs(1000)).await;
    assert!(stream.next().await.contains("late"));
}

#[tokio::test(start_paused = true)]
async fn limits_are_named_and_cost_other_users_nothing() {
    let defaults = ApiSettings::default;
    for (settings, status, name) in [
        (ApiSettings { maximum_watchers: 2, ..defaults() }, 503, "`api.maximum_watchers`"),
        (ApiSettings { maximum_watched_ranges: 2, ..defaults() }, 503, "`api.maximum_watched_ranges`"),
        (ApiSettings { maximum_watchers_per_user: 2, ..defaults() }, 429, "`api.maximum_watchers_per_user`"),
    ] {
        let server = Server::new(settings);
        let (first, second) = (Stream::live(&server, Ada, "key=1").await, Stream::live(&server, Ada, "key=2").await);
        assert_problem(server.send(Ada, "GET /v1/watch?key=3").await, status, name).await;
        Stream::open(&server, Ada, "key=3&cursor=x", &[]).await.assert_closed(name).await;
        assert_problem(server.send(Ada, "GET /v1/watch?key=3&cursor=%0A").await, status, name).await;
        let _other = Stream::live(&server, Bob, "key=4").await;
        if status == 503 {
            second.assert_closed(name).await;
        }
        drop(first);
        Stream::live(&server, Ada, "key=3").await;
    }
    let server = Server::new(ApiSettings { maximum_watched_ranges: 1, ..defaults() });
    let _sharing = [Stream::live(&server, Ada, "key=1").await, Stream::live(&server, Bob, "key=1").await];
}

#[tokio::test(start_paused = true)]
async fn range_counts_for_each_group_and_each_kibibyte() {
    for heavy in ["prefix=everywhere".to_owned(), format!("key={}", "k".repeat(2200))] {
        let server = Server::new(ApiSettings { maximum_watched_ranges: 10, ..ApiSettings::default() });
        let _first = Stream::live(&server, Ada, &format!("{heavy}1")).await;
        let second = Stream::live(&server, Ada, &format!("{heavy}2")).await;
        assert_problem(server.send(Ada, "GET /v1/watch?key=a").await, 503, "maximum_watched_ranges").await;
        let _other = Stream::live(&server, Bob, "key=a").await;
        second.assert_closed("maximum_watched_ranges").await;
    }
}
