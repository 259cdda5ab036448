//! Describes the node's replicas for the status.

use super::names;
use crate::cluster::admin_plans::range;
use crate::metrics::ContendedKey;
use crate::serving::{HotName, PendingOperation, ReplicaView, ServingState};
use scatter_core::group::{self, Role};
use scatter_core::node::ReplicaStatus;
use scatter_core::ops::RecoveryRecord;
use scatter_core::policy;
use scatter_status::{
    Configuration, CopyProgress, Hot, HotSpot, Link, Links, Member, Pending, Recovery, Replica, ReplicaLoad,
};
use std::sync::atomic::Ordering;
use std::time::Instant;

/// The minimum load of a replica that is searched for a hot spot, in thousandths of the node's capacity. Skipping the
/// other replicas bounds the cost of a status request.
const HOT_SPOT_FROM_PERMILLE: u64 = 100;

/// Describes the replicas in `statuses`. A hot or contended key is listed only if `shows_key` accepts it.
pub(super) fn describe<'a>(
    serving: &ServingState,
    statuses: impl Iterator<Item = &'a ReplicaStatus>,
    shows_key: impl Fn(&[u8]) -> bool,
) -> Vec<Replica> {
    let copies = serving.copies.lock().clone();
    let contended = serving.counts.contended_keys.by_group(Instant::now());
    let describe = |status: &ReplicaStatus| {
        let group = status.replica.group;
        let (replica, checked) = (serving.group(group), serving.check_history.get(group));
        let replica = replica.as_deref();
        let (stats, led) = (replica.map(|replica| &replica.stats), replica.filter(|_| status.role == "leader"));
        Replica {
            group: group.to_string(),
            incarnation: status.replica.incarnation.0,
            role: status.role.to_owned(),
            leader: status.leader.map(|node| node.to_string()),
            ballot: status.ballot.to_string(),
            decided: status.decided.0,
            applied: status.applied.0,
            flushed: status.flushed.0,
            lease_ms: u64::try_from(status.lease.as_millis()).unwrap_or(u64::MAX),
            configuration: status.configuration.as_ref().map(members),
            keys: stats.map(|stats| stats.keys.load(Ordering::Relaxed)),
            bytes: stats.map(|stats| stats.bytes.load(Ordering::Relaxed)),
            range: replica.map(|replica| range(&replica.range)),
            range_version: replica.map(|replica| replica.range_version.0),
            links: replica.map(|replica| links(&replica.links)),
            pending: replica.and_then(|replica| replica.pending.as_ref()).map(pending),
            recovered: replica.iter().flat_map(|replica| &replica.recovered).map(recovered).collect(),
            feature_level: replica.map(|replica| replica.level.0),
            check: replica.and_then(|it| Some(crate::checks::describe(it.group, it.check.as_ref()?))),
            agreed_ms: checked.as_ref().and_then(|it| it.agreed_ms),
            check_overdue: checked.as_ref().is_some_and(|it| it.is_overdue(serving.settings.check_interval)),
            dispute: checked.and_then(|it| it.dispute),
            checking: serving.checks.is_reading(group),
            quarantined: replica.is_some_and(|replica| replica.is_quarantined),
            damaged: replica.is_some_and(|replica| replica.is_damaged),
            rebuild: status.rebuild.map(|rebuild| rebuild.name().to_owned()),
            hot: led.and_then(|replica| hot(replica, contended.get(&group).into_iter().flatten(), &shows_key)),
            load: ReplicaLoad {
                load_permille: stats.map(|stats| stats.load_permille.load(Ordering::Relaxed)),
                hot_spot: led.and_then(hot_spot),
                idempotency_records: stats.map(|stats| stats.idempotency_records.load(Ordering::Relaxed)),
                session_permille: stats.map(|stats| stats.session_permille.load(Ordering::Relaxed)),
                copy: copies.get(&group).map(|&(copied_bytes, total_bytes)| CopyProgress { copied_bytes, total_bytes }),
            },
        }
    };
    statuses.map(describe).collect()
}

fn hot_spot(replica: &ReplicaView) -> Option<HotSpot> {
    if replica.stats.load_permille.load(Ordering::Relaxed) < HOT_SPOT_FROM_PERMILLE {
        return None;
    }
    let (kind, share_permille) = match replica.stats.sampler().hot_spot(&replica.range)? {
        policy::HotSpot::Key { share_permille } => ("key", share_permille),
        policy::HotSpot::Partition { share_permille } => ("partition", share_permille),
    };
    Some(HotSpot { kind: kind.to_owned(), share_permille: Some(share_permille) })
}

fn hot<'a>(
    replica: &ReplicaView,
    contended: impl Iterator<Item = &'a ContendedKey>,
    shows_key: impl Fn(&[u8]) -> bool,
) -> Option<Hot> {
    let owned = contended.filter(|(key, _)| replica.range.contains(&key.position()));
    let shown = owned.take(scatter_status::MAX_HOT as usize).filter(|(key, _)| shows_key(key.bytes()));
    let contended = Vec::from_iter(shown.map(|(key, counts)| {
        let [false_conditions, lock_waits] = *counts;
        scatter_status::ContendedKey { name: printable(key.bytes()), false_conditions, lock_waits }
    }));
    let hottest = replica.stats.hot_keys.hottest(&replica.range);
    if hottest.is_none() && contended.is_empty() {
        return None;
    }
    let [partitions, mut keys] = hottest.unwrap_or_default();
    keys.retain(|(key, _)| shows_key(key));
    let entry = |(name, [read_permille, write_permille]): HotName| scatter_status::HotName {
        name: printable(&name),
        read_permille,
        write_permille,
    };
    let [partitions, keys] = [partitions, keys].map(|list| list.into_iter().map(entry).collect());
    Some(Hot { partitions, keys, contended })
}

fn printable(name: &[u8]) -> String {
    str::from_utf8(name).map_or_else(|_| name.escape_ascii().to_string(), str::to_owned)
}

fn links(links: &group::Links) -> Links {
    let link = |link: &group::Link| Link {
        group: link.group.to_string(),
        range: range(&link.range),
        range_version: link.range_version.0,
        configuration_version: link.configuration_version.0,
    };
    Links { version: links.version.0, predecessor: link(&links.predecessor), successor: link(&links.successor) }
}

fn recovered(recovered: &RecoveryRecord) -> Recovery {
    Recovery {
        from: recovered.group.to_string(),
        at_slot: recovered.at.0,
        log_time_micros: recovered.log_time.0,
        survivors: names(&recovered.survivors),
        condemned: names(&recovered.fenced),
    }
}

fn pending(held: &PendingOperation) -> Pending {
    let info = held.info();
    Pending {
        operation: info.operation.to_string(),
        kind: info.kind().to_owned(),
        gains: info.gains,
        other: info.other.to_string(),
        moving: range(&info.moving),
        age_ms: info.age_ms,
    }
}

fn members(configuration: &group::Configuration) -> Configuration {
    let member = |member: &group::Member| Member {
        node: member.node.to_string(),
        role: if member.role == Role::Voter { "voter" } else { "learner" }.to_owned(),
        peer: member.address.clone(),
    };
    Configuration { version: configuration.version.0, members: configuration.members.iter().map(member).collect() }
}
