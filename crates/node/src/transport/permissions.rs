//! The permissions required for requests on the peer port. A node checks these permissions against the connection's
//! certificate, because it does not know a gateway's users.

use scatter_auth::{AdminOperation, Permission, RequiresPermissions};
use scatter_core::codec::Decode as _;
use scatter_core::command::Command;
use scatter_core::ring::Key;
use scatter_core::txn::{Commit, Prepare, ReadPart, Step, TxnCommand, TxnRequest};
use scatter_core::wait::{Ask, Until};
use scatter_wire::{AdminRequest, ClientBody, ClientRequest, Traced};

/// A peer port request, wrapped for authorization.
#[derive(Debug)]
pub struct PeerPortRequest(pub ClientRequest);

impl RequiresPermissions for PeerPortRequest {
    fn check_permissions<E>(&self, mut need: impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
        let ClientRequest { id: _, budget_ms: _, hops: _, body } = &self.0;
        needs(body, &mut need)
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
        ClientBody::Wait { ask: Ask { waiter: _, key, until, ticket: _, patience_ms: _ } } => match until {
            Until::Differs { seen: _ } => need(Permission::Read(key.bytes())),
            Until::Holds { condition: _, idempotency: _ } => need(Permission::Write(key.bytes())),
        },
    }
}

fn txn_command_needs<E>(command: &TxnCommand, need: &mut impl FnMut(Permission<'_>) -> Result<(), E>) -> Result<(), E> {
    match command {
        TxnCommand::Prepare { prepare: Prepare { id: _, anchor, timeout_ms: _, part } } => {
            txn_needs(&part.steps, [anchor], need)
        }
        TxnCommand::Commit { commit } => {
            let Commit { id: _, anchor, idempotency: _, part, prepared, revision: _, vote: _ } = commit;
            txn_needs(&part.steps, prepared.iter().flatten().chain([anchor]), need)
        }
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

const fn admin_permission(request: &AdminRequest) -> Permission<'static> {
    Permission::AdminOperation(match request {
        AdminRequest::Status => return Permission::Status,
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
