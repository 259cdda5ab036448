//! Drives one watcher against a [`Ring`].

use crate::transactions::ring::Ring;
use scatter_core::scan::Scan;
use scatter_core::serving::Served;
use scatter_core::watch::{Change, ChangeKind, Event, EventKind, Parts, Start, WatchError, WatchSpec, Watcher};

pub(super) struct Reader {
    pub(super) spec: WatchSpec,
    pub(super) events: Vec<Event>,
    watcher: Watcher,
}

impl Reader {
    /// Starts a watch, and abandons the polls of the previous one.
    pub(super) fn new(ring: &mut Ring, scan: Scan, start: Start) -> Self {
        Self::of(ring, WatchSpec::new(scan, false).unwrap(), start)
    }

    /// Like [`Self::new`], for any kind of watch.
    pub(super) fn of(ring: &mut Ring, spec: WatchSpec, start: Start) -> Self {
        ring.groups().into_iter().for_each(|group| ring.watches.on_deposed(&mut ring.applier, group, ring.now));
        ring.watches.take_replies();
        let mut watcher = Watcher::new(spec.clone(), start, ring.now);
        Self { spec, events: watcher.take_events(), watcher }
    }

    /// Starts a watch of later changes, and waits until it is live.
    pub(super) fn live(ring: &mut Ring, scan: Scan) -> Self {
        let mut reader = Self::new(ring, scan, Start::Now);
        assert_eq!(reader.read(ring), ["live"]);
        reader
    }

    /// Continues after the last event with a new watcher.
    pub(super) fn resume(&mut self, ring: &mut Ring) {
        let start = Start::After((*self.events.last().unwrap().cursor).clone());
        let resumed = Self::new(ring, self.spec.scan().clone(), start);
        self.watcher = resumed.watcher;
        self.events.extend(resumed.events);
    }

    /// Forgets a part of the last event, as if the connection had broken within it.
    pub(super) fn truncate(&mut self, count: usize) {
        let [.., before, last] = &mut self.events[..] else { return };
        let Some(parts) = Parts::new(last, &before.cursor) else { return };
        let count = count % parts.changes.len();
        let Some(cursor) = parts.cursor_after(count) else { return };
        (last.changes, last.cursor) = (parts.changes[..count].iter().copied().cloned().collect(), cursor.into());
    }

    /// Sends the due polls, and handles the ready replies. Returns false if there were none.
    pub(super) fn step(&mut self, ring: &mut Ring) -> Result<bool, WatchError> {
        for call in self.watcher.take_calls(ring.now) {
            let group = ring.groups().into_iter().find(|it| ring.state(*it).serves(&call.poll.position().0)).unwrap();
            ring.watches.poll(&mut ring.applier, group, call.poll, call.token, ring.now);
        }
        let replies = ring.watches.take_replies();
        let has_replies = !replies.is_empty();
        for (token, served) in replies {
            let reply = served.ok().map(|served| match served {
                Served::Reply(reply) => reply,
                Served::Listing(listing) => listing.read().unwrap(),
            });
            self.watcher.on_reply(token, reply, ring.now)?;
        }
        self.events.extend(self.watcher.take_events());
        Ok(has_replies)
    }

    /// Runs until all polls wait, and describes the new events.
    pub(super) fn read(&mut self, ring: &mut Ring) -> Vec<String> {
        let known = self.events.len();
        assert!((0..10_000).any(|_| !self.step(ring).unwrap()), "the watcher never waits");
        self.events[known..].iter().map(describe).collect()
    }
}

/// Returns the values and causes of an event's changes, or else the event's name.
pub(super) fn describe(event: &Event) -> String {
    let text = |change: &Change| match &change.kind {
        ChangeKind::Put { value, .. } => String::from_utf8(value.clone().unwrap().into()).unwrap(),
        ChangeKind::Deleted { cause } => cause.name().to_owned(),
    };
    match event.kind {
        EventKind::Changes => event.changes.iter().map(text).collect::<Vec<_>>().join(" "),
        kind => kind.name().to_owned(),
    }
}
