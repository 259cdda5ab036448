//! The permissions that data API requests require. Permissions are derived from the parsed request that the backend
//! later executes, so the check and the execution cannot interpret a request differently.

use crate::backend::{
    CutPageRequest, CutRequest, LargestRequest, RangeRequest, ReadRequest, ScanRequest, SessionAction, SessionRequest,
    SweepRequest, TxnRequest, UsageRequest, WatchRequest, WriteRequest,
};
use scatter_auth::{Keys, Permission, RequiresPermissions};
use scatter_protocol::command::{Condition, Operation, Write};
use scatter_protocol::cut::{CutAction, CutScope};
use scatter_protocol::ring::Key;
use scatter_protocol::scan::Scan;
use scatter_protocol::txn::{Action, Step, StepKind, Test, Transaction};

impl RequiresPermissions for ReadRequest {
    fn check_permissions<E>(&self, mut check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self { key, consistency: _, deadline: _ } = self;
        check(Permission::Read(key.bytes()))
    }
}

impl RequiresPermissions for WriteRequest {
    fn check_permissions<E>(&self, mut check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self { operation, extras: _, idempotency: _, deadline: _ } = self;
        check_write_permissions(operation, &mut check)
    }
}

impl RequiresPermissions for ScanRequest {
    fn check_permissions<E>(&self, mut check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self { scan, limit: _, keys_only: _, consistency: _, deadline: _ } = self;
        check(Permission::List(scan.bounds().into()))
    }
}

impl RequiresPermissions for TxnRequest {
    fn check_permissions<E>(&self, mut check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self {
            transaction: Transaction { conditions, then, otherwise },
            owner: _,
            idempotency_key: _,
            private_to: _,
            deadline: _,
        } = self;
        conditions.iter().try_for_each(|(key, test)| check(test_permission(key, test)))?;
        then.iter().chain(otherwise).try_for_each(|(key, action)| check_action_permissions(key, action, &mut check))
    }
}

impl RequiresPermissions for WatchRequest {
    fn check_permissions<E>(&self, mut check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self { spec, start: _ } = self;
        check(WatchedKeys::of(spec.scan()).permission())
    }
}

impl RequiresPermissions for RangeRequest {
    fn check_permissions<E>(&self, mut check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self { scan, keys_only: _, deadline: _ } = self;
        check(WatchedKeys::of(scan).permission())
    }
}

/// The keys that the watcher or reader of a range must be allowed to read.
pub(crate) enum WatchedKeys {
    One(Key),
    Range(Scan),
}

impl WatchedKeys {
    pub(crate) fn of(scan: &Scan) -> Self {
        scan.single_key().map_or_else(|| Self::Range(scan.clone()), Self::One)
    }

    pub(crate) fn permission(&self) -> Permission<'_> {
        match self {
            Self::One(key) => Permission::Read(key.bytes()),
            Self::Range(scan) => Permission::List(scan.bounds().into()),
        }
    }
}

impl RequiresPermissions for SessionRequest {
    fn check_permissions<E>(&self, mut check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self { action, owner: _, deadline: _ } = self;
        check(if matches!(action, SessionAction::ListAll { .. }) { Permission::Sessions } else { Permission::AnyWrite })
    }
}

impl RequiresPermissions for UsageRequest {
    fn check_permissions<E>(&self, mut check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self { prefix, is_for_quota: _, deadline: _ } = self;
        check_usage_permissions(prefix, &mut check)
    }
}

impl RequiresPermissions for LargestRequest {
    fn check_permissions<E>(&self, mut check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self { starts_with: _, limit: _, deadline: _ } = self;
        check(Permission::Status)
    }
}

/// Succeeds if `check` grants `status`, or permission to write or to read all keys with `prefix`.
pub fn check_usage_permissions<E>(
    prefix: &[u8],
    check: &mut impl FnMut(Permission<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let scan = Scan::prefix(prefix.to_vec()).unwrap_or(Scan::all());
    let keys = scan.bounds().into();
    check(Permission::Status)
        .or_else(|_| check(Permission::WriteRange(keys)))
        .or_else(|_| check(Permission::List(keys)))
}

impl RequiresPermissions for CutRequest {
    fn check_permissions<E>(&self, check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self { scope, kind: _, hold: _, is_default_hold: _, ttl: _, deadline: _ } = self;
        check_cut_permissions(scope.as_ref(), check)
    }
}

impl RequiresPermissions for CutPageRequest {
    fn check_permissions<E>(&self, check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self { scope, cursor: _, limit: _, keys_only: _, deadline: _ } = self;
        check_cut_permissions(scope.as_ref(), check)
    }
}

impl RequiresPermissions for SweepRequest {
    fn check_permissions<E>(&self, mut check: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        let Self { action, deadline: _ } = self;
        match action {
            CutAction::RaiseFloor { .. } => check(Permission::Restore),
            CutAction::RecordBackup { .. } | CutAction::RecordRestorePoint { .. } => check(Permission::Backup),
            CutAction::Check { .. }
            | CutAction::RaiseRevision { .. }
            | CutAction::Mark { .. }
            | CutAction::Pause { .. }
            | CutAction::Resume { .. } => check(Permission::Node),
            CutAction::Probe { .. }
            | CutAction::Hold { .. }
            | CutAction::Pin { .. }
            | CutAction::ProbeMark { .. }
            | CutAction::CheckContinuity { .. }
            | CutAction::Renew { .. }
            | CutAction::PinAlone { .. }
            | CutAction::InRange { .. }
            | CutAction::Free { .. } => check_cut_permissions(action.scope(), check),
        }
    }
}

/// Calls `check` for each permission that is required to take, read, renew or free a cut.
pub(crate) fn check_cut_permissions<E>(
    scope: Option<&CutScope>,
    mut check: impl FnMut(Permission<'_>) -> Result<(), E>,
) -> Result<(), E> {
    if let Some(scope) = scope {
        return check(Permission::List(scope.scan.bounds().into()));
    }
    check(Permission::Backup)?;
    check(Permission::List(Keys::All))
}

/// Calls `check` for each permission that `operation` requires.
pub fn check_write_permissions<E>(
    operation: &Operation,
    check: &mut impl FnMut(Permission<'_>) -> Result<(), E>,
) -> Result<(), E> {
    match operation {
        Operation::Put { key, value: _, ttl_ms: _, condition } | Operation::Delete { key, condition } => {
            check(condition_permission(key, condition))
        }
        Operation::Batch { conditions, writes } => {
            conditions.iter().try_for_each(|(key, condition)| check(condition_permission(key, condition)))?;
            writes.iter().try_for_each(|write| {
                let (Write::Put { key, value: _, ttl_ms: _ } | Write::Delete { key }) = write;
                check(Permission::Write(key.bytes()))
            })
        }
    }
}

/// Returns the permission needed to evaluate a condition. Write permission is enough, because any write also reveals a
/// key's existence and version. A condition on the value would need read permission.
fn condition_permission<'a>(key: &'a Key, condition: &Condition) -> Permission<'a> {
    match condition {
        Condition::Always | Condition::VersionIs { version: _ } | Condition::Exists | Condition::Absent => {
            Permission::Write(key.bytes())
        }
    }
}

/// Calls `check` for each permission that a condition or operation of a transaction requires.
pub fn check_step_permissions<E>(
    step: &Step,
    check: &mut impl FnMut(Permission<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let Step { key, index: _, kind } = step;
    match kind {
        StepKind::If { test } => check(test_permission(key, test)),
        StepKind::Do { branch: _, action } => check_action_permissions(key, action, check),
    }
}

fn test_permission<'a>(key: &'a Key, test: &'a Test) -> Permission<'a> {
    match test {
        Test::Range { end, contents: _ } if key < end => Permission::List(Keys::Between(key.bytes(), end.bytes())),
        // An empty span can begin just outside of a readable range, and its start is locked like any tested key.
        Test::Range { end: _, contents: _ } => Permission::Read(key.bytes()),
        Test::Version { version: _ } | Test::Exists { exists: _ } => Permission::ReadOrWrite(key.bytes()),
        Test::Value { value: _ } | Test::Meta { meta: _ } | Test::AtLeast { bound: _ } | Test::AtMost { bound: _ } => {
            Permission::Read(key.bytes())
        }
    }
}

fn check_action_permissions<E>(
    key: &Key,
    action: &Action,
    check: &mut impl FnMut(Permission<'_>) -> Result<(), E>,
) -> Result<(), E> {
    match action {
        Action::Get => check(Permission::Read(key.bytes())),
        Action::Put { value: _, ttl_ms: _ }
        | Action::BoundPut { value: _, session: _, permit: _ }
        | Action::ExtendedPut { value: _, meta: _, lifetime: _ }
        | Action::Delete => check(Permission::Write(key.bytes())),
        // The sum reveals the value.
        Action::Add { by: _, ttl_ms: _ } => {
            check(Permission::Write(key.bytes()))?;
            check(Permission::Read(key.bytes()))
        }
    }
}
