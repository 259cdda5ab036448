//! The permissions that requests on the peer port require. They are checked against the connection's certificate,
//! because nodes do not know a gateway's users.

use scatter_auth::{Need, Needs, Order};
use scatter_core::codec::Decode as _;
use scatter_core::command::Command;
use scatter_core::wait::{Ask, Until};
use scatter_wire::{AdminRequest, ClientBody, ClientRequest, Traced};

/// A peer port request, wrapped for authorization.
#[derive(Debug)]
pub struct PeerPortRequest(pub ClientRequest);

impl Needs for PeerPortRequest {
    fn needs<E>(&self, mut need: impl FnMut(Need<'_>) -> Result<(), E>) -> Result<(), E> {
        let ClientRequest { id: _, budget_ms: _, hops: _, body } = &self.0;
        needs(body, &mut need)
    }
}

fn needs<E>(body: &ClientBody, need: &mut impl FnMut(Need<'_>) -> Result<(), E>) -> Result<(), E> {
    match body {
        ClientBody::Read { key, consistency: _ } | ClientBody::MemberRead { key } => need(Need::Read(key.bytes())),
        ClientBody::Write { command } => match Command::from_all(command.clone()) {
            Ok(Command { lane: _, idempotency: _, operation }) => scatter_api::needs_of(&operation, need),
            // The service decodes the same bytes and rejects them as malformed.
            Err(_) => need(Need::Name),
        },
        // Any certificate with a role may see routing data, including range boundaries. It may also cancel a long poll,
        // because their IDs are random.
        ClientBody::Describe | ClientBody::Locate { position: _ } | ClientBody::Leave { waiter: _ } => need(Need::Name),
        ClientBody::Administer { request } => need(admin_permission(request)),
        ClientBody::Traced { request } => {
            let Traced { trace: _, body } = &**request;
            needs(body, need)
        }
        ClientBody::Scan { scan, limits: _, consistency: _ } | ClientBody::MemberScan { scan, limits: _ } => {
            need(Need::List(scan.bounds().into()))
        }
        ClientBody::Wait { ask: Ask { waiter: _, key, until, ticket: _, patience_ms: _ } } => match until {
            Until::Differs { seen: _ } => need(Need::Read(key.bytes())),
            Until::Holds { condition: _, idempotency: _ } => need(Need::Write(key.bytes())),
        },
    }
}

const fn admin_permission(request: &AdminRequest) -> Need<'static> {
    Need::Order(match request {
        AdminRequest::Status => return Need::Status,
        AdminRequest::ChangeMembers { group: _, add: _, remove: _, version: _, dry_run: _ } => Order::Members,
        AdminRequest::TransferLeader { group: _, to: _, dry_run: _ } => Order::TransferLeader,
        AdminRequest::Split { group: _, at: _, range_version: _, dry_run: _ } => Order::Split,
        AdminRequest::TakeOver { group: _, from: _, boundary: Some(_), range_version: _, dry_run: _ } => {
            Order::Repartition
        }
        AdminRequest::TakeOver { group: _, from: _, boundary: None, range_version: _, dry_run: _ }
        | AdminRequest::MergeWith { group: _, from: _, range_version: _, loser: _, loser_version: _ } => Order::Merge,
        AdminRequest::Drain { on: true } | AdminRequest::DrainUntilRestart => Order::Drain,
        AdminRequest::Drain { on: false } => Order::Undrain,
        AdminRequest::Recover { group: _, survivors: _ }
        | AdminRequest::RecoverBeside { group: _, order: _ }
        | AdminRequest::Condemn { nodes: _ } => Order::Recover,
    })
}
