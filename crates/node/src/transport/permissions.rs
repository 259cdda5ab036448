//! The permissions required for requests on the peer port. A node checks these permissions against the connection's
//! certificate, because it does not know a gateway's users.

use scatter_auth::{AdminOperation, Caller, Keys, Permission, RequiresPermissions};
use scatter_core::check::CheckStep;
use scatter_core::codec::Decode as _;
use scatter_core::command::Command;
use scatter_core::cut::{CutAction, CutScope};
use scatter_core::ring::Key;
use scatter_core::scan::Scan;
use scatter_core::session::SessionCommand;
use scatter_core::txn::{Commit, Prepare, ReadPart, Step, TxnCommand, TxnRequest};
use scatter_core::types::Version;
use scatter_core::usage::{PartitionQuery, Purpose, RecordQuery, UsageQuery};
use scatter_core::wait::{Ask, Until};
use scatter_core::watch::{Poll, Subscription};
use scatter_wire::{AdminRequest, ClientBody, ClientRequest, Traced};

/// How far ahead of this node's wall clock a revision may be if the client cannot write: one day.
const MAX_READER_LEAD_MICROS: u64 = 24 * 3600 * 1_000_000;

/// The permissions for taking, reading, renewing and freeing a cut.
const CUT_PERMISSIONS: [Permission<'static>; 2] = [Permission::Backup, Permission::List(Keys::All)];

/// A peer port request, wrapped for authorization.
#[derive(Debug)]
pub struct PeerPortRequest(pub ClientRequest);

impl RequiresPermissions for PeerPortRequest {
    fn check_permissions<E>(&self, mut need: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        let ClientRequest { id: _, budget_ms: _, flow: _, body } = &self.0;
        needs(body, &mut need)
    }
}

/// Turns a quota's measurement into a report if the caller may not use the capacity that is reserved for quotas. A
/// gateway with a limited certificate can thus still enforce the quotas of its prefixes.
pub(super) fn limit_purpose(body: &mut ClientBody, caller: &Caller) {
    match body {
        ClientBody::Traced { request } => limit_purpose(&mut request.body, caller),
        ClientBody::Usage { query } if overview_needs(&mut |it| caller.may(it).then_some(()).ok_or(())).is_err() => {
            query.purpose = Purpose::Report;
        }
        _ => {}
    }
}

/// Ties the scope of a range cut to its sender. Only a sender with the permissions for cuts of the whole ring, such as
/// a gateway, is trusted to name users and accounts. All users of any other sender share that sender's limits.
pub(super) fn bind_cut_scope(body: &mut ClientBody, caller: &Caller) {
    let scope: &mut CutScope = match body {
        ClientBody::Traced { request } => return bind_cut_scope(&mut request.body, caller),
        ClientBody::RangeCutPage { scope, .. } => scope,
        ClientBody::Cut { command } => match &mut command.action {
            CutAction::InRange { scope, .. } => scope,
            _ => return,
        },
        _ => return,
    };
    if !CUT_PERMISSIONS.into_iter().all(|permission| caller.may(permission)) {
        (scope.account, scope.user) = (caller.account_id(), caller.fingerprint_of(scope.user));
    }
}

fn needs<E>(body: &ClientBody, need: &mut impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
    match body {
        ClientBody::Read { key, consistency: _ } | ClientBody::MemberRead { key } => {
            need(Permission::Read(key.bytes()))
        }
        ClientBody::Write { command } => match Command::from_all(command.clone()) {
            Ok(Command { lane: _, idempotency: _, operation }) => {
                scatter_api::check_write_permissions(&operation, need)
            }
            // An undecodable command needs no key permissions, because the service will reject it as malformed.
            Err(_) => need(Permission::Authenticated),
        },
        ClientBody::Txn { request: TxnRequest::Command { command, wait_ms: _ } } => {
            match TxnCommand::from_all(command.clone()) {
                Ok(command) => txn_command_needs(&command, need),
                Err(_) => need(Permission::Authenticated),
            }
        }
        ClientBody::Txn { request: TxnRequest::Read { read: ReadPart { key, part, purpose: _ } } } => {
            txn_needs(&part.steps, [key], need)
        }
        ClientBody::Cut { command } => match command.action {
            CutAction::RaiseFloor { .. } => need(Permission::Restore),
            // The position may lie outside the range, at the anchor of an intent.
            CutAction::InRange { ref scope, .. } => need(Permission::List(scope.scan.bounds().into())),
            // Only a range of several partitions includes positions that are not keys.
            CutAction::RaiseRevision { to } => match (command.at.key(), is_far_ahead(to)) {
                (Some(key), false) => need(Permission::Read(key.bytes())),
                (Some(key), true) => need(Permission::Write(key.bytes())),
                (None, false) => need(Permission::List(Keys::All)),
                (None, true) => need(Permission::WriteRange(Keys::All)),
            },
            CutAction::RecordBackup { .. } | CutAction::RecordRestorePoint { .. } => need(Permission::Backup),
            CutAction::Check { step: CheckStep::Start } => need(Permission::AdminOperation(AdminOperation::Check)),
            CutAction::Check { step: CheckStep::Report { .. } } => need(Permission::Node),
            CutAction::Mark { to, .. } if is_far_ahead(to) => {
                CUT_PERMISSIONS.into_iter().chain([Permission::Restore]).try_for_each(need)
            }
            CutAction::Resume { to, .. } if is_far_ahead(to) => need(Permission::Restore),
            CutAction::Pause { .. }
            | CutAction::Resume { .. }
            | CutAction::Probe { .. }
            | CutAction::Hold { .. }
            | CutAction::Pin { .. }
            | CutAction::PinAlone { .. }
            | CutAction::ProbeMark { .. }
            | CutAction::CheckContinuity { .. }
            | CutAction::Mark { .. }
            | CutAction::Renew { .. }
            | CutAction::Free { .. } => CUT_PERMISSIONS.into_iter().try_for_each(need),
        },
        ClientBody::CutPage { cursor: _, limits: _ } => CUT_PERMISSIONS.into_iter().try_for_each(need),
        ClientBody::RangeCutPage { scope, cursor: _, limits: _ } => need(Permission::List(scope.scan.bounds().into())),
        // Any client whose certificate has a role may see routing data, including range boundaries, and may cancel long
        // polls. Poll IDs are random, so a client cannot guess the ID of another client's poll.
        ClientBody::Describe | ClientBody::Locate { position: _ } | ClientBody::Leave { waiter: _ } => {
            need(Permission::Authenticated)
        }
        ClientBody::Administer { request } => need(admin_permission(request)),
        ClientBody::Traced { request } => {
            let Traced { trace: _, body } = &**request;
            needs(body, need)
        }
        ClientBody::Scan { scan, limits: _, consistency: _ } | ClientBody::MemberScan { scan, limits: _ } => {
            need(Permission::List(scan.bounds().into()))
        }
        ClientBody::Watch { poll } => {
            let Poll { scan, keys_only: _, query: _, confirm: _, wait_ms: _ } = &**poll;
            watch_needs(scan, need)
        }
        ClientBody::Subscribe { subscription } => {
            let Subscription { group: _, scan } = &**subscription;
            watch_needs(scan, need)
        }
        // A listing reveals the sessions of all users.
        ClientBody::Sessions { list: _ } => need(Permission::WriteRange(Keys::All)),
        ClientBody::CheckSession { id: _, writable: _ } | ClientBody::LookUpSessions { ids: _ } => {
            need(Permission::AnyWrite)
        }
        ClientBody::WatchHistory { request: _ } => need(Permission::Node),
        ClientBody::Usage { query } => match &**query {
            UsageQuery { prefix, at: _, purpose: Purpose::Report } => {
                scatter_api::check_usage_permissions(prefix.bytes(), need)
            }
            // A client of one team must not use up the capacity that is reserved for quotas.
            UsageQuery { prefix: _, at: _, purpose: Purpose::Quota | Purpose::Standby } => overview_needs(need),
        },
        ClientBody::Partitions { query } => {
            let PartitionQuery { at: _, starts_with: _, limit: _ } = &**query;
            overview_needs(need)
        }
        ClientBody::FindRecord { query } => {
            let RecordQuery { key, method: _, idempotency_key: _, is_extended_put: _ } = &**query;
            need(Permission::ReadOrWrite(key.bytes()))
        }
        ClientBody::Wait { ask: Ask { waiter: _, key, until, ticket: _, patience_ms: _ } } => match until {
            Until::Differs { seen: _ } => need(Permission::Read(key.bytes())),
            Until::Holds { condition: _, idempotency: _ } => need(Permission::Write(key.bytes())),
        },
    }
}

/// Admits admin servers, which have `status`, and gateways, which may read all keys.
fn overview_needs<E>(need: &mut impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
    need(Permission::List(Keys::All)).or_else(|_| need(Permission::Status))
}

fn watch_needs<E>(scan: &Scan, need: &mut impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
    match scan.single_key() {
        Some(key) => need(Permission::Read(key.bytes())),
        None => need(Permission::List(scan.bounds().into())),
    }
}

fn session_needs<E>(command: &SessionCommand, need: &mut impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
    match command {
        // Reads reveal session IDs, so the service also checks who sends a `KeepAlive`, an `End` or a `Bind`.
        SessionCommand::Create { nonce: _, owner: _, ttl_ms: _ }
        | SessionCommand::Open { nonce: _, owner: _, ttl_ms: _, details: _ }
        | SessionCommand::KeepAlive { sessions: _ }
        | SessionCommand::End { session: _ }
        | SessionCommand::Inspect { session: _ } => need(Permission::AnyWrite),
        SessionCommand::Bind { session: _, keys, above: _ } => {
            keys.iter().try_for_each(|key| need(Permission::Write(key.bytes())))
        }
        SessionCommand::Revoke { .. } | SessionCommand::Unbind { .. } => need(Permission::Node),
    }
}

fn is_far_ahead(revision: Version) -> bool {
    revision.0.saturating_sub(crate::host::clock::now().wall.0) > MAX_READER_LEAD_MICROS
}

fn txn_command_needs<E>(command: &TxnCommand, need: &mut impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
    // Raising a group's revision and storing an idempotency record affect other clients, so they count as writes.
    let is_far_ahead = is_far_ahead(command.highest_revision());
    match command {
        TxnCommand::Prepare { prepare: Prepare { id: _, anchor, timeout_ms: _, part } } => {
            if is_far_ahead {
                needs_any_write(anchor, part.keys(), need)?;
            }
            txn_needs(&part.steps, [anchor], need)
        }
        TxnCommand::Claim { prepare: Prepare { id: _, anchor, timeout_ms: _, part }, idempotency: _ } => {
            needs_any_write(anchor, part.keys(), need)?;
            txn_needs(&part.steps, [anchor], need)
        }
        TxnCommand::Commit { commit } => {
            let Commit { id: _, anchor, idempotency, part, prepared, revision: _, vote: _ } = commit;
            if is_far_ahead || idempotency.is_some() {
                needs_any_write(anchor, part.keys().chain(prepared.iter().flatten()), need)?;
            }
            txn_needs(&part.steps, prepared.iter().flatten().chain([anchor]), need)
        }
        TxnCommand::Session { command } => session_needs(command, need),
        TxnCommand::Resolve { id: _, decision: None, keys } => txn_needs(&[], keys, need),
        TxnCommand::Resolve { decision: Some(_), .. } | TxnCommand::Abort { .. } | TxnCommand::Forget { .. } => {
            need(Permission::Node)
        }
    }
}

/// Checks the permissions for `steps`, and for the other keys that a request of a transaction names.
fn txn_needs<'a, E>(
    steps: &[Step],
    named: impl IntoIterator<Item = &'a Key>,
    need: &mut impl FnMut(Permission<'_>) -> Result<(), E>,
) -> Result<(), E> {
    steps.iter().try_for_each(|step| scatter_api::check_step_permissions(step, need))?;
    named.into_iter().try_for_each(|key| need(Permission::ReadOrWrite(key.bytes())))
}

/// Checks for the permission to write the anchor or any of the other keys.
fn needs_any_write<'a, E>(
    anchor: &Key,
    mut others: impl Iterator<Item = &'a Key>,
    need: &mut impl FnMut(Permission<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let mut write = |key: &Key| need(Permission::Write(key.bytes()));
    if others.any(|key| write(key).is_ok()) { Ok(()) } else { write(anchor) }
}

const fn admin_permission(request: &AdminRequest) -> Permission<'static> {
    Permission::AdminOperation(match request {
        AdminRequest::Status | AdminRequest::GroupStatus { .. } | AdminRequest::Reports => return Permission::Status,
        // A client of one team must not replace the report of a gateway.
        AdminRequest::LeaveReport { gateway: _, report: _ } => return Permission::List(Keys::All),
        AdminRequest::ChangeMembers { group: _, add: _, remove: _, version: _, dry_run: _ } => AdminOperation::Members,
        AdminRequest::TransferLeader { group: _, to: _, dry_run: _ } => AdminOperation::TransferLeader,
        AdminRequest::Split { group: _, at: _, range_version: _, dry_run: _ } => AdminOperation::Split,
        AdminRequest::TakeOver { group: _, from: _, boundary: Some(_), range_version: _, dry_run: _ } => {
            AdminOperation::Repartition
        }
        AdminRequest::TakeOver { group: _, from: _, boundary: None, range_version: _, dry_run: _ }
        | AdminRequest::MergeWith { group: _, from: _, range_version: _, loser: _, loser_version: _ } => {
            AdminOperation::Merge
        }
        AdminRequest::Drain { on: true } | AdminRequest::DrainUntilRestart => AdminOperation::Drain,
        AdminRequest::Drain { on: false } => AdminOperation::Undrain,
        AdminRequest::Recover { group: _, survivors: _ }
        | AdminRequest::RecoverBeside { group: _, order: _ }
        | AdminRequest::Condemn { nodes: _ } => AdminOperation::Recover,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_core::command::Idempotency;
    use scatter_core::txn::{Action, Part, Transaction, TxnId, Vote};
    use scatter_core::types::ClientId;

    #[test]
    fn idempotency_records_and_future_revisions_need_a_writable_key() {
        let key = |name: &'static str| Key::new(name).expect("a key");
        let get = || Transaction { then: vec![(key("own"), Action::Get)], ..Transaction::default() };
        let id = |revision| TxnId { client_id: ClientId(1), lane: 0, sequence: 1, revision };
        let prepare = |id| TxnCommand::Prepare {
            prepare: Prepare { id, anchor: key("other"), timeout_ms: 0, part: Part::whole(get()) },
        };
        let commit = |id, revision, idempotency: Option<Idempotency>| {
            let (part, prepared, vote) = (Part::whole(get()), vec![vec![key("other")]], Vote::default());
            TxnCommand::Commit {
                commit: Commit { id, anchor: key("own"), idempotency, part, prepared, revision, vote },
            }
        };
        let (now, future) = (Version(crate::host::clock::now().wall.0), Version(1 << 61));
        let once = Idempotency { key: "once".into(), method: Default::default(), digest: Default::default() };
        for (command, reader_may) in [
            (prepare(id(now)), true),
            (commit(id(now), now, None), true),
            (prepare(id(future)), false),
            (commit(id(future), now, None), false),
            (commit(id(now), future, None), false),
            (commit(id(now), now, Some(once)), false),
        ] {
            let allowed = ["unrelated", "other"].map(|writable| {
                let mut need = |permission: Permission<'_>| match permission {
                    Permission::Write(key) if key != writable.as_bytes() => Err(()),
                    _ => Ok(()),
                };
                txn_command_needs(&command, &mut need).is_ok()
            });
            assert_eq!(allowed, [reader_may, true], "{command:?}");
        }
    }
}
