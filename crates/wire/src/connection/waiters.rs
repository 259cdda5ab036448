//! The table of requests that await a reply on one connection.

use crate::connection::CallError;
use crate::reply::ReplyBody;
use scatter_core::types::RequestId;
use tokio::sync::oneshot::Sender;

type Reply = Sender<Result<ReplyBody, CallError>>;

/// A generational index into [`Waiters`]. The generation keeps a late reply to a cancelled call from reaching the next
/// call that uses the same index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Ticket {
    place: u32,
    generation: u32,
}

impl Ticket {
    /// Returns the request ID that is sent on the wire.
    pub(super) fn id(self) -> RequestId {
        RequestId(u64::from(self.generation) << 32 | u64::from(self.place))
    }

    fn from_id(id: RequestId) -> Self {
        // Each half has 32 bits, so the casts are lossless.
        Self { place: (id.0 & u64::from(u32::MAX)) as u32, generation: (id.0 >> 32) as u32 }
    }
}

#[derive(Default, Debug)]
struct Place {
    generation: u32,
    waiter: Option<(u64, Reply)>,
}

/// A slab of the requests in flight, indexed by request ID.
#[derive(Default, Debug)]
pub(super) struct Waiters {
    places: Vec<Place>,
    free: Vec<u32>,
}

impl Waiters {
    pub(super) fn len(&self) -> usize {
        self.places.len() - self.free.len()
    }

    /// Adds a waiter for the request with sequence number `number`.
    pub(super) fn insert(&mut self, number: u64, sender: Reply) -> Ticket {
        let place = self.free.pop().unwrap_or_else(|| {
            self.places.push(Place::default());
            (self.places.len() - 1) as u32
        });
        let slot = &mut self.places[place as usize];
        slot.waiter = Some((number, sender));
        Ticket { place, generation: slot.generation }
    }

    /// Removes and returns a waiter, unless the ticket is stale.
    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<Reply> {
        let slot = self.places.get_mut(ticket.place as usize)?;
        if slot.generation != ticket.generation {
            return None;
        }
        let (_, sender) = slot.waiter.take()?;
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(ticket.place);
        Some(sender)
    }

    /// Removes and returns the waiter for `id`. Returns `None` for a stale or invalid ID.
    pub(super) fn answer(&mut self, id: RequestId) -> Option<Reply> {
        self.remove(Ticket::from_id(id))
    }

    /// Removes all waiters and returns them with their sequence numbers.
    pub(super) fn drain(&mut self) -> Vec<(u64, Reply)> {
        self.free.clear();
        std::mem::take(&mut self.places).into_iter().filter_map(|place| place.waiter).collect()
    }
}
