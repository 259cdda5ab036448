//! Keeps a client from using a session whose keys it may not write. Reads show the IDs of sessions, and a node cannot
//! verify the owner that a request names.

use super::NodeService;
use crate::apply::TxnJob;
use crate::events::{Event, Waiter};
use scatter_auth::{Caller, Permission};
use scatter_core::codec::Encode as _;
use scatter_core::group::session::SessionTable;
use scatter_core::ring::{Key, Position};
use scatter_core::session::SessionCommand;
use scatter_core::txn::TxnCommand;
use scatter_core::types::Version;
use scatter_wire::{Refusal, ReplyBody};
use std::collections::HashMap;
use tokio::sync::oneshot;

/// The maximum number of checks in front of the apply thread's writes. A check can examine all bindings of its group.
pub(super) const MAX_CHECKS: usize = 8;

impl NodeService {
    /// Proposes the command of a client that may write only some keys. Only a confirmed leader knows all bindings.
    pub(super) async fn guard_sessions(self, at: Position, command: SessionCommand, caller: Caller, waiter: Waiter) {
        let guarded = async {
            let replica = self.confirmed_leader(&at).await?;
            let _permit = self.session_checks.acquire().await;
            let (sender, guarded) = oneshot::channel();
            self.inbox.push(Event::Txn(Box::new(TxnJob::GuardSessions(replica, command, caller, sender))));
            guarded.await.map_err(|_| ReplyBody::refused(Refusal::Sealed))
        };
        match guarded.await {
            Ok(command) => self.txn_command(TxnCommand::Session { command }.to_bytes(), waiter),
            Err(refused) => waiter.answer(refused),
        }
    }
}

/// Replaces each session that `caller` may not use by an absent one at the same position. The other sessions of a
/// batch are still renewed.
pub(crate) fn hide_forbidden(mut command: SessionCommand, table: &SessionTable, caller: &Caller) -> SessionCommand {
    let named = match &mut command {
        SessionCommand::KeepAlive { sessions } => &mut sessions[..],
        SessionCommand::End { session }
        | SessionCommand::Inspect { session }
        | SessionCommand::Bind { session, .. } => std::slice::from_mut(session),
        SessionCommand::Create { .. } | SessionCommand::Revoke { .. } | SessionCommand::Unbind { .. } => &mut [],
    };
    let (mut forbidden, is_writable) = (HashMap::new(), |key: &Key| caller.may(Permission::Write(key.bytes())));
    for id in named.iter_mut().map(|session| &mut session.id) {
        let check = || table.get(*id).is_some_and(|session| !session.bindings.keys().all(is_writable));
        if *forbidden.entry(*id).or_insert_with(check) {
            id.created = Version(0);
        }
    }
    command
}
