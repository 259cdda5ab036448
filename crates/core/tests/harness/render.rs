//! Formats messages, log records and replies for the trace of a golden test.
//!
//! | notation | meaning |
//! | --- | --- |
//! | `A`, `a` | node A; lower case marks a learner |
//! | `A.3` | incarnation 3 of A's replica; incarnation 1 has no suffix |
//! | `2@B` | the ballot of B in round 2 |
//! | `c3`, `v2` | configuration version 3, range version 2 |
//! | `d7` | decided up to slot 7 |
//! | `g2` | the second group to appear; lines about g1 have no group prefix |
//! | `g1.5` | the group operation that g1 began at slot 5 |
//! | `[80 -)` | a key range in hexadecimal; `-` is the ring's first position |
//!
//! The trace omits clocks, leases and key versions.

use bytes::Bytes;
use scatter_core::codec::Decode;
use scatter_core::command::{Command, Operation, Outcome};
use scatter_core::durable::{Binding, NodeRecord, Write};
use scatter_core::effects::{Refused, Reply};
use scatter_core::entry::{DiskSpace, Entry, EntryKind};
use scatter_core::group::{Configuration, GroupState, Link, Role};
use scatter_core::lineage::Hold;
use scatter_core::message::{Message, PeerMessage, Refusal, Ticket};
use scatter_core::ops::messages::{GroupEnvelope, GroupMessage, TransferStatus, Vote};
use scatter_core::ops::{Begin, Decide, OperationId, Pending, Prepare, RangeTransfer, Recover, Resolve, Split};
use scatter_core::policy::GroupLoad;
use scatter_core::ring::{KeyRange, Position};
use scatter_core::types::{Ballot, FeatureLevel, GroupId, Incarnation, NodeId, Slot};
use std::cell::RefCell;

/// Short names for groups, assigned in order of appearance.
#[derive(Default)]
pub(crate) struct Names {
    groups: RefCell<Vec<GroupId>>,
}

impl Names {
    fn number(&self, group: GroupId) -> usize {
        let mut groups = self.groups.borrow_mut();
        let known = groups.iter().position(|known| *known == group);
        known.unwrap_or_else(|| {
            groups.push(group);
            groups.len() - 1
        })
    }

    /// Returns a group's short name, such as `g2`.
    pub(crate) fn of(&self, group: GroupId) -> String {
        format!("g{}", self.number(group) + 1)
    }

    /// Returns the line prefix for a group, which is empty for the first group.
    pub(crate) fn before(&self, group: GroupId) -> String {
        if self.number(group) == 0 { String::new() } else { format!("{}: ", self.of(group)) }
    }

    /// Looks up a group by its short name.
    pub(crate) fn group(&self, name: &str) -> Option<GroupId> {
        let number: usize = name.strip_prefix('g')?.parse().ok()?;
        self.groups.borrow().get(number - 1).copied()
    }

    fn operation(&self, operation: OperationId) -> String {
        format!("{}.{}", self.of(operation.coordinator), operation.slot)
    }

    pub(crate) fn link(&self, link: &Link) -> String {
        let Link { group, range: it, range_version, configuration_version, .. } = link;
        format!("{} {} v{range_version} c{configuration_version}", self.of(*group), range(it))
    }

    fn range_transfer(&self, transfer: &RangeTransfer) -> String {
        let what = if transfer.merge { "all".to_owned() } else { range(&transfer.moving) };
        format!("{what} of {}", self.of(transfer.source))
    }
}

fn position(position: &Position) -> String {
    if *position == Position::first() { "-".to_owned() } else { position.to_string() }
}

pub(crate) fn range(range: &KeyRange) -> String {
    format!("[{} {})", position(&range.start), position(&range.end))
}

/// Formats a group's key range, its pending operation, and the number of transfer outcomes in its outbox. Omits any of
/// the three that has its initial value.
pub(crate) fn shape(names: &Names, state: &GroupState) -> String {
    let mut words = String::new();
    if !state.range.is_whole() || state.range_version.0 > 1 {
        words.push_str(&format!(", {} v{}", range(&state.range), state.range_version));
    }
    match &state.pending {
        Some(Pending::Target { operation, .. }) => {
            words.push_str(&format!(", target of {}", names.operation(*operation)))
        }
        Some(Pending::Source { operation, transfer, .. }) => {
            words.push_str(&format!(", sealed {} by {}", range(&transfer.moving), names.operation(*operation)));
        }
        None => {}
    }
    if !state.outbox.is_empty() {
        words.push_str(&format!(", outbox {}", state.outbox.len()));
    }
    words
}

/// Returns the letter for a node id; 1 is `A`.
pub(crate) fn letter(node: NodeId) -> char {
    char::from(b'A' - 1 + u8::try_from(node.0).unwrap())
}

pub(crate) fn ballot(ballot: Ballot) -> String {
    if ballot == Ballot::ZERO {
        return "none".to_owned();
    }
    format!("{}@{}", ballot.round, name(ballot.node, ballot.incarnation))
}

fn name(node: NodeId, incarnation: Incarnation) -> String {
    let letter = letter(node);
    if incarnation == Incarnation(1) { letter.to_string() } else { format!("{letter}.{incarnation}") }
}

pub(crate) fn configuration(configuration: &Configuration) -> String {
    let member = |member: &scatter_core::group::Member| {
        let name = name(member.node, member.incarnation);
        if member.role == Role::Learner { name.to_lowercase() } else { name }
    };
    let members: Vec<String> = configuration.members.iter().map(member).collect();
    format!("c{} {{{}}}", configuration.version, members.join(" "))
}

pub(crate) fn slots(first: Slot, count: usize) -> String {
    match count {
        0 | 1 => first.to_string(),
        _ => format!("{first}..{}", first.0 + count as u64 - 1),
    }
}

fn command(bytes: Bytes) -> String {
    match Command::from_all(bytes).map(|command| command.operation) {
        Ok(Operation::Put { key, value, .. }) => {
            format!("{}={}", String::from_utf8_lossy(key.bytes()), String::from_utf8_lossy(&value))
        }
        Ok(Operation::Delete { key, .. }) => format!("delete {}", String::from_utf8_lossy(key.bytes())),
        Ok(Operation::Batch { .. }) => "batch".to_owned(),
        Err(_) => "malformed".to_owned(),
    }
}

pub(crate) fn entry(names: &Names, entry: &Entry) -> String {
    let body = entry.body.clone();
    match entry.kind {
        EntryKind::Noop => "noop".to_owned(),
        EntryKind::Mark => "mark".to_owned(),
        EntryKind::Commands => {
            let commands: Vec<Bytes> = Decode::from_all(body).unwrap_or_default();
            commands.into_iter().map(command).collect::<Vec<_>>().join(" ")
        }
        EntryKind::Configuration => {
            Configuration::from_all(body).map_or("malformed".to_owned(), |it| configuration(&it))
        }
        EntryKind::Expire => "expire".to_owned(),
        EntryKind::FeatureLevel => match FeatureLevel::from_all(body) {
            Ok(level) if level == super::shipped_level() => "newest level".to_owned(),
            Ok(level) => format!("level {level}"),
            Err(_) => "malformed".to_owned(),
        },
        EntryKind::Links
        | EntryKind::Split
        | EntryKind::TransferBegin
        | EntryKind::TransferPrepare
        | EntryKind::TransferDecide
        | EntryKind::TransferResolve
        | EntryKind::Settle
        | EntryKind::Recover => between_groups_entry(names, entry.kind, body).unwrap_or("malformed".to_owned()),
        EntryKind::Correct => "correct counters".to_owned(),
    }
}

fn between_groups_entry(names: &Names, kind: EntryKind, body: Bytes) -> Option<String> {
    Some(match kind {
        EntryKind::Links => {
            let links = Vec::<Link>::from_all(body).ok()?;
            let links: Vec<String> = links.iter().map(|link| names.link(link)).collect();
            format!("links {}", links.join(", "))
        }
        EntryKind::Split => {
            let Split { at, child, leader, .. } = Split::from_all(body).ok()?;
            format!("split at {} to {}, {} leads", position(&at), names.of(child), letter(leader))
        }
        EntryKind::Recover => {
            let Recover { child, leader, survivors, .. } = Recover::from_all(body).ok()?;
            let survivors: String = survivors.into_iter().map(letter).collect();
            format!("recover as {} with {survivors}, {} leads", names.of(child), letter(leader))
        }
        EntryKind::TransferBegin => {
            format!("begin transfer of {}", names.range_transfer(&Begin::from_all(body).ok()?.transfer))
        }
        EntryKind::TransferPrepare => {
            let Prepare { operation, transfer, .. } = Prepare::from_all(body).ok()?;
            format!("prepare {}, {}", names.operation(operation), names.range_transfer(&transfer))
        }
        EntryKind::TransferDecide => {
            let Decide { operation, commit } = Decide::from_all(body).ok()?;
            format!("{} {}", if commit.is_some() { "commit" } else { "abort" }, names.operation(operation))
        }
        EntryKind::TransferResolve => {
            let Resolve { operation, committed } = Resolve::from_all(body).ok()?;
            format!("resolve {}: {}", names.operation(operation), decided(committed))
        }
        EntryKind::Settle => format!("settle {}", names.operation(OperationId::from_all(body).ok()?)),
        _ => return None,
    })
}

fn decided(committed: Option<Slot>) -> String {
    committed.map_or("aborted".to_owned(), |at| format!("committed at {at}"))
}

fn entries(names: &Names, list: &[Entry]) -> String {
    list.iter().map(|it| format!("[{}]", entry(names, it))).collect::<Vec<_>>().join(" ")
}

fn ticket(ticket: Option<Ticket>) -> String {
    ticket.map(|it| format!(" with the ticket of {}", ballot(it.ballot))).unwrap_or_default()
}

fn refusal(refusal: Refusal) -> &'static str {
    match refusal {
        Refusal::Promised => "promised",
        Refusal::Lease => "lease active",
        Refusal::Configuration => "newer configuration",
        Refusal::NoCapacity => "no capacity",
    }
}

pub(crate) fn kind(message: &PeerMessage) -> &'static str {
    match message {
        PeerMessage::Bind { .. } => "Bind",
        PeerMessage::Bound { .. } => "Bound",
        PeerMessage::Gossip { .. } => "Gossip",
        PeerMessage::Progress { .. } => "Progress",
        PeerMessage::Ledger { .. } => "Ledger",
        PeerMessage::HeartbeatSet { .. } => "HeartbeatSet",
        PeerMessage::HeartbeatSetAck { .. } => "HeartbeatSetAck",
        PeerMessage::NodeHeartbeat { .. } => "NodeHeartbeat",
        PeerMessage::NodeHeartbeatAck { .. } => "NodeHeartbeatAck",
        PeerMessage::HeartbeatSetDropped { .. } => "HeartbeatSetDropped",
        PeerMessage::Replica { envelope } => match &envelope.message {
            Message::PreVote { .. } => "PreVote",
            Message::PreVoted { .. } => "PreVoted",
            Message::Prepare { .. } => "Prepare",
            Message::Promise { .. } => "Promise",
            Message::Refuse { .. } => "Refuse",
            Message::Accept { .. } => "Accept",
            Message::Accepted { .. } => "Accepted",
            Message::QuarantinedAccepted { .. } => "QuarantinedAccepted",
            Message::CatchUp { .. } => "CatchUp",
            Message::Decided { .. } => "Decided",
            Message::Truncated { .. } => "Truncated",
            Message::SnapshotPull { .. } => "SnapshotPull",
            Message::SnapshotChunk { .. } => "SnapshotChunk",
            Message::SnapshotDeclined { .. } => "SnapshotDeclined",
            Message::TransferLeader { .. } => "TransferLeader",
            Message::AskMembership { .. } => "AskMembership",
            Message::Membership { .. } => "Membership",
            Message::Merged { .. } => "Merged",
            Message::Diverged { .. } => "Diverged",
            Message::ReadIndex { .. } => "ReadIndex",
            Message::ReadIndexReply { .. } => "ReadIndexReply",
        },
        PeerMessage::Group { envelope } => match &envelope.message {
            GroupMessage::Inspect => "Inspect",
            GroupMessage::Inspected { .. } => "Inspected",
            GroupMessage::Align { .. } => "Align",
            GroupMessage::Prepare { .. } => "GroupPrepare",
            GroupMessage::Voted { .. } => "Voted",
            GroupMessage::Resolve { .. } => "Resolve",
            GroupMessage::Resolved { .. } => "Resolved",
            GroupMessage::QueryOutcome { .. } => "QueryOutcome",
            GroupMessage::OutcomeReply { .. } => "OutcomeReply",
            GroupMessage::Neighbour { .. } => "Neighbour",
            GroupMessage::Moved { .. } => "Moved",
            GroupMessage::NeighbourAck { .. } => "NeighbourAck",
            GroupMessage::Probe { .. } => "Probe",
            GroupMessage::ProbeReply { .. } => "ProbeReply",
        },
        PeerMessage::Gone { .. } => "Gone",
    }
}

/// Returns the message's destination group, if it has one.
pub(crate) fn destination(message: &PeerMessage) -> Option<GroupId> {
    match message {
        PeerMessage::Replica { envelope } => Some(envelope.to.group),
        PeerMessage::Group { envelope } => Some(envelope.to),
        PeerMessage::Gone { to, .. } => Some(to.group),
        PeerMessage::Bind { .. }
        | PeerMessage::Bound { .. }
        | PeerMessage::Gossip { .. }
        | PeerMessage::Progress { .. }
        | PeerMessage::Ledger { .. }
        | PeerMessage::HeartbeatSet { .. }
        | PeerMessage::HeartbeatSetAck { .. }
        | PeerMessage::NodeHeartbeat { .. }
        | PeerMessage::NodeHeartbeatAck { .. }
        | PeerMessage::HeartbeatSetDropped { .. } => None,
    }
}

fn binding(binding: &Binding) -> String {
    let founders: Vec<String> = binding.founders.iter().map(|(node, _)| letter(*node).to_string()).collect();
    format!("{{{}}}", founders.join(" "))
}

pub(crate) fn message(names: &Names, message: &PeerMessage) -> String {
    let kind = kind(message);
    let (before, rest) = match message {
        PeerMessage::Gossip { .. } | PeerMessage::Progress { .. } | PeerMessage::Ledger { .. } => {
            (String::new(), String::new())
        }
        PeerMessage::HeartbeatSet { groups, .. } => {
            let groups: Vec<String> = groups.iter().map(|covered| names.of(covered.group)).collect();
            (String::new(), groups.join(" "))
        }
        PeerMessage::HeartbeatSetAck { without, .. } => {
            let without: Vec<String> = without.iter().map(|group| names.of(*group)).collect();
            (
                String::new(),
                if without.is_empty() { "all".to_owned() } else { format!("all but {}", without.join(" ")) },
            )
        }
        PeerMessage::NodeHeartbeat { .. }
        | PeerMessage::NodeHeartbeatAck { .. }
        | PeerMessage::HeartbeatSetDropped { .. } => (String::new(), String::new()),
        PeerMessage::Bind { binding: it } | PeerMessage::Bound { binding: it } => (String::new(), binding(it)),
        PeerMessage::Replica { envelope } => {
            (names.before(envelope.to.group), between_replicas(names, &envelope.message))
        }
        PeerMessage::Group { envelope: GroupEnvelope { from, to, message } } => {
            (format!("{} to {}: ", names.of(*from), names.of(*to)), between_groups(names, message))
        }
        PeerMessage::Gone { to, into, at } => (names.before(to.group), format!("into {} at {at}", names.of(*into))),
    };
    format!("{before}{kind} {rest}").trim_end().to_owned()
}

fn between_groups(names: &Names, message: &GroupMessage) -> String {
    match message {
        GroupMessage::Inspect => String::new(),
        GroupMessage::Inspected { link, operations, leader, busy } => {
            let busy = if *busy { ", busy" } else { "" };
            format!("{}, {operations} operations, {} leads{busy}", names.link(link), letter(*leader))
        }
        GroupMessage::Align { members, leader } => {
            let members: Vec<String> = members.iter().map(|(node, _)| letter(*node).to_string()).collect();
            format!("{{{}}}, {} leads", members.join(" "), letter(*leader))
        }
        GroupMessage::Prepare { prepare } => {
            format!("{}, {}", names.operation(prepare.operation), names.range_transfer(&prepare.transfer))
        }
        GroupMessage::Voted { operation, vote } => {
            let vote = match vote {
                Vote::Yes { sealed_range } => format!("yes, sealed at {}", sealed_range.seal),
                Vote::No { reason } => format!("no, {reason}"),
            };
            format!("{}: {vote}", names.operation(*operation))
        }
        GroupMessage::Resolve { operation, committed } => {
            format!("{}: {}", names.operation(*operation), decided(*committed))
        }
        GroupMessage::Resolved { operation } | GroupMessage::QueryOutcome { operation } => names.operation(*operation),
        GroupMessage::OutcomeReply { operation, status } => {
            let status = match status {
                TransferStatus::Undecided => "undecided".to_owned(),
                TransferStatus::Committed { at } => decided(Some(*at)),
                TransferStatus::Aborted => decided(None),
            };
            format!("{}: {status}", names.operation(*operation))
        }
        GroupMessage::Neighbour { link } => names.link(link),
        GroupMessage::Moved { configuration: it } => configuration(it),
        GroupMessage::NeighbourAck { of, known, link } => {
            let known = if *known { "is known" } else { "is not applied yet" };
            format!("{} {known}, sender {}", names.link(of), names.link(link))
        }
        GroupMessage::Probe { level, load: it, .. } => format!("level {level}, {}", load(*it)),
        GroupMessage::ProbeReply { level, own, link, load: it } => {
            let link = link.as_ref().map_or_else(|| "unknown".to_owned(), |link| names.link(&link.link()));
            format!("level {level} is {link}, sender {}, {}", names.link(&own.link()), load(*it))
        }
    }
}

fn load(load: Option<GroupLoad>) -> String {
    load.map_or_else(
        || "load unknown".to_owned(),
        |load| format!("load {} bytes, {} ops/s", load.bytes, load.operations_per_second),
    )
}

fn between_replicas(names: &Names, message: &Message) -> String {
    match message {
        Message::PreVote { ballot: it, configuration, decided, ticket: with }
        | Message::Prepare { ballot: it, configuration, decided, ticket: with } => {
            format!("{} c{configuration} d{decided}{}", ballot(*it), ticket(*with))
        }
        Message::PreVoted { ballot: it, refusal: None, .. } => format!("{} yes", ballot(*it)),
        Message::PreVoted { ballot: it, refusal: Some(why), promised, decided }
        | Message::Refuse { ballot: it, refusal: why, promised, decided } => {
            format!("{}: {} (promised {}, d{decided})", ballot(*it), refusal(*why), ballot(*promised))
        }
        Message::Promise { ballot: it, decided, accepted, .. } => {
            let accepted: Vec<String> = accepted
                .iter()
                .map(|it| format!(" {} in {} [{}]", it.slot, ballot(it.ballot), entry(names, &it.entry)))
                .collect();
            format!("{} d{decided}{}", ballot(*it), accepted.join(""))
        }
        Message::Accept { ballot: it, first, entries: list, decided, use_reserve_through, .. } => {
            let reserve = if *use_reserve_through >= *first && !list.is_empty() { ", use reserve" } else { "" };
            match list.len() {
                0 => format!("{} heartbeat d{decided}", ballot(*it)),
                count => {
                    format!("{} {} {} d{decided}{reserve}", ballot(*it), slots(*first, count), entries(names, list))
                }
            }
        }
        Message::Accepted { ack, disk_space, .. } | Message::QuarantinedAccepted { ack, disk_space, .. } => {
            let resend_from = ack.resend_from.map(|slot| format!(", resend from {slot}")).unwrap_or_default();
            let disk_space = match disk_space {
                DiskSpace::Reserve => ", disk full",
                DiskSpace::Removals => ", disk low",
                DiskSpace::Enough => "",
            };
            format!("{} through {}{resend_from}{disk_space}", ballot(ack.ballot), ack.through)
        }
        Message::CatchUp { first } => format!("from {first}"),
        Message::Decided { first, entries: list, decided } => {
            format!("{} {} d{decided}", slots(*first, list.len()), entries(names, list))
        }
        Message::Truncated { through } => format!("through {through}"),
        Message::SnapshotPull { cursor, .. } => if cursor.is_some() { "next chunk" } else { "first chunk" }.to_owned(),
        Message::SnapshotChunk { piece, .. } => format!("of slot {}", piece.slot),
        Message::SnapshotDeclined { needed_bytes, .. } => format!("needs {needed_bytes} bytes"),
        Message::TransferLeader { ticket: it } => format!("releases {}", ballot(it.ballot)),
        Message::AskMembership { configuration } => format!("c{configuration}"),
        Message::Membership { configuration: it } => configuration(it),
        Message::Merged { decided } => format!("d{decided}"),
        Message::Diverged { stamp } => format!("d{}", stamp.decided),
        Message::ReadIndex { ballot: it, number, reads } => {
            format!("{} request {}, reads {reads}", ballot(*it), request_number(*number))
        }
        Message::ReadIndexReply { ballot: it, number, slot } => {
            format!("{} request {} d{slot}", ballot(*it), request_number(*number))
        }
    }
}

/// Formats a ReadIndex request number as `boot.counter`.
fn request_number(ask: u64) -> String {
    const COUNT_BITS: u32 = 44;
    format!("{}.{}", ask >> COUNT_BITS, ask % (1 << COUNT_BITS))
}

fn node_record(record: &NodeRecord) -> String {
    let bound = record.binding.as_ref().map(|it| format!(", bound to {}", binding(it))).unwrap_or_default();
    let member = if record.cluster.is_some() { ", in a cluster" } else { "" };
    let given_up = if record.given_up { ", id abandoned" } else { "" };
    format!("boot {}{bound}{member}{given_up}", record.boot)
}

pub(crate) fn write(names: &Names, write: &Write) -> String {
    let (group, words) = match write {
        Write::Node { record } => return node_record(record),
        Write::Peer { record } if record.fenced => return format!("peer {} fenced", letter(record.node)),
        Write::Peer { record } => return format!("peer {} boot {}", letter(record.node), record.boot),
        Write::Votes { .. } => return "ledger".to_owned(),
        Write::Create { replica, after, inviter } => {
            let inviter =
                inviter.map(|by| format!(", invited by {}", name(by.node, by.incarnation))).unwrap_or_default();
            (replica.group, format!("create {} after {after}{inviter}", name(replica.node, replica.incarnation)))
        }
        Write::HardState { group, state } => {
            (*group, format!("promised {} d{}", ballot(state.promised), state.decided))
        }
        Write::Accept { group, ballot: it, first, entries: list } => {
            (*group, format!("accept {} {} {}", ballot(*it), slots(*first, list.len()), entries(names, list)))
        }
        Write::Truncate { group, through } => (*group, format!("truncate through {through}")),
        Write::Tombstone { replica, removed_by, merged, .. } => {
            let why = match merged {
                Some(merger) => format!("merged into {} at {}", names.of(merger.into), merger.at),
                None => format!("removed by c{removed_by}"),
            };
            (replica.group, format!("tombstone {} ({why})", name(replica.node, replica.incarnation)))
        }
    };
    format!("{}{words}", names.before(group))
}

pub(crate) fn reply(names: &Names, reply: &Reply) -> String {
    match reply {
        Reply::Done => "done".to_owned(),
        Reply::GroupCreated { child } => format!("done, created {}", names.of(*child)),
        Reply::Lost => "outcome unknown".to_owned(),
        Reply::ReadNow { .. } => "read now".to_owned(),
        Reply::Refused(refused) => match refused {
            Refused::NoReplica => "rejected, no replica here".to_owned(),
            Refused::NotLeader { leader: None } => "rejected, not the leader".to_owned(),
            Refused::NotLeader { leader: Some((node, _)) } => format!("rejected, {} leads", letter(*node)),
            Refused::Overloaded => "rejected, overloaded".to_owned(),
            Refused::DiskFull => "rejected, the disk is full".to_owned(),
            Refused::Invalid(why) => format!("rejected, {why}"),
            Refused::GivenUp(why) => format!("abandoned, {why}"),
            Refused::Later(why) => format!("retry later, {why}"),
        },
    }
}

pub(crate) fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Written { created: true, .. } => "created".to_owned(),
        Outcome::Written { created: false, .. } => "written".to_owned(),
        Outcome::Deleted { .. } => "deleted".to_owned(),
        Outcome::NotOwner => "not the owner".to_owned(),
        other => format!("{other:?}").to_lowercase(),
    }
}

pub(crate) fn hold(hold: Hold) -> String {
    match hold {
        Hold::RolledBack { witness } => format!("{} has seen a later state", letter(witness)),
        Hold::LostVote { witness } => format!("{} knows a vote that it has lost", letter(witness)),
        Hold::Overruled { node } => format!("others serve with a vote that {} has lost", letter(node)),
        Hold::Copy => "it is a copy".to_owned(),
        Hold::Diverged { .. } => "its history has diverged".to_owned(),
        Hold::LateWitness { node } => format!("{} has served from a rolled-back disk", letter(node)),
    }
}
