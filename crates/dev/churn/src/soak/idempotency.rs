//! Writes with new idempotency keys, and checks that a repeated write returns its first outcome.
//!
//! All writes use one key, so that one group has all idempotency records and starts to evict them during the warm-up.
//! The writers send at the same moments, so their writes share log entries.

use super::context::{Context, every};
use crate::client::Shared;
use scatter_testbed::http::{Connection, Request};
use std::time::Duration;

pub(super) const REPEATED: &str = "idempotent writes repeated";
pub(super) const WRITERS: u32 = 48;
const PERIOD: Duration = Duration::from_millis(200);
/// A writer repeats one in this many writes, at once and again after this many periods.
const REPEAT_EVERY: u64 = 100;

pub(super) fn run(context: &Context<'_>, shared: &Shared, writer: u32) {
    let [mut gateway, mut node] = context.servers.map(Connection::new);
    let write = |connection: &mut Connection, number: u64| {
        let header = format!("Idempotency-Key: \"{writer}-{number}\"");
        let reply = context.call(connection, Request::new("PUT", "/v1/kv/once").with_headers(&[&header]), &[200, 201]);
        reply.map(|reply| (reply.status, reply.version()))
    };
    let mut earlier = None;
    every(PERIOD, shared, |number| {
        let Some(outcome) = write(&mut gateway, number) else { return };
        context.count("idempotent writes");
        if earlier.is_some_and(|(last, _)| number < last + REPEAT_EVERY) {
            return;
        }
        for (number, first) in earlier.replace((number, outcome)).into_iter().chain([(number, outcome)]) {
            let Some(again) = write(&mut node, number) else { continue };
            context.count(REPEATED);
            if again != first {
                context.violation(format!("the idempotent write {writer}-{number} returned {first:?}, then {again:?}"));
            }
        }
    });
}
