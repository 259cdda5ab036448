//! The cursors that watches and long polls hold across a rollback or a restart. Both resume with the same query.

use crate::history::Time;
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::workload::key_of;
use crate::world::World;
use scatter_core::ring::Key;
use scatter_core::scan::Scan;
use scatter_core::serving::Served;
use scatter_core::types::Version;
use scatter_core::watch::{self, Poll, PollReply, Query};

/// The position of a client that has seen all changes of a key up to a revision.
pub(super) struct Cursor {
    key: Key,
    revision: Version,
    /// True if the client was up to date when all hosts stopped with intact disks, and has not resumed since.
    must_resume: bool,
}

impl World {
    /// Returns an up-to-date cursor for each key.
    pub(super) fn current_cursors(&self, must_resume: bool) -> Vec<Cursor> {
        let cursor = |key: Key| {
            let revision = self.observer.newest(self.server_of(&key.position())?)?.revision;
            Some(Cursor { key, revision, must_resume })
        };
        self.workload.all_keys().map(key_of).filter_map(cursor).collect()
    }

    /// Resumes the cursors at the leaders that a quorum has confirmed after `stopped_at`.
    ///
    /// # Errors
    /// I149: a cursor that has seen a lost write is accepted. I150: a clean restart resets an up-to-date cursor.
    pub(super) fn resume_cursors(&mut self, cursors: &mut [Cursor], stopped_at: Time) -> CheckResult {
        for Cursor { key, revision, must_resume } in cursors {
            let saw_loss = self.observer.lost_writes().any(|(lost, version)| *lost == *key && *version <= *revision);
            if !saw_loss && !*must_resume {
                continue;
            }
            let Some(reply) = self.poll_changes(key, *revision, stopped_at)? else { continue };
            self.txn.counts.count(if saw_loss { "polls of lost cursors" } else { "polls after a clean restart" }, 1);
            require(149, !saw_loss || reply.batch.is_none(), || {
                format!("a cursor of {key:?} at {revision} has seen a lost write, but gets {reply:?}")
            })?;
            require(150, !std::mem::take(must_resume) || reply.batch.is_some(), || {
                format!("a clean restart resets the cursor of {key:?} at {revision}: {reply:?}")
            })?;
        }
        Ok(())
    }

    fn poll_changes(
        &mut self,
        key: &Key,
        after: Version,
        stopped_at: Time,
    ) -> Result<Option<PollReply>, InvariantViolation> {
        let Some(group) = self.server_of(&key.position()) else { return Ok(None) };
        let serves = |host: &usize| self.believes_it_leads(*host, group) && self.is_fresh(*host, group, stopped_at);
        let Some(host) = (0..self.hosts.len()).find(serves) else { return Ok(None) };
        let clock = self.hosts[host].clock.instant(self.now);
        let Some(process) = &mut self.hosts[host].process else { return Ok(None) };
        let query = Query::Changes { after: watch::Cursor::uniform(after) };
        let poll = Poll { scan: Scan::key(key), keys_only: true, query, confirm: true, wait_ms: 0 };
        process.services.watches.poll(&mut process.applier, group, poll, 0, clock);
        let served = process.services.watches.take_replies().pop();
        self.flush_txn_service(host)?;
        Ok(if let Some((_, Ok(Served::Reply(reply)))) = served { Some(reply) } else { None })
    }
}
