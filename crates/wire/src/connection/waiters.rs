//! The table of requests that await a reply on one connection.

use crate::connection::CallError;
use crate::reply::ReplyBody;
use scatter_protocol::types::RequestId;
use tokio::sync::oneshot::Sender;

type Reply = Sender<Result<ReplyBody, CallError>>;

/// A generational index into [`Waiters`]. The generation keeps a late reply to a cancelled call from reaching the next
/// call that uses the same index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Ticket {
    index: u32,
    generation: u32,
}

impl Ticket {
    /// Returns the request ID that is sent on the wire.
    pub(super) fn id(self) -> RequestId {
        RequestId(u64::from(self.generation) << 32 | u64::from(self.index))
    }

    fn from_id(id: RequestId) -> Self {
        // The index and the generation each occupy 32 bits of the ID, so the casts are lossless.
        Self { index: (id.0 & u64::from(u32::MAX)) as u32, generation: (id.0 >> 32) as u32 }
    }
}

#[derive(Default, Debug)]
struct Entry {
    generation: u32,
    waiter: Option<(u64, Reply)>,
}

/// A slab of the requests in flight, indexed by request ID.
#[derive(Default, Debug)]
pub(super) struct Waiters {
    entries: Vec<Entry>,
    free: Vec<u32>,
}

impl Waiters {
    pub(super) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    /// Registers the reply channel of the request with sequence number `number`, and returns the ticket that identifies
    /// the channel.
    pub(super) fn insert(&mut self, number: u64, sender: Reply) -> Ticket {
        let index = self.free.pop().unwrap_or_else(|| {
            self.entries.push(Entry::default());
            (self.entries.len() - 1) as u32
        });
        let slot = &mut self.entries[index as usize];
        slot.waiter = Some((number, sender));
        Ticket { index, generation: slot.generation }
    }

    /// Removes a pending request and returns its reply channel. Returns `None` if the ticket's request was already
    /// removed.
    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<Reply> {
        let slot = self.entries.get_mut(ticket.index as usize)?;
        if slot.generation != ticket.generation {
            return None;
        }
        let (_, sender) = slot.waiter.take()?;
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(ticket.index);
        Some(sender)
    }

    /// Removes and returns the waiter for `id`. Returns `None` for a stale or invalid ID.
    pub(super) fn remove_by_id(&mut self, id: RequestId) -> Option<Reply> {
        self.remove(Ticket::from_id(id))
    }

    /// Removes all waiters and returns them with their sequence numbers.
    pub(super) fn drain(&mut self) -> Vec<(u64, Reply)> {
        self.free.clear();
        std::mem::take(&mut self.entries).into_iter().filter_map(|index| index.waiter).collect()
    }
}
