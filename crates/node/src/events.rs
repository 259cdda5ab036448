//! What reaches the driver from other threads, and who waits for an answer.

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

/// Who waits for an answer.
#[derive(Debug)]
pub enum Waiter {
    /// A client on a connection.
    Client(Responder),
    /// A task in this process.
    Task(LocalReply),
    /// One of them, and somebody who follows the request.
    Followed(Box<Follower>),
}

impl Waiter {
    /// Answers. Nobody minds if the asker has gone.
    pub fn answer(self, body: ReplyBody) {
        match self {
            Self::Client(responder) => responder.send(body),
            Self::Task(sender) => drop(sender.send(Ok(body))),
            Self::Followed(follower) => follower.answer(body),
        }
    }

    /// Whether the client has stopped waiting. A task of this process drops its receiver at its deadline.
    pub(crate) fn is_expired(&self) -> bool {
        match self {
            Self::Client(responder) => responder.is_expired(),
            Self::Task(sender) => sender.is_closed(),
            Self::Followed(follower) => follower.asker.is_expired(),
        }
    }

    /// The responder, if the request came over a connection.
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

    /// Whether somebody follows the request.
    pub(crate) const fn is_followed(&self) -> bool {
        matches!(self, Self::Followed(_))
    }

    /// The request has come so far, which matters to those who follow it.
    pub(crate) fn reach(&mut self, step: Step) {
        if let Self::Followed(follower) = self {
            follower.reach(step);
        }
    }
}

/// Leave to read, for whoever is told and for those that he tells in turn: threads wake their own tasks for far less than others do.
#[derive(Debug, Default)]
pub struct Leave {
    others: Vec<oneshot::Sender<Self>>,
}

impl Leave {
    /// Lets all of them read.
    pub fn give(mut readers: Vec<oneshot::Sender<Self>>) {
        if let Some(first) = readers.pop() {
            // If it has gone, the others are told right here.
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

/// Who waits for leave to read a group.
#[derive(Debug)]
pub enum Reader {
    /// A task beside the loop, which reads by itself once it may. If nobody tells it so, it asks elsewhere.
    Beside(oneshot::Sender<Leave>),
    /// Somebody who wants to hear what the key holds.
    Asks(Key, Waiter),
    /// A task that reads a page of a scan once it may, and passes a refusal on.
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
    /// See [`Waiter::reach`].
    pub(crate) fn reach(&mut self, step: Step) {
        if let Self::Asks(_, waiter) = self {
            waiter.reach(step);
        }
    }

    /// It may not read.
    pub fn refuse(self, why: impl FnOnce() -> ReplyBody) {
        match self {
            Self::Beside(leave) => drop(leave),
            Self::Asks(_, waiter) => waiter.answer(why()),
            Self::Lists(told) => drop(told.send(Err(why()))),
        }
    }
}

/// One thing for the driver.
#[derive(Debug)]
pub enum Event {
    /// For the core as it is.
    Input(Input),
    /// From the log's thread.
    Log(LogEvent),
    /// A client's command.
    Propose {
        /// The group.
        group: GroupId,
        /// The encoded command.
        command: bytes::Bytes,
        /// Who waits.
        waiter: Waiter,
    },
    /// A linearizable read that the read word did not let through.
    Read {
        /// The group.
        group: GroupId,
        /// Whether a follower may serve it.
        at: ReadAt,
        /// Who waits.
        reader: Reader,
    },
    /// For the apply thread, about a request that waits for a key.
    Wait(Box<WaitJob>),
    /// An operator's order to change members.
    ChangeMembers {
        /// The group.
        group: GroupId,
        /// Who comes.
        add: Vec<NewMember>,
        /// Who goes.
        remove: Vec<NodeId>,
        /// The version that the group's configuration must have, if it matters.
        version: Option<ConfigurationVersion>,
        /// Who waits.
        waiter: Waiter,
    },
    /// An operator's order to let another member lead.
    HandOver {
        /// The group.
        group: GroupId,
        /// Whom; `None` for whoever is best.
        to: Option<NodeId>,
        /// Who waits.
        waiter: Waiter,
    },
    /// A question to whom leadership would be handed over.
    NameHeir {
        /// The group.
        group: GroupId,
        /// Who waits.
        waiter: Waiter,
    },
    /// An operator's order to reshape the ring.
    Reshape {
        /// The group that is to act.
        group: GroupId,
        /// What it is to do.
        order: Order,
        /// Only while its range has this version.
        range_version: Option<RangeVersion>,
        /// Only if it is this neighbour that loses, while its range has this version.
        loser: Option<(GroupId, RangeVersion)>,
        /// Who waits.
        waiter: Waiter,
    },
    /// An operator's order that a group go on with the survivors alone.
    Recover {
        /// The group.
        group: GroupId,
        /// With whom, and what others know.
        order: RecoveryOrder,
        /// Who waits.
        waiter: Waiter,
    },
    /// An operator's order to listen to these nodes no more.
    Condemn {
        /// The nodes.
        nodes: Vec<NodeId>,
        /// Who waits.
        waiter: Waiter,
    },
    /// What the policies ordered of a group has come to an end.
    Organised {
        /// The group.
        group: GroupId,
        /// How.
        outcome: Outcome,
        /// In words.
        text: String,
    },
    /// An operator wants the node emptied, or not.
    SetDraining {
        /// Whether.
        on: bool,
        /// Who waits.
        waiter: Waiter,
    },
    /// Another node than the one that was asked for lives at this address.
    Misdirected {
        /// The address.
        address: String,
    },
    /// The data store could not be written, or can again.
    StoreRoom(Room),
    /// The process is about to end: let others lead what is led here, and serve on.
    StepBack,
    /// Take no more requests, and end once others lead.
    Drain,
    /// Something failed for good.
    Fatal(String),
}

/// The driver's inbox: any thread puts in, the driver takes all at once. What can wait for the driver's next turn does not
/// wake it: a wake costs more than most events.
#[derive(Debug, Default)]
pub struct Inbox {
    inside: Mutex<Inside>,
    filled: Notify,
}

#[derive(Debug, Default)]
struct Inside {
    events: Vec<Event>,
    /// The driver was told that something is in.
    told: bool,
    /// The driver waits for what is put in quietly.
    eager: bool,
}

impl Inbox {
    /// An empty one.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Puts an event in. What clients put in is bounded by their connections and the core's queues.
    pub fn push(&self, event: Event) {
        self.put([event], false);
    }

    /// Puts several in at once.
    pub fn extend(&self, more: impl IntoIterator<Item = Event>) {
        self.put(more, false);
    }

    /// Puts several in that the driver will find at its next turn; wakes it only if it waits for them.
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

    /// The driver's wish to be woken, or not, by what is put in quietly from now on. True if that is in already.
    pub fn set_eager(&self, eager: bool) -> bool {
        let mut inside = self.inside.lock();
        inside.eager = eager;
        eager && !inside.events.is_empty()
    }

    /// Takes everything that is in; `spare` is the vector to leave in its place.
    pub fn take(&self, mut spare: Vec<Event>) -> Vec<Event> {
        spare.clear();
        let mut inside = self.inside.lock();
        inside.told = false;
        std::mem::replace(&mut inside.events, spare)
    }

    /// How many events are in.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inside.lock().events.len()
    }

    /// Whether nothing is in.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Resolves when something may be in.
    pub async fn filled(&self) {
        self.filled.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[test]
    fn leave_reaches_all_who_are_still_there_however_it_is_passed_on() {
        let (senders, mut readers): (Vec<_>, Vec<_>) = (0..6).map(|_| oneshot::channel::<Leave>()).unzip();
        // The one that is told first has gone, and with it another.
        readers.truncate(5);
        drop(readers.remove(2));
        Leave::give(senders);
        assert!(readers.iter_mut().all(|reader| reader.try_recv().is_ok()));
        let (senders, mut readers): (Vec<_>, Vec<_>) = (0..3).map(|_| oneshot::channel::<Leave>()).unzip();
        Leave::give(senders);
        assert!(readers[0].try_recv().is_err(), "the last is told first, and tells the others when it wakes");
        // It goes before it wakes.
        readers.truncate(2);
        assert!(readers.iter_mut().all(|reader| reader.try_recv().is_ok()));
    }

    fn woken(inbox: &Inbox) -> bool {
        inbox.filled().now_or_never().is_some()
    }

    #[test]
    fn what_is_put_in_quietly_wakes_only_who_waits_for_it() {
        let inbox = Inbox::new();
        inbox.extend_quietly([Event::Drain]);
        assert!(!woken(&inbox));
        // It does not hide what comes after it.
        inbox.push(Event::Drain);
        assert!(woken(&inbox));
        assert_eq!(inbox.take(Vec::new()).len(), 2);
        inbox.extend_quietly([Event::Drain]);
        assert!(!inbox.set_eager(false) && inbox.set_eager(true), "it is in already");
        assert_eq!(inbox.take(Vec::new()).len(), 1);
        assert!(!inbox.set_eager(true));
        inbox.extend_quietly([Event::Drain]);
        assert!(woken(&inbox));
        inbox.extend([]);
        inbox.push(Event::Drain);
        assert!(!woken(&inbox), "told once is enough until it looks");
    }
}
