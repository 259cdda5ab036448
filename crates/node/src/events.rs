//! The driver's inbox, its events, and the reply handles of waiting requests.

use crate::apply::WaitJob;
use crate::follow::{Follower, Step};
use crate::storage::sync::LogEvent;
use crate::transport::Responder;
use parking_lot::Mutex;
use scatter_core::Input;
use scatter_core::entry::Room;
use scatter_core::ops::admin::Order;
use scatter_core::ops::claims::RecoveryOrder;
use scatter_core::policy::Outcome;
use scatter_core::ring::Key;
use scatter_core::types::{ConfigurationVersion, GroupId, NodeId, RangeVersion};
use scatter_wire::{LocalReply, NewMember, ReadSource, ReplyBody};
use std::sync::Arc;
use tokio::sync::{Notify, oneshot};

/// The recipient of a request's reply.
#[derive(Debug)]
pub enum Waiter {
    /// A client on a connection.
    Client(Responder),
    /// A task in this process.
    Task(LocalReply),
    /// A client or task whose request is traced.
    Followed(Box<Follower>),
}

impl Waiter {
    /// Sends the reply. The reply is discarded if the recipient is gone.
    pub fn answer(self, body: ReplyBody) {
        match self {
            Self::Client(responder) => responder.send(body),
            Self::Task(sender) => drop(sender.send(Ok(body))),
            Self::Followed(follower) => follower.answer(body),
        }
    }

    /// Returns true if the client has stopped waiting. A local task drops its receiver at its deadline.
    pub(crate) fn is_expired(&self) -> bool {
        match self {
            Self::Client(responder) => responder.is_expired(),
            Self::Task(sender) => sender.is_closed(),
            Self::Followed(follower) => follower.asker.is_expired(),
        }
    }

    /// Returns the responder if the request arrived over a connection.
    pub(crate) fn responder(&mut self) -> Option<&mut Responder> {
        match self {
            Self::Client(responder) => Some(responder),
            Self::Task(_) => None,
            Self::Followed(follower) => follower.asker.responder(),
        }
    }

    /// See [`Responder::try_reserve`].
    pub(crate) fn try_reserve(&mut self, bytes: usize) -> bool {
        self.responder().is_none_or(|responder| responder.try_reserve(bytes))
    }

    /// Returns true if the request is traced.
    pub(crate) const fn is_followed(&self) -> bool {
        matches!(self, Self::Followed(_))
    }

    /// Records that the request has reached `step`, if it is traced.
    pub(crate) fn reach(&mut self, step: Step) {
        if let Self::Followed(follower) = self {
            follower.reach(step);
        }
    }
}

/// Permission to read, for a batch of local tasks.
///
/// The driver wakes one task, which wakes the others when it drops the grant. Waking a task from its own runtime is
/// much cheaper than from another thread.
#[derive(Debug, Default)]
pub struct Leave {
    others: Vec<oneshot::Sender<Self>>,
}

impl Leave {
    /// Grants the read to all `readers`.
    pub fn give(mut readers: Vec<oneshot::Sender<Self>>) {
        if let Some(first) = readers.pop() {
            // If the first reader is gone, dropping the grant here wakes the others.
            drop(first.send(Self { others: readers }));
        }
    }
}

impl Drop for Leave {
    fn drop(&mut self) {
        for other in self.others.drain(..) {
            drop(other.send(Self::default()));
        }
    }
}

/// A read that is waiting for ReadIndex confirmation.
#[derive(Debug)]
pub enum Reader {
    /// A local task that reads the store itself once confirmed. If the sender is dropped, the task tries another
    /// replica.
    Beside(oneshot::Sender<Leave>),
    /// A client that expects the key's value in the reply.
    Asks(Key, Waiter),
    /// A task that reads a scan page once confirmed, or forwards the rejection.
    Lists(oneshot::Sender<Result<ReadSource, ReplyBody>>),
}

/// Which replica may serve a linearizable read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ReadAt {
    /// Only the leader.
    Leader,
    /// The leader or a voting follower.
    Voter,
}

impl Reader {
    /// See [`Waiter::record_step`].
    pub(crate) fn reach(&mut self, step: Step) {
        if let Self::Asks(_, waiter) = self {
            waiter.reach(step);
        }
    }

    /// Rejects the read.
    pub fn refuse(self, why: impl FnOnce() -> ReplyBody) {
        match self {
            Self::Beside(leave) => drop(leave),
            Self::Asks(_, waiter) => waiter.answer(why()),
            Self::Lists(told) => drop(told.send(Err(why()))),
        }
    }
}

/// An event for the driver.
#[derive(Debug)]
pub enum Event {
    /// An input that is passed to the core unchanged.
    Input(Input),
    /// An event from the log thread.
    Log(LogEvent),
    /// A client's command.
    Propose {
        /// The group.
        group: GroupId,
        /// The encoded command.
        command: bytes::Bytes,
        /// The recipient of the reply.
        waiter: Waiter,
    },
    /// A linearizable read that needs ReadIndex confirmation.
    Read {
        /// The group.
        group: GroupId,
        /// The replicas that may serve the read.
        at: ReadAt,
        /// The waiting read.
        reader: Reader,
    },
    /// A long poll job to forward to the apply thread.
    Wait(Box<WaitJob>),
    /// A request for a membership change.
    ChangeMembers {
        /// The group.
        group: GroupId,
        /// The members to add.
        add: Vec<NewMember>,
        /// The members to remove.
        remove: Vec<NodeId>,
        /// The required configuration version, if any.
        version: Option<ConfigurationVersion>,
        /// The recipient of the reply.
        waiter: Waiter,
    },
    /// A request for a leadership transfer.
    HandOver {
        /// The group.
        group: GroupId,
        /// The transferee, or `None` to choose the best member.
        to: Option<NodeId>,
        /// The recipient of the reply.
        waiter: Waiter,
    },
    /// A dry run of a leadership transfer, which reports the transferee that would be chosen.
    NameHeir {
        /// The group.
        group: GroupId,
        /// The recipient of the reply.
        waiter: Waiter,
    },
    /// A request for a split, merge or repartition.
    Reshape {
        /// The group that coordinates the operation.
        group: GroupId,
        /// The operation.
        order: Order,
        /// The required range version of the group, if any.
        range_version: Option<RangeVersion>,
        /// The required source group and its range version, if any.
        loser: Option<(GroupId, RangeVersion)>,
        /// The recipient of the reply.
        waiter: Waiter,
    },
    /// A request for the unsafe recovery of a group that has lost its majority.
    Recover {
        /// The group.
        group: GroupId,
        /// The survivors, and the information gathered from other nodes.
        order: RecoveryOrder,
        /// The recipient of the reply.
        waiter: Waiter,
    },
    /// A request to fence nodes, so that their messages are ignored permanently.
    Condemn {
        /// The nodes to fence.
        nodes: Vec<NodeId>,
        /// The recipient of the reply.
        waiter: Waiter,
    },
    /// A policy command has finished.
    Organised {
        /// The group.
        group: GroupId,
        /// The command's outcome.
        outcome: Outcome,
        /// A description of the outcome.
        text: String,
    },
    /// A request to start or cancel draining this node.
    SetDraining {
        /// True to start draining, false to cancel.
        on: bool,
        /// The recipient of the reply.
        waiter: Waiter,
    },
    /// An unexpected node answered at an address.
    Misdirected {
        /// The address.
        address: String,
    },
    /// The disk space level of the data store has changed.
    StoreRoom(Room),
    /// Starts a graceful shutdown: the node transfers its leaderships and keeps serving.
    StepBack,
    /// Finishes a graceful shutdown: the node rejects new writes and exits once the transfers are complete.
    Drain,
    /// A fatal error occurred.
    Fatal(String),
}

/// The driver's multi-producer event queue.
///
/// Events that can wait for the next iteration are added quietly, without waking the driver. A wake-up costs more than
/// handling most events.
#[derive(Debug, Default)]
pub struct Inbox {
    inside: Mutex<Inside>,
    filled: Notify,
}

#[derive(Debug, Default)]
struct Inside {
    events: Vec<Event>,
    /// True if the driver has been notified since it last took the events.
    told: bool,
    /// True if quiet events must wake the driver too.
    eager: bool,
}

impl Inbox {
    /// Creates an empty inbox.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Adds an event. Client events are bounded by the per-connection limits and the core's queues.
    pub fn push(&self, event: Event) {
        self.put([event], false);
    }

    /// Adds several events at once.
    pub fn extend(&self, more: impl IntoIterator<Item = Event>) {
        self.put(more, false);
    }

    /// Adds events for the next iteration. Wakes the driver only if it has called [`Self::set_eager`].
    pub fn extend_quietly(&self, more: impl IntoIterator<Item = Event>) {
        self.put(more, true);
    }

    fn put(&self, more: impl IntoIterator<Item = Event>, quietly: bool) {
        let tell = {
            let mut inside = self.inside.lock();
            let before = inside.events.len();
            inside.events.extend(more);
            let tell = inside.events.len() > before && !inside.told && (inside.eager || !quietly);
            inside.told |= tell;
            tell
        };
        if tell {
            self.filled.notify_one();
        }
    }

    /// Sets whether quiet events wake the driver. Returns true if `eager` is set and events are already queued.
    pub fn set_eager(&self, eager: bool) -> bool {
        let mut inside = self.inside.lock();
        inside.eager = eager;
        eager && !inside.events.is_empty()
    }

    /// Takes all queued events. The allocation of `spare` is reused for later events.
    pub fn take(&self, mut spare: Vec<Event>) -> Vec<Event> {
        spare.clear();
        let mut inside = self.inside.lock();
        inside.told = false;
        std::mem::replace(&mut inside.events, spare)
    }

    /// Returns the number of queued events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inside.lock().events.len()
    }

    /// Returns true if no events are queued.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Completes when events may be available.
    pub async fn filled(&self) {
        self.filled.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[test]
    fn grant_reaches_all_remaining_readers() {
        let (senders, mut readers): (Vec<_>, Vec<_>) = (0..6).map(|_| oneshot::channel::<Leave>()).unzip();
        // Drop the reader that would be woken first, and one other reader.
        readers.truncate(5);
        drop(readers.remove(2));
        Leave::give(senders);
        assert!(readers.iter_mut().all(|reader| reader.try_recv().is_ok()));
        let (senders, mut readers): (Vec<_>, Vec<_>) = (0..3).map(|_| oneshot::channel::<Leave>()).unzip();
        Leave::give(senders);
        assert!(readers[0].try_recv().is_err(), "the last reader is woken first and wakes the others");
        // The first reader is dropped before it runs.
        readers.truncate(2);
        assert!(readers.iter_mut().all(|reader| reader.try_recv().is_ok()));
    }

    fn woken(inbox: &Inbox) -> bool {
        inbox.filled().now_or_never().is_some()
    }

    #[test]
    fn quiet_events_wake_only_an_eager_driver() {
        let inbox = Inbox::new();
        inbox.extend_quietly([Event::Drain]);
        assert!(!woken(&inbox));
        // A quiet event does not suppress the wake-up for a later event.
        inbox.push(Event::Drain);
        assert!(woken(&inbox));
        assert_eq!(inbox.take(Vec::new()).len(), 2);
        inbox.extend_quietly([Event::Drain]);
        assert!(!inbox.set_eager(false) && inbox.set_eager(true), "an event is already queued");
        assert_eq!(inbox.take(Vec::new()).len(), 1);
        assert!(!inbox.set_eager(true));
        inbox.extend_quietly([Event::Drain]);
        assert!(woken(&inbox));
        inbox.extend([]);
        inbox.push(Event::Drain);
        assert!(!woken(&inbox), "only one notification is sent until the events are taken");
    }
}
