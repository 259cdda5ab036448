//! The liveness checks and scenarios of sessions, which follow the fault phase.

use super::CALL_TIMEOUT;
use crate::history::Time;
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::plan::{MILLISECOND, SECOND};
use crate::txn::calls::{OpenCall, Sender};
use crate::txn::clients::Script;
use crate::txn::delayed_calls::put;
use crate::txn::generator::Job;
use crate::txn::phases::{RIVALS, TIMEOUT};
use crate::world::World;
use scatter_core::entry::DiskSpace;
use scatter_core::ring::Key;
use scatter_core::session::{SessionCommand, SessionRef};
use scatter_core::txn::Action;

/// The time to live of a session that a scenario lets expire.
const SHORT_TTL: Time = 3 * SECOND;

/// The time to live of a session that must survive lost messages and elections.
pub(super) const LONG_TTL: Time = 15 * SECOND;

/// How long a key may outlive the TTL of its session in a healed cluster, which still loses some messages.
const CLEANUP_BOUND: Time = 8 * SECOND;

impl World {
    /// Abandons all sessions. I98: they then disappear, with their bindings and their keys.
    pub(in crate::txn) fn finish_sessions(&mut self) -> CheckResult {
        self.txn.sessions.cleanup_resumes_at = 0;
        self.stop_txn_clients();
        // Later keep-alives can overlap for as long as the renewals continue. `finish_transactions` awaits those.
        let begun = self.now;
        let is_earlier =
            |call: &OpenCall| call.sender == Sender::Holder && call.token.is_some_and(|sent| sent <= begun);
        self.expect_soon(99, "a session's request never ends", |world| {
            world.txn.sessions.waiters.is_empty() && !world.txn.calls.values().any(is_earlier)
        })?;
        self.txn.sessions.holders.iter_mut().for_each(|holder| holder.renews_at = None);
        self.expect_soon(98, "sessions or their keys remain at rest", |world| {
            let is_clean = |(host, group): (usize, _)| {
                let machine = world.hosts[host].process.as_ref().and_then(|process| process.applier.machine(group));
                machine.is_none_or(|it| it.transactions().sessions().is_empty() && it.state().sealed().is_none())
            };
            world.txn.keys.iter().all(|key| world.txn.oracle.session_of(key).is_none())
                && world.members().into_iter().all(is_clean)
        })?;
        self.finish_transactions(None)
    }

    /// Plays a scenario on an absent key and a key of another group.
    pub(crate) fn with_session_keys(&mut self, scenario: fn(&mut Self, &Key, &Key) -> CheckResult) -> CheckResult {
        let Some([key, other]) = self.neighbouring_keys(false)? else { return Ok(()) };
        self.run_job(Job::unconditional([(key.clone(), Action::Delete)]))?;
        scenario(self, &key, &other)?;
        self.finish_sessions()
    }

    /// I98: the key of a dead holder disappears soon after the TTL. I99: a waiter then gets the lock.
    pub(in crate::txn) fn hand_over_lock(&mut self, key: &Key, _: &Key) -> CheckResult {
        let (holder, successor) = (self.hold_lock(key, SHORT_TTL)?, self.open_session(LONG_TTL)?);
        self.txn.sessions.abandon(holder.id);
        let waiter = self.request_lock(key, &successor, 2 * TIMEOUT);
        self.expect_cleanup(key, &holder, SHORT_TTL + CLEANUP_BOUND)?;
        self.await_lock(waiter, key, &successor)?;
        self.close_session(key, &successor)
    }

    /// I97, I98: while all disks are low on space, a session is kept alive, and is then ended and cleaned up.
    pub(crate) fn renew_on_full_disks(&mut self, key: &Key, _: &Key) -> CheckResult {
        let session = self.hold_lock(key, LONG_TTL)?;
        (0..self.hosts.len()).try_for_each(|host| self.set_disk_space(host, DiskSpace::Removals))?;
        self.idle_for(LONG_TTL + SECOND)?;
        require(97, !self.txn.oracle.has_ended(session.id), || format!("full disks end {session:?}"))?;
        self.close_session(key, &session)?;
        (0..self.hosts.len()).try_for_each(|host| self.set_disk_space(host, DiskSpace::Enough))
    }

    /// I98: overlapping shared locks do not keep the key of an ended session alive.
    pub(crate) fn lock_session_key(&mut self, key: &Key, anchor: &Key) -> CheckResult {
        let session = self.hold_lock(key, SHORT_TTL)?;
        for _ in 0..RIVALS {
            let job = self.shared_lock_job(key, anchor);
            self.add_txn_client(Script::Repeat(job, 200 * MILLISECOND));
        }
        self.idle_for(SECOND)?;
        self.close_session(key, &session)
    }

    /// Plays interleavings that random delays rarely produce. The oracle checks the results.
    pub(crate) fn delay_session_calls(&mut self, key: &Key, anchor: &Key) -> CheckResult {
        self.wake_expired_waiter(key)?;
        self.write_after_cleanup(key)?;
        self.commit_during_cleanup(key, anchor)?;
        self.renew_at_deadline()
    }

    /// A waiter is woken between the expiry of its session and the cleanup.
    fn wake_expired_waiter(&mut self, key: &Key) -> CheckResult {
        self.run_job(Job::unconditional([put(key)]))?;
        let session = self.open_session(SHORT_TTL)?;
        let waiter = self.request_lock(key, &session, 2 * TIMEOUT);
        self.txn.sessions.cleanup_resumes_at = Time::MAX;
        self.txn.sessions.abandon(session.id);
        self.expect_soon(98, "a session never expires", |world| world.txn.oracle.has_ended(session.id))?;
        self.run_job(Job::unconditional([(key.clone(), Action::Delete)]))?;
        self.await_lock(waiter, key, &session)?;
        self.finish_sessions()
    }

    /// A bound put arrives after the cleanup of its session, and after the revocation was evicted.
    fn write_after_cleanup(&mut self, key: &Key) -> CheckResult {
        let session = self.open_session(SHORT_TTL)?;
        self.add_held_client(Job::unconditional([(key.clone(), Action::bound_put("1".into(), session.id))]));
        self.release_call(&session.id.key())?;
        self.close_session(key, &session)?;
        self.idle_for(SECOND)?;
        self.evict_lanes(key)?;
        self.release_all_calls()
    }

    /// A session ends while its bound put is an intent.
    fn commit_during_cleanup(&mut self, key: &Key, anchor: &Key) -> CheckResult {
        let session = self.open_session(SHORT_TTL)?;
        self.add_held_client(Job::unconditional([
            (key.clone(), Action::bound_put("1".into(), session.id)),
            put(anchor),
        ]));
        self.release_call(&session.id.key())?;
        self.release_call(key)?;
        self.close_session(key, &session)?;
        self.idle_for(SECOND / 4)?;
        self.release_all_calls()
    }

    /// A keep-alive is proposed in time, but is still undecided when the leader lists the session as expired.
    fn renew_at_deadline(&mut self) -> CheckResult {
        let session = self.open_session(SHORT_TTL)?;
        self.txn.sessions.abandon(session.id);
        self.idle_for(SHORT_TTL - 100 * MILLISECOND)?;
        self.hosts.iter_mut().for_each(|host| host.disk_hangs_until = self.now + SECOND / 2);
        self.keep_alive(vec![session]);
        Ok(())
    }

    pub(super) fn open_session(&mut self, ttl: Time) -> Result<SessionRef, InvariantViolation> {
        let (index, end) = (self.txn.sessions.holders.len(), self.now + TIMEOUT);
        while self.txn.sessions.holders.len() == index {
            require(97, self.now < end, || "no session can be created".to_owned())?;
            self.request_session(ttl);
            self.idle_until(CALL_TIMEOUT, |world| world.txn.sessions.holders.len() > index)?;
        }
        Ok(self.txn.sessions.holders[index].session.clone())
    }

    fn close_session(&mut self, key: &Key, session: &SessionRef) -> CheckResult {
        self.txn.sessions.abandon(session.id);
        self.send_session_command(SessionCommand::End { session: session.clone() });
        self.expect_cleanup(key, session, LONG_TTL + CLEANUP_BOUND)
    }

    fn expect_cleanup(&mut self, key: &Key, session: &SessionRef, within: Time) -> CheckResult {
        let is_gone = self.idle_until(within, |world| world.txn.oracle.session_of(key) != Some(session.id))?;
        require(98, is_gone, || format!("{key:?} outlives {session:?}"))
    }

    pub(super) fn hold_lock(&mut self, key: &Key, ttl: Time) -> Result<SessionRef, InvariantViolation> {
        let session = self.open_session(ttl)?;
        let waiter = self.request_lock(key, &session, 2 * TIMEOUT);
        self.await_lock(waiter, key, &session)?;
        Ok(session)
    }

    /// I99: the request for a free lock succeeds unless its session ends, and its repeat does not wait for that lock.
    fn await_lock(&mut self, waiter: usize, key: &Key, session: &SessionRef) -> CheckResult {
        self.expect_soon(99, "a lock request keeps waiting", |world| {
            !world.txn.sessions.waiters.contains_key(&waiter)
        })?;
        let oracle = &self.txn.oracle;
        require(99, oracle.session_of(key) == Some(session.id) || oracle.has_ended(session.id), || {
            format!("{session:?} does not get the lock {key:?}")
        })
    }
}
