//! Opens connections, watches and long polls, and never reads their replies.

use super::base_data::PREFIX;
use super::context::{Context, every};
use crate::client::Shared;
use std::collections::VecDeque;
use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

pub(super) const OPENED: &str = "connections abandoned";
const PERIOD: Duration = Duration::from_secs(1);
/// Half of the connections stay open until there are this many newer ones, which outlasts the servers' idle timeouts.
const MAX_HELD: usize = 48;

pub(super) fn run(context: &Context<'_>, shared: &Shared) {
    let (mut brief, mut held) = (VecDeque::new(), VecDeque::new());
    every(PERIOD, shared, |number| {
        let server = context.servers[number as usize % 2];
        let head = |start: &str, rest: &str| format!("{start} HTTP/1.1\r\nHost: {server}\r\n{rest}");
        let text = match number / 4 % 6 {
            // This watch fills the socket's buffers, and makes the nodes fill their watch histories.
            0 => head(&format!("GET /v1/watch?prefix={PREFIX}"), "\r\n"),
            1 => head(&format!("GET /v1/watch?key=abandoned-{number}"), "\r\n"),
            2 => head(&format!("GET /v1/kv/abandoned-{number}?wait=10m"), "If-Match: *\r\n\r\n"),
            3 => head("PUT /v1/kv/abandoned", "Content-Length: 100000\r\n\r\nan unfinished body"),
            4 => head("GET /v1/kv/abandoned", "An-Unfinished-Header"),
            _ => head(&format!("GET /v1/kv/{PREFIX}0"), "\r\n"),
        };
        let Ok(mut stream) = TcpStream::connect_timeout(&server, PERIOD) else { return };
        if stream.write_all(text.as_bytes()).is_ok() {
            context.count(OPENED);
            let (open, limit) = if number % 4 < 2 { (&mut held, MAX_HELD) } else { (&mut brief, 1) };
            open.push_front(stream);
            open.truncate(limit);
        }
    });
}
