//! Reads the server-sent events of a watch, and checks their order.

use crate::cluster::text;
use crate::cuts::Rows;
use crate::http::{PendingReply, Request};
use crate::wait;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _};
use std::net::SocketAddr;
use std::time::Instant;

/// An open watch, and the state that its events have built. The methods panic on an unexpected reply or a timeout.
#[derive(Debug)]
pub struct Watch {
    /// The keys that exist according to the events.
    pub rows: Rows,
    /// Each key's changes since the last `reset`: the value of a put, or the cause of a delete.
    pub history: BTreeMap<String, Vec<String>>,
    /// The number of `reset` events.
    pub resets: usize,
    /// The ID of the last event.
    pub cursor: String,
    path: String,
    stream: BufReader<PendingReply>,
    unread: Vec<u8>,
}

impl Watch {
    /// Opens a watch, and reads it until it is live.
    #[must_use]
    pub fn live(server: SocketAddr, query: &str) -> Self {
        let mut watch = Self::open(server, Request::new("GET", &format!("/v1/watch?{query}")));
        watch.read_until("live");
        watch
    }

    /// Opens a watch without reading an event.
    #[must_use]
    pub fn open(server: SocketAddr, request: Request<'_>) -> Self {
        let (rows, history, resets, cursor, unread) = Default::default();
        Self { rows, history, resets, cursor, unread, path: request.path.to_owned(), stream: connect(server, request) }
    }

    /// Continues after the last event on a new connection, and reads until the watch is live.
    pub fn resume(&mut self, server: SocketAddr) {
        let header = format!("Last-Event-ID: {}", self.cursor);
        self.stream = connect(server, Request::new("GET", &self.path).with_headers(&[&header]));
        self.unread.clear();
        self.read_until("live");
    }

    /// Reads through the next event called `name`, and returns its data.
    pub fn read_until(&mut self, name: &str) -> Value {
        self.read_through(name, |_, event| event == name)
    }

    /// Reads until the last change of `key` is `change`. See [`Self::history`].
    pub fn read_change(&mut self, key: &str, change: &str) {
        let has_arrived = |watch: &Self, _: &str| {
            watch.history.get(key).and_then(|all| all.last()).is_some_and(|last| last == change)
        };
        if !has_arrived(self, "") {
            self.read_through(&format!("a change of {key}"), has_arrived);
        }
    }

    /// Reads until the stream ends. Returns the problem document of the `closed` event, if there is one.
    pub fn read_to_end(&mut self) -> Option<Value> {
        let deadline = Instant::now() + wait::TIMEOUT;
        let (name, data) = std::iter::from_fn(|| self.next_event("the end", deadline)).last()?;
        (name == "closed").then_some(data)
    }

    fn read_through(&mut self, awaited: &str, is_last: impl Fn(&Self, &str) -> bool) -> Value {
        let deadline = Instant::now() + wait::TIMEOUT;
        loop {
            let (name, data) =
                self.next_event(awaited, deadline).unwrap_or_else(|| panic!("the stream ended before {awaited}"));
            if is_last(self, &name) {
                return data;
            }
            assert_ne!(name, "closed", "{data}");
        }
    }

    /// Returns the name and the data of the next event.
    fn next_event(&mut self, awaited: &str, deadline: Instant) -> Option<(String, Value)> {
        let (mut name, mut data, mut id) = (String::new(), Value::Null, None);
        while let Some((field, value)) = self.next_line()?.split_once(':') {
            assert!(Instant::now() < deadline, "{} timed out before {awaited}", self.path);
            match field {
                "event" => name = value.trim().to_owned(),
                "data" => data = serde_json::from_str(value).expect("JSON data"),
                "id" => id = Some(value.trim().to_owned()),
                _ => {}
            }
        }
        if let Some(id) = id {
            self.cursor = id;
        }
        if name == "reset" {
            self.resets += 1;
            self.rows.clear();
            self.history.clear();
        }
        data["changes"].as_array().into_iter().flatten().for_each(|change| self.apply(change));
        Some((name, data))
    }

    fn apply(&mut self, change: &Value) {
        let (key, version) = (text(&change["key"]), change["version"].as_u64().expect("a version"));
        assert!(self.rows.remove(&key).is_none_or(|(old, _)| old < version), "{key} at {version} is out of order");
        let (value, cause) = (change["value"].as_str().unwrap_or_default(), change["deleted"].as_str());
        if cause.is_none() {
            self.rows.insert(key.clone(), (version, value.to_owned()));
        }
        self.history.entry(key).or_default().push(cause.unwrap_or(value).to_owned());
    }

    fn next_line(&mut self) -> Option<String> {
        while !self.unread.contains(&b'\n') {
            match self.read_chunk() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("{} is silent", self.path),
                Ok(0) | Err(_) => return None,
                Ok(_) => {}
            }
        }
        let mut line = String::new();
        let length = self.unread.as_slice().read_line(&mut line).expect("UTF-8");
        self.unread = self.unread.split_off(length);
        Some(line)
    }

    fn read_chunk(&mut self) -> std::io::Result<usize> {
        let mut size = String::new();
        self.stream.read_line(&mut size)?;
        let size = u64::from_str_radix(size.trim(), 16).map_err(std::io::Error::other)?;
        let read = self.stream.by_ref().take(size).read_to_end(&mut self.unread)?;
        self.stream.read_exact(&mut [0; 2]).map(|()| read)
    }
}

fn connect(server: SocketAddr, request: Request<'_>) -> BufReader<PendingReply> {
    wait::until(&format!("{server} accepts {}", request.path), || {
        let mut stream = BufReader::new(request.send(server).expect("a connection"));
        let lines = stream.by_ref().lines().map(|line| line.expect("a header"));
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n");
        let is_open = head.starts_with("HTTP/1.1 200");
        assert!(is_open || head.starts_with("HTTP/1.1 503"), "{}: {head}", request.path);
        is_open.then_some(stream)
    })
}
