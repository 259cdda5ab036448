//! Sends more writes than the nodes can log, until their admission control sheds some.
//!
//! Every write has a false condition. It passes through the log, but adds no data and no watch event.

use super::context::Context;
use super::samples::{metrics, sum};
use scatter_testbed::http::{Connection, Request};
use scatter_testbed::member::Member;
use std::time::{Duration, Instant};

pub(super) const SHED: &str = "burst writes shed by nodes";
pub(super) const REFUSED: &str = "burst writes refused";
/// The delay of every fsync during a burst. Slow disks make an overload cheap, and independent of the host's speed.
pub(super) const FSYNC: Duration = Duration::from_millis(50);
const MAX_ROUND: Duration = Duration::from_secs(3);
/// A round can miss admission control, for example during an election.
const MAX_ROUNDS: usize = 10;
const CLIENTS: usize = 64;
/// These sizes have normal and bulk priority.
const VALUE_BYTES: [usize; 2] = [16 << 10, 128 << 10];
const TIMEOUTS: [&str; 2] = ["Request-Timeout: 200ms", "Request-Timeout: 600ms"];
const PAUSE: Duration = Duration::from_millis(100);

/// Runs rounds of up to `max_round`, until a node has shed a request and a client has seen a refusal.
pub(super) fn burst(context: &Context<'_>, nodes: &[Member], max_round: Duration) {
    let shed_by = |node: &Member| {
        let text = Some(metrics(node.http)).filter(|text| !text.is_empty())?;
        Some(sum(&text, "scatter_admission_shed_total{").unwrap_or_default() as u64)
    };
    for _ in 0..MAX_ROUNDS {
        let before: Vec<_> = nodes.iter().map(shed_by).collect();
        let end = Instant::now() + max_round.min(MAX_ROUND);
        let refused: u64 = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..CLIENTS).map(|client| scope.spawn(move || write(context, client, end))).collect();
            clients.into_iter().map(|client| client.join().expect("a client does not panic")).sum()
        });
        let shed: u64 = nodes.iter().zip(before).filter_map(|(node, before)| shed_by(node)?.checked_sub(before?)).sum();
        context.events.log(&format!("a burst has ended: {refused} writes were refused, and the nodes shed {shed}"));
        context.add(SHED, shed);
        context.add(REFUSED, refused);
        if shed > 0 && refused > 0 {
            return;
        }
    }
    context.count("bursts without shedding");
}

/// Writes until `end`. Returns the number of writes that were refused because of overload.
fn write(context: &Context<'_>, client: usize, end: Instant) -> u64 {
    let mut connection = Connection::new(context.servers[client % 2]);
    let (value, headers) = (vec![b'x'; VALUE_BYTES[client / 2 % 2]], ["If-Match: *", TIMEOUTS[client / 4 % 2]]);
    let mut refused = 0;
    while Instant::now() < end {
        let request = Request::new("PUT", "/v1/kv/burst").with_headers(&headers).with_body(&value);
        let reply = context.call(&mut connection, request, &[412, 503]);
        refused += u64::from(reply.is_some_and(|reply| reply.json()["type"] == "urn:scatter:problem:overloaded"));
        std::thread::sleep(PAUSE);
    }
    refused
}
