//! `--trace`: prints the latency breakdown of one request.

use crate::output;
use reqwest::RequestBuilder;
use reqwest::header::HeaderMap;
use serde_json::{Value, json};
use std::time::Instant;

/// The name and description of each step, in the order in which a request passes through them.
const STEPS: [(&str, &str); 8] = [
    ("client", "scatterctl, and the network to the server"),
    ("server", "the gateway or node that received the request"),
    ("wait", "waiting for a free lane, finding the leader, and failed attempts"),
    ("way", "the network between the server and the serving node"),
    ("queue", "queueing on the node"),
    ("sync", "fsync of the log entry"),
    ("agree", "waiting for a majority"),
    ("apply", "applying the write or reading the value"),
];

/// Traces a request if `--trace` was given, and otherwise does nothing.
pub(crate) struct Tracer(Option<ActiveTrace>);

struct ActiveTrace {
    /// The request ID. The client generates it, so that it is known even without a response.
    id: String,
    begun: Instant,
}

/// The timings of a traced request.
pub(crate) struct Timings {
    id: String,
    total: f64,
    /// The entries of the `Server-Timing` header, each with a duration in milliseconds or a description.
    metrics: Vec<(String, Metric)>,
}

#[derive(Clone, PartialEq, Debug)]
enum Metric {
    Duration(f64),
    Description(String),
}

impl Tracer {
    pub(crate) fn new(is_enabled: bool) -> Self {
        Self(is_enabled.then(|| ActiveTrace { id: format!("{:032x}", rand::random::<u128>()), begun: Instant::now() }))
    }

    /// Adds the headers that request timings, and starts the timer.
    pub(crate) fn start(&mut self, request: RequestBuilder) -> RequestBuilder {
        let Some(active) = &mut self.0 else { return request };
        active.begun = Instant::now();
        request.header("X-Request-Id", &active.id).header("Scatter-Trace", "times")
    }

    /// Prints the ID of a failed request, so that the user can find it in the logs.
    pub(crate) fn failed(&self) {
        if let Some(active) = &self.0 {
            output::print_stderr(&format!("request {}", active.id));
        }
    }

    /// Reads the timings from the response headers.
    pub(crate) fn finish(self, headers: &HeaderMap) -> Option<Timings> {
        let ActiveTrace { id, begun } = self.0?;
        let total = begun.elapsed().as_secs_f64() * 1000.0;
        let timing = headers.get_all("server-timing").iter().filter_map(|value| value.to_str().ok());
        Some(Timings { id, total, metrics: timing.flat_map(metrics).collect() })
    }
}

/// Parses a `Server-Timing` header such as `name;dur=1.5, name;desc="text"`.
fn metrics(value: &str) -> impl Iterator<Item = (String, Metric)> {
    value.split(',').filter_map(|entry| {
        let (name, timings) = entry.trim().split_once(';')?;
        let metric = match timings.trim().split_once('=')? {
            ("dur", milliseconds) => Metric::Duration(milliseconds.parse().ok()?),
            ("desc", text) => Metric::Description(text.trim_matches('"').to_owned()),
            _ => return None,
        };
        Some((name.to_owned(), metric))
    })
}

impl Timings {
    fn took(&self, name: &str) -> Option<f64> {
        self.metrics.iter().find_map(|(known, metric)| match metric {
            Metric::Duration(took) if known == name => Some(*took),
            Metric::Duration(_) | Metric::Description(_) => None,
        })
    }

    fn description(&self, name: &str) -> Option<&str> {
        self.metrics.iter().find_map(|(known, metric)| match metric {
            Metric::Description(what) if known == name => Some(what.as_str()),
            Metric::Duration(_) | Metric::Description(_) => None,
        })
    }

    /// Returns the name, duration in milliseconds and description of each step that the server reported. An older
    /// server version reports no steps.
    fn steps(&self) -> Vec<(&'static str, f64, &'static str)> {
        let Some(server) = self.took("total") else { return Vec::new() };
        let beyond: f64 = STEPS.iter().filter_map(|(name, _)| self.took(name)).sum();
        let took = |name| match name {
            "client" => Some((self.total - server).max(0.0)),
            "server" => Some((server - beyond).max(0.0)),
            name => self.took(name),
        };
        STEPS.iter().filter_map(|(name, meaning)| Some((*name, took(name)?, *meaning))).collect()
    }

    pub(crate) fn document(&self) -> Value {
        let steps: Vec<Value> =
            self.steps().into_iter().map(|(name, took, _)| json!({ "step": name, "ms": rounded(took) })).collect();
        json!({
            "request_id": self.id,
            "node": self.description("node"),
            "group": self.description("group"),
            "attempts": self.description("attempts").and_then(|count| count.parse::<u64>().ok()),
            "ms": rounded(self.total),
            "steps": steps,
        })
    }

    pub(crate) fn text(&self) -> String {
        let mut text = format!("request {}", self.id);
        for name in ["node", "group", "attempts"] {
            text.extend(self.description(name).map(|what| format!(", {name} {what}")));
        }
        text.push('\n');
        let row =
            |name: &str, took: f64, meaning: &str| vec![name.to_owned(), format!("{took:.3}"), meaning.to_owned()];
        let mut rows: Vec<_> = self.steps().into_iter().map(|(name, took, meaning)| row(name, took, meaning)).collect();
        let unknown = if rows.is_empty() { "the server reports no details" } else { "" };
        rows.push(row("total", self.total, unknown));
        text + &output::table(&["step", "ms", "what"], &rows)
    }
}

/// Rounds milliseconds to three decimal places.
fn rounded(milliseconds: f64) -> f64 {
    (milliseconds * 1000.0).round() / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMING: &str =
        "total;dur=2, attempts;desc=\"1\", node;desc=\"7f\", group;desc=\"1\", wait;dur=0.25, way;dur=0.5, sync;dur=1";

    #[test]
    fn steps_add_up_to_total() {
        let timings = Timings { id: "r".into(), total: 3.0, metrics: metrics(TIMING).collect() };
        let steps: Vec<_> = timings.steps().into_iter().map(|(name, took, _)| (name, took)).collect();
        assert_eq!(steps, [("client", 1.0), ("server", 0.25), ("wait", 0.25), ("way", 0.5), ("sync", 1.0)]);
        let document = timings.document();
        assert_eq!((&document["node"], &document["attempts"], &document["ms"]), (&json!("7f"), &json!(1), &json!(3.0)));
        assert_eq!(document["steps"][4], json!({ "step": "sync", "ms": 1.0 }));
        let text = timings.text();
        assert!(text.starts_with("request r, node 7f, group 1, attempts 1\nSTEP "), "{text}");
        assert!(text.ends_with("total   3.000\n"), "{text}");
    }

    #[test]
    fn shows_only_total_without_server_timing() {
        let timings = Timings { id: "r".into(), total: 3.0, metrics: metrics("cdn-cache;desc=HIT, x").collect() };
        assert!(timings.steps().is_empty());
        assert_eq!(timings.text(), "request r\nSTEP   MS     WHAT\ntotal  3.000  the server reports no details\n");
        assert_eq!(timings.document()["steps"], json!([]));
    }
}
