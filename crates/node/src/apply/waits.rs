//! Requests that wait for a key, on the apply thread: who may, and what they hear.

use super::{Worker, refused};
use crate::events::Waiter;
use scatter_core::types::GroupId;
use scatter_core::wait::{Ask, Unwaited};
use scatter_wire::{Refusal, ReplyBody};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// The way back to a request that waits.
#[derive(Debug)]
pub struct Asker {
    /// Who is answered.
    pub waiter: Waiter,
    /// Its share of what may wait at this node, on the way here too.
    pub place: OwnedSemaphorePermit,
}

/// One piece of work about requests that wait.
#[derive(Debug)]
pub enum WaitJob {
    /// A request asks a group.
    Ask(GroupId, Ask, Asker),
    /// A request waits no more.
    Leave(u64, Waiter),
    /// This node has ceased to lead a group.
    Deposed(GroupId),
}

impl Worker {
    pub(super) fn wait(&mut self, job: WaitJob) {
        let now = crate::clock::now();
        match job {
            // Word of being deposed comes after it is published: whoever is let in before is sent away by it.
            WaitJob::Ask(group, ask, asker) if self.leads(group) => self.waits.ask(&self.stage, group, ask, asker, now),
            WaitJob::Ask(group, _, asker) => {
                let descriptors = self.serving.hints_of(group);
                let refusal = if self.stage.machine(group).is_some() { Refusal::NotLeader } else { Refusal::NotOwner };
                let stamp = Default::default();
                asker.waiter.answer(ReplyBody::Refused { refusal, retry_after_ms: 0, descriptors, stamp });
            }
            WaitJob::Leave(waiter, asker) => {
                self.waits.leave(waiter, now.instant);
                asker.answer(ReplyBody::Left);
            }
            WaitJob::Deposed(group) => self.waits.on_deposed(group),
        }
        self.wake_waiters();
    }

    /// How long until somebody's patience ends.
    pub(super) fn waits_due_in(&self) -> Option<Duration> {
        self.waits.deadline().map(|at| at.since(crate::clock::instant()))
    }

    /// Answers those whose key has changed, or whose patience is over.
    pub(super) fn wake_waiters(&mut self) {
        if !self.waits.is_empty() {
            self.waits.tick(crate::clock::instant());
        }
        for (asker, woken) in self.waits.take_answers() {
            asker.waiter.answer(match woken {
                Ok(woken) => ReplyBody::Woken { woken },
                // If it has left the group, the next ask is told where it is.
                Err(Unwaited::Elsewhere) => refused(Refusal::Sealed),
                Err(Unwaited::Full) => refused(Refusal::Overloaded),
                Err(Unwaited::Failed(error)) => crate::service::failed(&error),
            });
        }
        self.serving.counts.set_waiters(self.waits.len());
    }
}
