//! Cuts: linearizable snapshots of the whole ring or of a range. The core has the protocol, and this module adds the
//! network. Only [`Client::scan_snapshot`] is part of the stable interface. The rest serves the HTTP API.

mod boots;
mod driver;
mod pages;
mod snapshot;

use crate::client::Client;
use crate::error::Reason;
use crate::limits::{InFlight, InFlightPermit};
use driver::{CLEANUP_TIMEOUT, Driver};
use pages::FailedSources;
use parking_lot::Mutex;
use scatter_protocol::admission::Limiter;
use scatter_protocol::cut::{
    Cut, CutAction, CutCommand, CutCoordinator, CutId, CutKind, CutOutcome, CutScope, MAX_ACCOUNT_CUTS, MAX_CUTS,
    MAX_RANGE_CUTS, Sweep,
};
use scatter_protocol::ring::Position;
use scatter_protocol::types::{ClusterId, GroupId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The maximum number of cuts that one client takes at the same time.
const MAX_CONCURRENT_CUTS: usize = 8;

/// The maximum number of concurrent sweeps of one client. The limit is separate, so that waiting cuts cannot prevent
/// the renewal of an open cut.
const MAX_CONCURRENT_SWEEPS: usize = 32;

/// The maximum number of range cuts that one account takes at the same time, and of its concurrent sweeps.
const MAX_ACCOUNT_REQUESTS: usize = 16;

/// The maximum number of those requests for all accounts. Cuts of the whole ring do not count towards it.
const MAX_RANGE_REQUESTS: usize = 512;

/// A cut, a sweep or the read of a page has failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CutError {
    /// A group has rejected a request, or has not answered in time.
    #[error("group {group} is unavailable: {reason}")]
    Group {
        /// The group.
        group: GroupId,
        /// The cause of the last attempt's failure.
        reason: Reason,
    },
    /// The group's leader did not accept another pause of writes before the timeout.
    #[error("group {0} accepts no cut yet: recent cuts have used up its budget for pauses, or it is overloaded")]
    Throttled(GroupId),
    /// No attempt paused all groups at the same time.
    #[error("writes, range changes or leader changes interrupted every attempt; retry with a longer `hold`")]
    Interrupted,
    /// These cuts are open, and the limit allows no more.
    #[error("at most {MAX_CUTS} cuts can be open; free one of these, or wait until it expires: {}", list(.0))]
    TooManyCuts(Vec<CutId>),
    /// A node has no room for another paged snapshot of this user.
    #[error(
        "a node keeps at most {MAX_ACCOUNT_CUTS} paged snapshots for one user, and {MAX_RANGE_CUTS} in all; retry \
         after one has been freed or has expired"
    )]
    TooManySnapshots,
    /// A node or a group does not support the request yet.
    #[error("this snapshot, backup or restore request is unavailable until all nodes run a release that supports it")]
    Unsupported,
    /// No node has the view of a part.
    #[error("no node has this part of the cut: the cut has expired, was freed, or was lost; take a new cut")]
    Lost,
    /// The failure concerns no known group.
    #[error(transparent)]
    Other(Reason),
}

fn list(ids: &[CutId]) -> String {
    ids.iter().map(CutId::to_string).collect::<Vec<_>>().join(", ")
}

/// The state that all cuts of a client share.
#[derive(Debug)]
pub(crate) struct CutState {
    cuts: Arc<InFlight>,
    sweeps: Arc<InFlight>,
    range_requests: Arc<InFlight>,
    /// The requests of each account that has any in flight. The flag is true for sweeps.
    accounts: Mutex<BTreeMap<(u64, bool), Arc<InFlight>>>,
    /// The account of this client's own snapshots.
    account: u64,
    failed_sources: FailedSources,
}

impl Default for CutState {
    fn default() -> Self {
        let limits = [MAX_CONCURRENT_CUTS, MAX_CONCURRENT_SWEEPS, MAX_RANGE_REQUESTS];
        let [cuts, sweeps, range_requests] = limits.map(|limit| Arc::new(InFlight::new(limit)));
        let (accounts, failed_sources) = Default::default();
        Self { cuts, sweeps, range_requests, accounts, account: rand::random(), failed_sources }
    }
}

impl CutState {
    /// Returns the permits for taking a cut or for a sweep, or `None` at a limit.
    fn admit(&self, scope: Option<&CutScope>, is_sweep: bool) -> Option<Vec<InFlightPermit>> {
        let Some(scope) = scope else {
            let limit = if is_sweep { &self.sweeps } else { &self.cuts };
            return Some(vec![limit.admit()?]);
        };
        let mut accounts = self.accounts.lock();
        accounts.retain(|_, requests| requests.count() > 0);
        let own = accounts.entry((scope.account, is_sweep));
        let own = own.or_insert_with(|| Arc::new(InFlight::new(MAX_ACCOUNT_REQUESTS)));
        Some(vec![own.admit()?, self.range_requests.admit()?])
    }
}

impl Client {
    /// Takes a cut. If the future is dropped, the cut is finished and freed in the background.
    #[doc(hidden)]
    pub async fn take_cut(
        &self,
        kind: CutKind,
        hold: Duration,
        ttl: Duration,
        timeout: Option<Duration>,
    ) -> Result<Cut, CutError> {
        let coordinator = CutCoordinator::of_kind(kind, rand::random(), hold, ttl, self.range_starts());
        self.coordinate_cut(coordinator, None, timeout).await
    }

    /// Like [`Self::take_cut`], for a range cut.
    #[doc(hidden)]
    pub async fn take_range_cut(
        &self,
        scope: &CutScope,
        hold: Duration,
        ttl: Duration,
        timeout: Option<Duration>,
    ) -> Result<Cut, CutError> {
        let coordinator = CutCoordinator::of_range(scope.clone(), rand::random(), hold, ttl, self.range_starts());
        self.coordinate_cut(coordinator, Some(scope.clone()), timeout).await.map_err(|error| match error {
            CutError::TooManyCuts(_) => CutError::TooManySnapshots,
            error => error,
        })
    }

    async fn coordinate_cut(
        &self,
        coordinator: CutCoordinator,
        scope: Option<CutScope>,
        timeout: Option<Duration>,
    ) -> Result<Cut, CutError> {
        let (driver, deadline) = (self.cut_driver(scope.as_ref(), false)?, self.deadline(timeout));
        let ((sender, receiver), (accept, accepted)) = (oneshot::channel(), oneshot::channel());
        tokio::spawn(async move {
            let result = driver.run(coordinator, deadline).await;
            drop(sender.send(result.clone()));
            if let (Ok(cut), Err(_)) = (result, accepted.await) {
                let starts = cut.parts.into_iter().map(|part| part.cursor.from);
                let free = Sweep::new(CutAction::Free { id: cut.id }.within(scope.as_ref()), starts);
                // If this fails, the cut expires.
                drop(driver.run(free, Instant::now() + CLEANUP_TIMEOUT).await);
            }
        });
        let result = receiver.await;
        let _ = accept.send(());
        result.unwrap_or_else(|_| Err(CutError::Other(Reason::Unavailable("the client is shutting down".into()))))
    }

    /// Applies `action` in every group of the ring or of its range. After a failure, some groups may have applied it.
    /// The renewal of a cut that is known to be gone fails with [`CutError::Lost`].
    #[doc(hidden)]
    pub async fn sweep(&self, action: CutAction, timeout: Option<Duration>) -> Result<(), CutError> {
        let (sweep, deadline) = (Sweep::new(action.clone(), self.range_starts()), self.deadline(timeout));
        let driver = self.cut_driver(action.scope(), true)?;
        let marks = driver.run(sweep, deadline).await?;
        match action.step() {
            CutAction::Renew { id, .. } if self.is_cut_gone(action.scope(), *id, &marks, deadline).await => {
                Err(CutError::Lost)
            }
            _ => Ok(()),
        }
    }

    /// Applies `command` in the one group that owns its position.
    #[doc(hidden)]
    pub async fn cut_command(&self, command: CutCommand, timeout: Option<Duration>) -> Result<CutOutcome, CutError> {
        self.cut_driver(None, true)?.call(command, self.deadline(timeout)).await
    }

    /// Returns the cluster's ID, once the client is pinned to it or has chosen it.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.shared.nodes.choice.cluster()
    }

    /// Returns the cluster's name. Nodes with another name refuse this client.
    #[must_use]
    pub fn cluster_name(&self) -> &str {
        &self.shared.config.cluster_name
    }

    fn range_starts(&self) -> Vec<Position> {
        self.ring().routes().iter().map(|route| route.range.start.clone()).collect()
    }

    fn cut_driver(&self, scope: Option<&CutScope>, is_sweep: bool) -> Result<Arc<Driver>, CutError> {
        let permits = self.shared.cuts.admit(scope, is_sweep).ok_or_else(|| {
            self.shared.metrics.shed.add();
            CutError::Other(Reason::overloaded(Limiter::Cuts))
        })?;
        Ok(Driver::new(Arc::clone(&self.shared), permits))
    }
}
