//! Divides a large event into smaller ones, each with a cursor that resumes exactly after it.

use super::{Change, Cursor, Event};
use crate::attributes::Attributes;
use crate::types::Version;

/// The changes of an event, in an order in which a cursor can separate them. Each key's changes keep their order.
pub struct Parts<'a> {
    /// The changes, by revision and then by position.
    pub changes: Vec<&'a Change>,
    /// The attributes of each of `changes`.
    pub attributes: Vec<&'a Attributes>,
    before: Cursor,
    after: &'a Cursor,
    overtakes: bool,
}

impl<'a> Parts<'a> {
    /// `before` is the cursor of the previous event. Returns `None` in the rare case that the event has several
    /// commands for keys that `before` has not listed.
    #[must_use]
    pub fn new(event: &'a Event, before: &Cursor) -> Option<Self> {
        // Positions that have passed a gap without a change must not step back into it, or a resumed watch would reset.
        let before = before.joined(event.start.as_deref().unwrap_or(before));
        let mut sorted = Vec::from_iter(event.changes.iter().zip((0..).map(|index| event.attributes(index))));
        sorted.sort_by_cached_key(|(change, _)| (change.revision, change.key.position()));
        let (changes, attributes): (Vec<_>, _) = sorted.into_iter().unzip();
        let listed = changes.iter().filter(|change| before.at(&change.key.position()).is_some()).count();
        let is_page = listed == 0 && changes.first()?.revision == changes.last()?.revision;
        let (after, overtakes) = (&*event.cursor, event.overtakes);
        (is_page || listed == changes.len()).then_some(Self { changes, attributes, before, after, overtakes })
    }

    /// Returns the cursor after the first `count` changes, unless it would separate writes of one command to one key.
    #[must_use]
    pub fn cursor_after(&self, count: usize) -> Option<Cursor> {
        let (last, next) = (self.changes.get(count.checked_sub(1)?)?, self.changes.get(count)?);
        if self.overtakes {
            // Only the event's own cursor reveals the loss of these changes, and it would skip some of the later parts.
            return Some(Cursor::default());
        }
        let (at, is_same_command) = (next.key.position(), last.revision == next.revision);
        let is_page = self.before.at(&at).is_none();
        let cursor = self.before.combined(self.after, &at, |position, before, after| match before {
            _ if is_page => after.filter(|_| *position < at),
            None => None,
            Some(_) if is_same_command && *position < at => before.max(after.min(Some(next.revision))),
            Some(_) => before.max(after.min(Some(Version(next.revision.0.saturating_sub(1))))),
        });
        (!is_same_command || last.key != next.key).then_some(cursor)
    }
}
