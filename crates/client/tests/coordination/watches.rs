//! Tests watches and mirrors.

use super::node::{Fault, Node};
use super::{key, pass, put, start, within};
use futures::future::join_all;
use futures::{FutureExt as _, StreamExt as _};
use scatter_client::txn::{Op, Txn};
use scatter_client::watch::{Event, EventKind, Start, Watch, WatchError, WatchFailure, WatchSpec};
use scatter_client::{Client, Scan, Version, WriteOptions};
use scatter_protocol::txn::TxnOutcome;
use scatter_protocol::watch::{Abbreviation, Cursor, MAX_GROUPS, WatchLimits};
use scatter_wire::{ClientBody, FORBIDDEN, Refusal};
use std::sync::Arc;
use tokio::time::Instant;

fn watch(client: &Client, start: Start) -> Watch {
    client.watch(WatchSpec::new(Scan::prefix("p/").unwrap(), false).unwrap(), start)
}

async fn next(watch: &mut Watch) -> Arc<Event> {
    within(60, watch.next()).await.expect("an event in time").unwrap().unwrap()
}

async fn live(client: &Client) -> Watch {
    let mut watch = watch(client, Start::Now);
    assert_eq!(next(&mut watch).await.kind, EventKind::Live);
    watch
}

/// Returns the versions of the changes before the next other event, which must be `end`.
async fn changes_until(watch: &mut Watch, end: EventKind) -> Vec<Version> {
    let mut versions = Vec::new();
    loop {
        let event = next(watch).await;
        if event.kind != EventKind::Changes {
            assert_eq!(event.kind, end);
            return versions;
        }
        versions.extend(event.changes.iter().map(|change| change.version));
    }
}

fn is_poll(body: &ClientBody) -> bool {
    matches!(body, ClientBody::Watch { .. })
}

#[tokio::test(start_paused = true)]
async fn watches_share_one_poll_and_one_event_until_the_last_leaves() {
    let (node, client) = start().await;
    let mut watches = join_all((0..1_000).map(|_| live(&client))).await;
    pass(1).await;
    assert_eq!((node.state().watches.polls(), client.in_flight()), (1, 0));
    let version = put(&client, "p/a", "1").await;
    let events = join_all(watches.iter_mut().map(next)).await;
    assert_eq!(events[0].changes[0].version, version);
    assert!(events.iter().all(|event| Arc::ptr_eq(event, &events[0])));
    drop(watches);
    pass(6).await;
    assert_eq!((node.state().watches.polls(), Arc::strong_count(&events[0])), (0, events.len()));
}

#[tokio::test(start_paused = true)]
async fn watch_resumes_across_a_split_and_subscribes_to_the_new_group() {
    let (node, client) = start().await;
    let cursor = next(&mut watch(&client, Start::Now)).await.cursor.as_ref().clone();
    let missed = [put(&client, "p/a", "1").await, put(&client, "p/z", "2").await];
    let child = node.split(key("p/m").position());
    let mut resumed = watch(&client, Start::After(cursor));
    assert_eq!(changes_until(&mut resumed, EventKind::Live).await, missed);
    pass(1).await;
    let subscribes = |it: &_| matches!(it, ClientBody::Subscribe { subscription } if subscription.group == child);
    assert!(node.take_count(subscribes) > 0);
}

#[tokio::test(start_paused = true)]
async fn slow_reader_catches_up_or_is_reset_and_delays_nobody() {
    let (_node, client) = Node::start(WatchLimits { history_bytes: 16 << 20, ..WatchLimits::default() }).await;
    let (mut fast, mut slow, mut stalled) = (live(&client).await, live(&client).await, live(&client).await);
    let mut versions = Vec::new();
    for count in 1..=40 {
        versions.push(put(&client, "p/a", vec![0; 512 << 10]).await);
        assert_eq!(next(&mut fast).await.changes[0].version, versions[count - 1]);
        if count == 24 {
            assert_eq!(changes_until(&mut slow, EventKind::Progress).await, versions);
        }
    }
    assert_eq!(changes_until(&mut stalled, EventKind::Reset).await, []);
    assert_eq!(changes_until(&mut stalled, EventKind::Live).await, versions[39..]);
}

#[tokio::test(start_paused = true)]
async fn listings_queue_and_unread_watches_hold_no_place() {
    let (node, client) = start().await;
    let version = put(&client, "p/a", vec![0; 10_000]).await;
    node.inject(|_, _| Some(Fault::Hang));
    let mut unread: Vec<_> = (0..100).map(|_| watch(&client, Start::State)).collect();
    assert!(unread.iter_mut().all(|watch| watch.next().now_or_never().is_none()));
    pass(1).await;
    assert_eq!(node.take_count(is_poll), 16);
    node.heal();
    let mut watch = watch(&client, Start::State);
    assert_eq!(next(&mut watch).await.kind, EventKind::Reset);
    assert_eq!(changes_until(&mut watch, EventKind::Live).await, [version]);
}

#[tokio::test(start_paused = true)]
async fn slow_catch_up_over_many_groups_gets_each_change_once() {
    let (node, client) = Node::start(WatchLimits { reply_bytes: 1, ..WatchLimits::default() }).await;
    (1..6).for_each(|group| _ = node.split(key(&format!("p/{group}")).position()));
    let cursor = next(&mut watch(&client, Start::Now)).await.cursor.as_ref().clone();
    let mut missed = Vec::new();
    for name in (0..60).map(|index| format!("p/{}", index / 10)) {
        missed.push((key(&name), put(&client, &name, vec![0; 10_000]).await));
    }
    let (mut watch, mut seen) = (watch(&client, Start::After(cursor)), Vec::new());
    while let changes @ [_, ..] = &next(&mut watch).await.changes[..] {
        seen.extend(changes.iter().map(|change| (change.key.clone(), change.version)));
        pass(1).await;
    }
    seen.sort_by_key(|(key, _)| key.clone());
    assert_eq!(seen, missed);
}

#[tokio::test(start_paused = true)]
async fn hung_group_stops_progress_but_not_the_changes_of_others() {
    let (node, client) = start().await;
    let hung = node.split(key("p/m").position());
    let mut watch = live(&client).await;
    node.inject(move |group, body| (group == hung && is_poll(body)).then_some(Fault::Hang));
    assert!(within(30, watch.next()).await.is_none());
    let (late, prompt) = (put(&client, "p/z", "1").await, put(&client, "p/a", "2").await);
    assert_eq!(within(1, next(&mut watch)).await.unwrap().changes[0].version, prompt);
    node.heal();
    assert_eq!(changes_until(&mut watch, EventKind::Progress).await, [late]);
}

#[tokio::test(start_paused = true)]
async fn only_permanent_errors_end_a_watch() {
    let (node, client) = start().await;
    let mut events = live(&client).await;
    node.inject(|_, _| Some(Fault::Reject(Refusal::Overloaded)));
    assert!(within(30, events.next()).await.is_none());
    node.inject(|_, _| Some(Fault::Answer(TxnOutcome::Unsupported)));
    assert!(within(30, events.next()).await.is_none());
    assert_eq!(watch(&client, Start::State).next().await.unwrap().err(), Some(WatchFailure::Unsupported));
    node.inject(|_, _| Some(Fault::Reject(Refusal::Malformed { text: format!("{FORBIDDEN}no") })));
    let Some(Err(WatchFailure::Rejected { reason })) = events.next().await else { panic!("expected a rejection") };
    assert_eq!(reason, scatter_client::Reason::Forbidden("no".into()));
    assert_eq!(reason.forbidden(), Some("no"));
    assert!(events.next().await.is_none());
    node.heal();
    (0..MAX_GROUPS).for_each(|group| _ = node.split(key(&format!("p/{group}")).position()));
    assert_eq!(watch(&client, Start::Now).next().await.unwrap().err(), Some(WatchError::TooLarge.into()));
}

#[tokio::test(start_paused = true)]
async fn mirror_keeps_its_copy_until_a_new_listing_is_complete() {
    let (node, client) = Node::start(WatchLimits { history_bytes: 10_000, ..WatchLimits::default() }).await;
    let second = node.split(key("p/m").position());
    put(&client, "p/a", "1").await;
    let mut mirror = client.mirror(Scan::prefix("p/").unwrap()).await.unwrap();
    put(&client, "p/z", "2").await;
    mirror.changed().await.unwrap();
    let before = mirror.snapshot();
    assert_eq!(before.values().map(|found| &found.value).collect::<Vec<_>>(), ["1", "2"]);
    node.inject(|_, body| is_poll(body).then_some(Fault::Hang));
    pass(6).await;
    client.delete(key("p/a"), WriteOptions::default()).await.unwrap();
    put(&client, "p/b", vec![0; 20_000]).await;
    node.inject(move |group, _| (group == second).then_some(Fault::Hang));
    assert_eq!((within(30, mirror.changed()).await, mirror.snapshot()), (None, before));
    node.heal();
    mirror.changed().await.unwrap();
    assert_eq!(mirror.snapshot().keys().cloned().collect::<Vec<_>>(), [key("p/b"), key("p/z")]);
    drop(mirror);
    pass(6).await;
    assert_eq!(node.state().watches.polls(), 0);
}

#[tokio::test(start_paused = true)]
async fn mirrors_show_whole_transactions_and_run_no_rounds_while_idle() {
    let (node, client) = start().await;
    node.split(key("p/m").position());
    let (mut mirrors, mut states) = (Vec::new(), Vec::new());
    for count in 1..=20 {
        mirrors.push(client.mirror(Scan::prefix("p/").unwrap()).await.unwrap());
        client.commit(Txn::new().then(["p/a", "p/z"].map(|name| Op::add(&key(name), 1)))).await.unwrap();
        for mirror in &mut mirrors {
            within(1, mirror.changed()).await.expect("a state in time").unwrap();
            states.push((count, mirror.snapshot()));
        }
    }
    for (count, state) in states {
        assert_eq!(
            Vec::from_iter(state.values().map(|found| found.value.to_vec())),
            vec![format!("{count}").into_bytes(); 2]
        );
    }
    pass(6).await;
    node.take_count(is_poll);
    pass(1).await;
    assert!(node.take_count(is_poll) <= 8);
    assert_eq!(node.state().watches.polls(), 2);
}

#[tokio::test(start_paused = true)]
async fn feed_that_starts_during_an_outage_delivers_the_changes_of_other_groups() {
    let (node, client) = start().await;
    let healthy = node.split(key("p/m").position());
    put(&client, "p/z", "0").await;
    let mut watch = live(&client).await;
    node.inject(move |group, _| (group != healthy).then_some(Fault::Hang));
    let version = put(&client, "p/z", "1").await;
    assert_eq!(next(&mut watch).await.changes[0].version, version);
}

#[tokio::test(start_paused = true)]
async fn busy_feed_batches_a_burst_and_delays_no_other_group() {
    let (node, client) = start().await;
    node.split(key("p/m").position());
    let mut watches = join_all((0..300).map(|_| live(&client))).await;
    pass(1).await;
    let begun = Instant::now();
    let mut receive = async || {
        let versions: Vec<_> = next(&mut watches[0]).await.changes.iter().map(|change| change.version).collect();
        (versions, begun.elapsed().as_millis())
    };
    let first = put(&client, "p/a", "1").await;
    assert_eq!(receive().await, (vec![first], 0));
    let burst = vec![put(&client, "p/b", "2").await, put(&client, "p/a", "3").await];
    let other = put(&client, "p/z", "4").await;
    assert_eq!(receive().await, (vec![other], 0));
    assert_eq!(receive().await, (burst, 20));
    assert_eq!(changes_until(&mut watches[0], EventKind::Progress).await, []);
}

#[tokio::test(start_paused = true)]
async fn abbreviated_cursor_is_expanded_with_or_without_cached_routes() {
    let (node, outdated) = start().await;
    let spec = WatchSpec::new(Scan::prefix("p/").unwrap(), false).unwrap();
    let names = Vec::from_iter((1..MAX_GROUPS).map(|index| format!("p/{index:098}")));
    names.iter().for_each(|name| _ = node.split(key(name).position()));
    let client = node.new_client().await;
    for name in names.iter().step_by(2) {
        put(&client, name, "").await;
    }
    let cursor = Cursor::clone(&next(&mut watch(&client, Start::Now)).await.cursor);
    let short = Abbreviation::of(&cursor.abbreviated(&spec), &spec).unwrap();
    for client in [&outdated, &client] {
        assert_eq!(client.expand_cursor(&short, &spec, None).await.as_ref(), Ok(&cursor));
    }
    // A server that does not expand the cursor must not skip any change.
    assert_eq!(next(&mut watch(&client, Start::After(cursor.abbreviated(&spec)))).await.kind, EventKind::Reset);
}
