//! The waiting part of blocking queries.

use crate::input;
use crate::layout::Entry;
use crate::routes::Call;
use scatter_api::adapter::RequestKind;
use scatter_api::{Consistency, RangeRequest, ReadRequest};
use scatter_auth::{Authorized, Permission, RequestPermit};
use scatter_protocol::ring::Key;
use scatter_protocol::scan::Scan;
use scatter_protocol::types::Version;
use scatter_service::Problem;
use scatter_service::http::Lease;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

const DEFAULT_WAIT: Duration = Duration::from_secs(300);

/// The data that a query returns.
#[derive(Clone, Copy)]
pub(crate) enum Target<'a> {
    Key(&'a Key),
    Range(&'a Scan),
    /// Data that never changes.
    Constant,
}

/// A query that is authorized and has finished waiting.
pub(crate) struct Ready<'a> {
    pub(crate) grant: Authorized<Permission<'a>>,
    /// The key, if the wait ended with a read that found it.
    pub(crate) found: Option<Entry>,
    /// The client's index, if the wait ended without a change.
    unchanged: Option<Version>,
    _permit: Option<RequestPermit>,
    _slot: Option<Lease>,
}

impl Ready<'_> {
    /// Returns the index to report for a range. A timeout keeps the client's index, so that unrelated writes refresh
    /// nobody. An index from the future is replaced, because it would hide changes.
    pub(crate) fn index(&self, current: Version) -> Version {
        self.unchanged.map_or(current, |known| known.min(current))
    }
}

impl Call<'_> {
    /// Checks `permission`. If the request has an `index`, waits until `target` changes, the time is up, or the server
    /// shuts down.
    pub(crate) async fn block<'a>(
        &mut self,
        target: Target<'_>,
        permission: Permission<'a>,
    ) -> Result<Ready<'a>, Problem> {
        let mut ready = Ready {
            grant: self.caller.authorize(permission)?,
            found: None,
            unchanged: None,
            _permit: None,
            _slot: None,
        };
        self.query.one_of(&["stale", "consistent"])?;
        let wait = self.query.get("wait")?.map(|text| input::duration(&text, "wait")).transpose()?;
        let index = if self.query.get("index")?.is_some() { self.query.number("index")? } else { None };
        let Some(index) = index.filter(|index| *index > 0).map(Version) else {
            return Ok(Ready { _permit: self.caller.acquire_permit()?, ..ready });
        };
        self.kind = RequestKind::Wait;
        let longest = Duration::from_millis(self.host.settings().maximum_wait_ms);
        let until = Instant::now() + wait.filter(|wait| !wait.is_zero()).unwrap_or(DEFAULT_WAIT).min(longest);
        let slot = self.host.budgets().long_polls.acquire_now(&self.caller, 1)?;
        let has_changed = tokio::select! {
            biased;
            rejection = self.caller.permission_lost(permission) => return Err(rejection.into()),
            has_changed = self.await_change(target, index, until, &mut ready) => has_changed?,
            problem = slot.revoked() => return Err(problem),
            () = self.host.closed() => false,
        };
        if let Some(delay) = self.caller.throttle_delay() {
            ready.found = None;
            tokio::time::sleep(delay).await;
        }
        self.refresh();
        self.caller.precheck(permission)?;
        Ok(Ready { unchanged: (!has_changed).then_some(index), _slot: Some(slot), ..ready })
    }

    async fn await_change(
        &self,
        target: Target<'_>,
        index: Version,
        until: Instant,
        ready: &mut Ready<'_>,
    ) -> Result<bool, Problem> {
        let deadline = until + self.timeout();
        let scan = match target {
            Target::Constant => {
                tokio::time::sleep_until(until.into()).await;
                return Ok(false);
            }
            Target::Range(scan) => scan.clone(),
            Target::Key(key) => {
                let first = OnceLock::new();
                let is_wanted = |version: Option<Version>| {
                    version.is_none_or(|version| version > index || version != *first.get_or_init(|| version))
                };
                let request = ReadRequest { key: key.clone(), consistency: Consistency::Linearizable, deadline };
                ready.found = Entry::of(self.host.read_when(ready.grant.derive(request), &is_wanted, until).await?);
                if ready.found.is_some() || first.get().is_some() {
                    return Ok(true);
                }
                // Only the history of an absent key shows whether the client knows of its deletion.
                Scan::key(key)
            }
        };
        let request = ready.grant.derive(RangeRequest { scan, keys_only: true, deadline });
        self.host.range_changed(request, index, until, &self.caller).await
    }
}
