//! `GET /v1/events`: streams cluster changes as server-sent events.
//!
//! Each open stream periodically refreshes the cluster view, which appends any changes to the shared event feed.

use crate::history::{Entry, History};
use crate::picture::Picture;
use crate::routes::{Admin, parameters};
use axum::body::{Body, Bytes};
use axum::extract::{RawQuery, State};
use axum::response::{IntoResponse, Response};
use http::header::{self, HeaderMap, HeaderName};
use scatter_auth::{Caller, Need};
use scatter_core::group::Descriptor;
use scatter_core::types::GroupId;
use scatter_service::http::Lease;
use scatter_service::problem::Kind;
use scatter_service::{Problem, Shutdown};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The number of events retained for clients that reconnect.
const MOST_EVENTS: usize = 1024;

/// The maximum number of open event streams.
pub(crate) const MOST_LISTENERS: usize = 64;

/// The retry delay sent to a client when the stream limit is reached.
const COME_BACK: Duration = Duration::from_secs(5);

const EVENT_STREAM: &str = "text/event-stream";

/// The interval at which an open stream refreshes the cluster view.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The interval at which an open stream polls the nodes for policy decisions.
const POLICIES_EVERY: Duration = Duration::from_secs(5);

/// The idle time after which the server sends a keep-alive comment.
const HEARTBEAT: Duration = Duration::from_secs(10);

/// A server-sent event.
#[derive(Clone, Debug)]
struct Event {
    id: u64,
    kind: &'static str,
    data: Value,
}

/// Identifies a problem by kind, group and node.
type ProblemKey = (&'static str, Option<String>, Option<String>);

/// The parts of the cluster view and the history whose changes generate events.
#[derive(Debug, Default)]
struct Before {
    groups: BTreeMap<GroupId, Arc<Descriptor>>,
    leaders: BTreeMap<String, String>,
    nodes: BTreeMap<String, &'static str>,
    problems: BTreeSet<ProblemKey>,
    /// The IDs of the finished operations in the history.
    ended: BTreeSet<u64>,
    /// The IDs of the running operations in the history.
    running: BTreeSet<u64>,
}

/// A ring buffer of recent events.
#[derive(Debug)]
pub(crate) struct Feed {
    kept: VecDeque<Event>,
    next: u64,
    before: Option<Before>,
}

impl Default for Feed {
    /// Starts the event IDs at the current Unix time in milliseconds, so that IDs keep increasing across restarts.
    fn default() -> Self {
        Self { kept: VecDeque::new(), next: crate::history::now_ms().max(1), before: None }
    }
}

impl Feed {
    fn tell(&mut self, kind: &'static str, mut data: Value) {
        data["at_ms"] = crate::history::now_ms().into();
        if self.kept.len() == MOST_EVENTS {
            self.kept.pop_front();
        }
        self.kept.push_back(Event { id: self.next, kind, data });
        self.next += 1;
    }

    /// Emits an event for each change since the previous call. The first call only records a baseline.
    pub(crate) fn observe(&mut self, picture: &Picture, history: &History) {
        let after = Before::of(picture, history);
        let Some(before) = self.before.take() else {
            self.before = Some(after);
            return;
        };
        // No groups are visible because no node replied. Keep the previous groups instead of reporting them as deleted.
        let after = if after.groups.is_empty() {
            Before { groups: before.groups.clone(), leaders: before.leaders.clone(), ..after }
        } else {
            after
        };
        self.tell_groups(&before, &after);
        self.tell_leaders(&before, &after);
        self.tell_nodes(&before, &after);
        self.tell_operations(&before, history);
        let problem = |(kind, group, node): &ProblemKey| json!({ "problem": kind, "group": group, "node": node });
        for new in after.problems.difference(&before.problems) {
            self.tell("problem_began", problem(new));
        }
        for old in before.problems.difference(&after.problems) {
            self.tell("problem_ended", problem(old));
        }
        self.before = Some(after);
    }

    fn tell_groups(&mut self, before: &Before, after: &Before) {
        let owner = |groups: &BTreeMap<GroupId, Arc<Descriptor>>, of: &Descriptor| {
            let mut groups = groups.values().filter(|known| known.group != of.group);
            groups.find(|known| known.range.contains(&of.range.start)).map(|known| known.group)
        };
        for (id, group) in &after.groups {
            let range = json!({ "start": group.range.start.to_string(), "end": group.range.end.to_string() });
            let Some(known) = before.groups.get(id) else {
                let parent = owner(&before.groups, group).filter(|parent| after.groups.contains_key(parent));
                match parent {
                    Some(parent) => self.tell(
                        "group_split",
                        json!({ "group": parent.to_string(), "child": id.to_string(), "range": range }),
                    ),
                    None => self.tell("group_came", json!({ "group": id.to_string(), "range": range })),
                }
                continue;
            };
            if known.range != group.range {
                let version = group.range_version.0;
                self.tell("range_changed", json!({ "group": id.to_string(), "range": range, "version": version }));
            }
            if known.configuration.version != group.configuration.version {
                let members = group.configuration.members.iter().map(|member| member.node.to_string());
                let members: Vec<String> = members.collect();
                self.tell("members_changed", json!({ "group": id.to_string(), "members": members }));
            }
        }
        for (id, group) in before.groups.iter().filter(|(id, _)| !after.groups.contains_key(*id)) {
            match owner(&after.groups, group) {
                Some(gainer) => {
                    self.tell("group_merged", json!({ "group": gainer.to_string(), "merged": id.to_string() }));
                }
                None => self.tell("group_went", json!({ "group": id.to_string() })),
            }
        }
    }

    fn tell_leaders(&mut self, before: &Before, after: &Before) {
        for group in after.groups.keys().map(ToString::to_string) {
            let (was, is) = (before.leaders.get(&group), after.leaders.get(&group));
            if was != is {
                self.tell("leader_changed", json!({ "group": group, "from": was, "to": is }));
            }
        }
    }

    fn tell_nodes(&mut self, before: &Before, after: &Before) {
        for (node, state) in &after.nodes {
            let was = before.nodes.get(node);
            if was != Some(state) {
                self.tell("node_state_changed", json!({ "node": node, "from": was, "to": state }));
            }
        }
        for (node, was) in before.nodes.iter().filter(|(node, _)| !after.nodes.contains_key(*node)) {
            self.tell("node_state_changed", json!({ "node": node, "from": was, "to": null }));
        }
    }

    fn tell_operations(&mut self, before: &Before, history: &History) {
        for entry in history.all().filter(|entry| !before.ended.contains(&entry.id) && !entry.is_old) {
            if !before.running.contains(&entry.id) {
                // The start event always has the state `running`, even if the operation has already finished.
                let mut data = operation(entry);
                data["state"] = "running".into();
                self.tell("operation_started", data);
            }
            if entry.state != "running" {
                self.tell("operation_ended", operation(entry));
            }
        }
    }

    /// Returns the ID to resume from in order to receive the last `count` retained events.
    fn before_last(&self, count: u64) -> u64 {
        let oldest = self.kept.front().map_or(self.next, |event| event.id);
        (self.next - 1).saturating_sub(count).max(oldest - 1)
    }

    /// Returns the events after ID `last`, and the ID to resume from next. Returns a single `reset` event if `last` is
    /// too old or unknown; the client must then reload the ring.
    fn after(&self, last: u64) -> (Vec<Event>, u64) {
        let oldest = self.kept.front().map_or(self.next, |event| event.id);
        if last.saturating_add(1) < oldest || last >= self.next {
            let data = json!({ "text": "some events are no longer available; reload /v1/ring" });
            let id = self.next - 1;
            return (vec![Event { id, kind: "reset", data }], id);
        }
        (self.kept.iter().filter(|event| event.id > last).cloned().collect(), self.next - 1)
    }
}

fn operation(entry: &Entry) -> Value {
    json!({
        "id": entry.id, "kind": entry.kind, "group": entry.group, "by": entry.by, "state": entry.state,
        "reason": entry.reason, "detail": entry.detail,
    })
}

impl Before {
    fn of(picture: &Picture, history: &History) -> Self {
        let ring = picture.ring();
        let (ended, running): (Vec<_>, Vec<_>) = history.all().partition(|entry| entry.state != "running");
        Self {
            groups: picture.descriptors().map(|group| (group.group, Arc::clone(group))).collect(),
            leaders: ring.groups.iter().filter_map(|group| Some((group.id.clone(), group.leader.clone()?))).collect(),
            nodes: picture.nodes().nodes.into_iter().map(|node| (node.id, node.state)).collect(),
            problems: ring
                .problems
                .iter()
                .map(|problem| (problem.kind, problem.group.clone(), problem.node.clone()))
                .collect(),
            ended: ended.iter().map(|entry| entry.id).collect(),
            running: running.iter().map(|entry| entry.id).collect(),
        }
    }
}

/// Opens an event stream.
pub(crate) async fn events(
    State(admin): State<Arc<Admin>>,
    RawQuery(query): RawQuery,
    axum::Extension(caller): axum::Extension<Caller>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let recent = match parameters(query.as_deref(), &["recent"])?.pop() {
        None => 0,
        Some((_, value)) => {
            let count = std::str::from_utf8(&value).ok().and_then(|text| text.parse().ok());
            count.ok_or_else(|| crate::routes::malformed("`recent` must be a non-negative integer"))?
        }
    };
    let wanted = match headers.get("last-event-id") {
        None => None,
        Some(value) => {
            let id = value.to_str().ok().and_then(|text| text.parse::<u64>().ok().filter(|_| !text.starts_with('+')));
            Some(id.ok_or_else(|| crate::routes::malformed("`Last-Event-ID` must be the `id` of an event"))?)
        }
    };
    let Ok(seat) = admin.listeners.take_now(&caller, 1) else { return no_seat(&headers) };
    admin.picture().await;
    let last = wanted.unwrap_or_else(|| admin.feed().before_last(recent));
    let shutdown = admin.shutdown.clone();
    let listener = Listener { admin, shutdown, last, silent_since: None, policies_at: Instant::now(), seat };
    let body = Body::from_stream(futures::stream::unfold(Some((listener, caller)), |open| async move {
        let (mut listener, caller) = open?;
        tokio::select! {
            biased;
            refusal = caller.loses(Need::Status) => Some((Ok(last_event("refused", refusal.into())), None)),
            next = listener.next() => Some(match next {
                Ok(bytes) => (Ok::<_, Infallible>(bytes), Some((listener, caller.renewed()))),
                Err(problem) => (Ok(last_event("closed", problem)), None),
            }),
        }
    }));
    Ok(stream(body))
}

/// Builds the response for a client that exceeds the stream limit. A browser gets an empty stream instead of 503,
/// because `EventSource` reconnects after the end of a stream but not after an error.
fn no_seat(headers: &HeaderMap) -> Result<Response, Problem> {
    let text = format!("the limit of {MOST_LISTENERS} event streams is reached");
    let accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    if accepted.flat_map(|value| value.split(',')).any(|kind| kind.trim().starts_with(EVENT_STREAM)) {
        return Ok(stream(Body::from(format!(": {text}\nretry: {}\n\n", COME_BACK.as_millis()))));
    }
    Err(Problem::new(Kind::Overloaded, text).with_retry_after(Some(COME_BACK)))
}

fn stream(body: Body) -> Response {
    let headers = [
        (header::CONTENT_TYPE, EVENT_STREAM),
        (header::CACHE_CONTROL, "no-store"),
        // Without this header, nginx would delay events until its buffer is full.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    (headers, body).into_response()
}

/// The state of one open event stream.
struct Listener {
    admin: Arc<Admin>,
    shutdown: Shutdown,
    /// The ID of the last event sent.
    last: u64,
    /// The time of the last write, or `None` before the first write.
    silent_since: Option<Instant>,
    policies_at: Instant,
    seat: Lease,
}

/// Encodes the final event of a stream, which gives the reason for closing it.
fn last_event(name: &str, problem: Problem) -> Bytes {
    [format!("event: {name}\ndata: ").as_bytes(), &problem.document(), b"\n\n"].concat().into()
}

impl Listener {
    /// Waits for the next bytes to send. An error is the reason to close the stream.
    async fn next(&mut self) -> Result<Bytes, Problem> {
        // Write immediately, so that the client knows that the stream is open.
        if self.silent_since.is_none() {
            self.silent_since = Some(Instant::now());
            return Ok(Bytes::from_static(b"retry: 2000\n\n"));
        }
        loop {
            let (events, last) = self.admin.feed().after(self.last);
            self.last = last;
            if !events.is_empty() {
                self.silent_since = Some(Instant::now());
                let text: String = events.iter().map(written).collect();
                return Ok(text.into());
            }
            if self.silent_since.is_none_or(|since| since.elapsed() >= HEARTBEAT) {
                self.silent_since = Some(Instant::now());
                return Ok(Bytes::from_static(b":\n\n"));
            }
            tokio::select! {
                () = self.shutdown.requested() => {
                    return Err(Problem::new(Kind::NotReady, "the server is shutting down"));
                }
                problem = self.seat.revoked() => return Err(problem),
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
            if self.policies_at <= Instant::now() {
                self.policies_at = Instant::now() + POLICIES_EVERY;
                self.admin.ask_policies().await;
            }
            self.admin.picture().await;
        }
    }
}

/// Encodes an event. One `data` line is enough because compact JSON contains no line breaks.
fn written(event: &Event) -> String {
    format!("id: {}\nevent: {}\ndata: {}\n\n", event.id, event.kind, event.data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_was_away_goes_on_where_it_was_or_hears_that_it_cannot() {
        let mut feed = Feed::default();
        let begin = feed.next;
        assert_eq!(feed.after(begin - 1).0.len(), 0, "the feed is empty");
        assert_eq!(feed.before_last(5), begin - 1);
        for _ in 0..MOST_EVENTS + 10 {
            feed.tell("group_came", json!({}));
        }
        let last = feed.next - 1;
        let (events, to) = feed.after(last - 2);
        assert_eq!((events.iter().map(|event| event.id).collect::<Vec<_>>(), to), (vec![last - 1, last], last));
        assert_eq!(feed.after(last).0.len(), 0);
        assert_eq!((feed.before_last(0), feed.before_last(3), feed.before_last(u64::MAX)), (last, last - 3, begin + 9));
        assert_eq!(feed.after(begin + 9).0.len(), MOST_EVENTS, "resumes at the oldest retained event");
        for gone in [0, begin + 8, last + 1, u64::MAX] {
            let (events, to) = feed.after(gone);
            assert_eq!((events[0].kind, events[0].id, to), ("reset", last, last), "{gone}");
        }
        assert!(written(&feed.kept[0]).starts_with(&format!("id: {}\nevent: group_came\ndata: {{", begin + 10)));
    }
}
