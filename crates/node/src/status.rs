//! The `/v1/status` endpoint and the readiness check.

use crate::admin_plans::range;
use crate::policy_runner::{DecisionRecord, action_name};
use crate::resources::NodeLoad;
use crate::serving::{HotName, MAX_HOT, PendingOperation, ReplicaView, ServingState};
use axum::extract::{Extension, State};
use axum::response::IntoResponse;
use axum::routing::get;
use scatter_auth::{Caller, Permission};
use scatter_client::Client;
use scatter_core::degradation::{Degraded, Resource};
use scatter_core::group::{Configuration, Link, Links, Role};
use scatter_core::ops::RecoveryRecord;
use scatter_core::policy::{Action, BUSY_PERMILLE, HotSpot, Measure, Reason, Side};
use scatter_core::readiness::StalledVoter;
use scatter_core::types::{FeatureLevel, GroupId, NodeId};
use scatter_service::http::Routes;
use scatter_wire::Identity;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The minimum load of a replica that is searched for a hot spot, in thousandths of the node's capacity. Skipping the
/// other replicas bounds the cost of a status request.
const HOT_SPOT_FROM_PERMILLE: u64 = 100;

/// The maximum length of the lists `elections`, `leaderless` and `broken_forwarding`.
const MAX_LISTED: usize = 32;

/// The interval at which the status learns of the forwarding client's broken links.
const FORWARDING_INTERVAL: Duration = Duration::from_secs(1);

/// The settings that the status shows.
#[derive(Clone, Default, Debug)]
pub struct ReportedSettings {
    /// The settings that should be equal on all nodes, by key.
    pub common: Value,
    /// The minimum number of voters per group.
    pub min_size: usize,
    /// The number of voters that every group should have.
    pub target_size: usize,
    /// The name of the node's host.
    pub host: Option<String>,
    /// True if the node would bootstrap a cluster on an empty disk without asking any other node.
    pub is_sole_founder: bool,
    /// The value of `cluster.max_feature_level`, if this release supports a higher level.
    pub held_level: Option<FeatureLevel>,
    /// The interval of background replica checks, or zero if they are off.
    pub check_interval: Duration,
}

/// Checks that the node makes progress, belongs to a cluster and is ready by the rule in [`scatter_core::readiness`].
pub fn ready(serving: &ServingState) -> Result<(), String> {
    // The store's error is not included: it contains file names, and `/readyz` is unauthenticated.
    if serving.store.fatal_error().is_some() {
        return Err("the data store has failed and the node is about to exit; see its log".to_owned());
    }
    if let Some(stall) = serving.watchdog.stall(Instant::now()) {
        return Err(stall);
    }
    let view = serving.view.load();
    if view.cluster.is_none() {
        return Err(view.problem.clone().unwrap_or_else(|| "the node has not joined a cluster yet".to_owned()));
    }
    view.unready.clone().map_or(Ok(()), Err)
}

/// Returns the OpenAPI paths for [`routes`].
#[must_use]
pub fn paths() -> Value {
    let stalls = json!({
        "type": "array",
        "items": { "type": "object" },
        "description": "The nodes that make no progress, each with `node`, `text` and possibly `group`.",
    });
    let held_level = json!({ "type": ["integer", "null"], "description": "The feature level that the node holds." });
    let mut schema = json!({
        "type": "object",
        "required": ["cluster", "node", "draining", "replicas", "min_size", "policy", "disk_full", "problem"],
        "properties": {
            "cluster": { "type": "object", "description": "The cluster's name and, after bootstrap, its ID." },
            "node": { "type": "object", "description": "The node's ID, addresses, zone, host and boot counter." },
            "draining": { "type": "boolean", "description": "True if the node is draining." },
            "replicas": {
                "type": "array",
                "items": { "type": "object" },
                "description": "The status of each local replica. `rebuild` is null, running, no_space or blocked.",
            },
            "load": { "type": "object", "description": "CPU and disk use, and any obstacle to shedding load." },
            "min_size": { "type": "integer", "description": "The minimum number of voters per group." },
            "target_size": { "type": "integer", "description": "The number of voters that every group should have." },
            "sole_founder": {
                "type": "boolean",
                "description": "True if the node is its only founder and seed, and has no `cluster.id`.",
            },
            "policy": { "type": "array", "items": { "type": "object" }, "description": "Recent policy decisions." },
            "disk_full": { "type": "boolean", "description": "True if writes are rejected for lack of disk space." },
            "disk": { "type": ["object", "null"], "description": "The total and available bytes of the data disk." },
            "last_backup": {
                "type": ["object", "null"],
                "description": "The `time_ms`, `keys` and `bytes` of the last complete backup that the node knows of.",
            },
            "last_restore_point": {
                "type": ["object", "null"],
                "description": "Its `time_ms`, and the `due_ms` of the next. Without `due_ms`, following ended then.",
            },
            "version": { "type": "string", "description": "The node's release." },
            "commit": { "type": "string", "description": "The Git commit from which the node was built." },
            "at_ms": { "type": "integer", "description": "The node's clock, in milliseconds since the Unix epoch." },
            "up_ms": { "type": "integer", "description": "Milliseconds since the process began to serve." },
            "security": {
                "type": "array",
                "items": { "type": "object" },
                "description": "Security problems, each with a kind and a text.",
            },
            "degraded": {
                "type": ["object", "null"],
                "description": "Set while the node is much slower than the other voters of its groups.",
                "required": ["resource", "latency_ms", "peers_latency_ms"],
                "properties": {
                    "resource": { "enum": Resource::ALL.map(Resource::name), "description": "The likely cause." },
                    "latency_ms": { "type": "number", "description": "The node's delay when it was last slow." },
                    "peers_latency_ms": { "type": "number", "description": "The peers' delay at that time." },
                },
            },
            "short_timeouts": {
                "type": ["object", "null"],
                "description": "Always null, because timeouts follow the round trip. Release 0.4.0 gave advice here.",
            },
            "lifetimes": {
                "type": ["object", "null"],
                "description": "The `departures` seen in `node_seconds`; a repair's `wait_seconds` and `copy_seconds`.",
            },
            "lost_seeds": {
                "type": "array",
                "items": { "type": "string" },
                "description": "The node's founders and seeds, if none of them is another running node.",
            },
            "broken_links": {
                "type": "array",
                "items": { "type": "object" },
                "description": "Each `node` to which this node cannot send, with the reason as `text`.",
            },
            "disk_findings": {
                "type": "array",
                "items": { "type": "object" },
                "description": "Rolled-back, copied, failing or too small disks, with `kind`, `node` and `text`.",
            },
            "stalls": stalls,
            "held_level": held_level,
            "unready": { "type": ["string", "null"], "description": "The reason why the node is not ready." },
            "departed": {
                "type": "array",
                "items": { "type": "string" },
                "description": "The IDs of nodes that were draining when they stopped.",
            },
            "problem": {
                "type": ["string", "null"],
                "description": "Set if the node has no cluster, cannot reach it, or has leaderless groups.",
            },
        },
    });
    schema["properties"]["replicas"]["items"]["properties"] = replica_properties();
    schema["properties"]["settings"] =
        json!({ "type": "object", "description": "The settings that should be equal on all nodes, by key." });
    schema["properties"]["incoming"] =
        json!({ "type": "integer", "description": "The number of replicas that the node is receiving." });
    for (name, description) in [
        ("elections", "Campaigns in 10 minutes: `group`, `ballots`, `won`, `first_ago_ms` and `last_ago_ms`."),
        ("leaderless", "Each `group` whose local replica has known no leader for `for_ms`, at least 5 s."),
        ("broken_forwarding", "Each `node` to which this node cannot forward requests directly, with a `text`."),
    ] {
        schema["properties"][name] = json!({
            "type": "array", "items": { "type": "object" }, "maxItems": MAX_LISTED, "description": description,
        });
    }
    json!({ "/v1/status": { "get": {
        "summary": "Returns the status of this node and its replicas.",
        "responses": { "200": {
            "description": "The status.",
            "content": { "application/json": { "schema": schema } },
        } },
    } } })
}

fn replica_properties() -> Value {
    let share = |text: &str| json!({ "type": "integer", "description": text });
    let names = |text: &str| {
        let properties = json!({
            "name": { "type": "string", "description": "The name, with escapes if it is not UTF-8." },
            "read_permille": share("The share of the group's sampled reads, in thousandths."),
            "write_permille": share("The share of the group's sampled writes, in thousandths."),
        });
        let items = json!({ "type": "object", "properties": properties });
        json!({ "type": "array", "items": items, "maxItems": MAX_HOT, "description": text })
    };
    json!({
        "hot": {
            "type": ["object", "null"],
            "description": "Set if the node leads the group, and the group is busy.",
            "properties": {
                "partitions": names("The partitions with at least 5 % of the reads or writes, the hottest first."),
                "keys": names("The same for the keys that the user may read."),
            },
        },
        "copy": {
            "type": ["object", "null"],
            "description": "Set while the node receives a copy of the group's data.",
            "properties": {
                "copied_bytes": { "type": "integer", "description": "The received bytes of keys and values." },
                "total_bytes": { "type": "integer", "description": "The group's size, which can be an estimate." },
            },
        },
    })
}

fn degraded(Degraded { resource, latency, peers_latency }: Degraded) -> Value {
    let [own, peers] = [latency, peers_latency].map(|delay| delay.as_micros() as f64 / 1000.0);
    json!({ "resource": resource.name(), "latency_ms": own, "peers_latency_ms": peers })
}

/// Describes this node's own stall, and the stalled voters that it has observed.
fn stalls(serving: &ServingState, own: NodeId) -> Vec<Value> {
    let local = |stall| json!({ "node": own.to_string(), "text": format!("node {own} is stalled: {stall}") });
    let voter = |StalledVoter { node, group, time }: &StalledVoter| {
        let text = format!("node {node} is behind in group {group}, and has not advanced for {} s", time.as_secs());
        json!({ "node": node.to_string(), "group": group.to_string(), "text": text })
    };
    let view = serving.view.load();
    serving.watchdog.stall(Instant::now()).map(local).into_iter().chain(view.stalled_voters.iter().map(voter)).collect()
}

/// Returns the JSON body of `/v1/status`. If `only` is set, the replicas of other groups are omitted. A hot key
/// is listed only if `shows_key` accepts it.
#[must_use]
pub fn status(
    serving: &ServingState,
    identity: &Identity,
    only: Option<GroupId>,
    shows_key: impl Fn(&[u8]) -> bool,
) -> Value {
    let (view, copies) = (serving.view.load(), serving.copies.lock().clone());
    let replicas: Vec<Value> = view
        .replicas
        .iter()
        .filter(|status| only.is_none_or(|group| group == status.replica.group))
        .map(|status| {
            let replica = serving.group(status.replica.group);
            let stats = replica.as_ref().map(|replica| &replica.stats);
            let checked = serving.check_history.get(status.replica.group);
            let hot = replica.as_deref().filter(|_| status.role == "leader").and_then(|it| hot(it, &shows_key));
            let copy = copies.get(&status.replica.group);
            let copy = copy.map(|(copied, total)| json!({ "copied_bytes": copied, "total_bytes": total }));
            json!({
                "group": status.replica.group.to_string(),
                "incarnation": status.replica.incarnation.0,
                "role": status.role,
                "leader": status.leader.map(|node| node.to_string()),
                "ballot": status.ballot.to_string(),
                "decided": status.decided.0,
                "applied": status.applied.0,
                "flushed": status.flushed.0,
                "lease_ms": u64::try_from(status.lease.as_millis()).unwrap_or(u64::MAX),
                "configuration": status.configuration.as_ref().map(members),
                "keys": stats.map(|stats| stats.keys.load(Ordering::Relaxed)),
                "bytes": stats.map(|stats| stats.bytes.load(Ordering::Relaxed)),
                "idempotency_records": stats.map(|stats| stats.idempotency_records.load(Ordering::Relaxed)),
                "range": replica.as_ref().map(|replica| range(&replica.range)),
                "range_version": replica.as_ref().map(|replica| replica.range_version.0),
                "links": replica.as_ref().map(|replica| links(&replica.links)),
                "recovered": replica.iter().flat_map(|replica| &replica.recovered).map(recovered).collect::<Vec<_>>(),
                "feature_level": replica.as_ref().map(|replica| replica.level.0),
                "check": replica.as_ref().and_then(|it| Some(crate::checks::describe(it.group, it.check.as_ref()?))),
                "agreed_ms": checked.as_ref().and_then(|it| it.agreed_ms),
                "dispute": checked.as_ref().and_then(|it| it.dispute.as_ref()),
                "check_overdue": checked.as_ref().is_some_and(|it| it.is_overdue(serving.settings.check_interval)),
                "checking": serving.checks.is_reading(status.replica.group),
                "quarantined": replica.as_ref().is_some_and(|replica| replica.is_quarantined),
                "rebuild": status.rebuild.map(|rebuild| rebuild.name()),
                "damaged": replica.as_ref().is_some_and(|replica| replica.is_damaged),
                "load_permille": stats.map(|stats| stats.load_permille.load(Ordering::Relaxed)),
                "hot_spot": replica.as_deref().filter(|_| status.role == "leader").and_then(hot_spot),
                "hot": hot,
                "copy": copy,
                "pending": replica.as_ref().and_then(|replica| replica.pending.as_ref()).map(pending),
            })
        })
        .collect();
    let mut status = json!({
        "cluster": { "name": identity.cluster_name, "id": view.cluster.map(|id| id.to_string()) },
        "node": {
            "id": identity.node.to_string(),
            "peer": identity.peer_address,
            "http": identity.http_address,
            "zone": identity.zone,
            "host": serving.settings.host,
            "boot": identity.boot,
        },
        "draining": view.draining,
        "replicas": null,
        "load": load(&view.load),
        "min_size": serving.settings.min_size,
        "target_size": serving.settings.target_size,
        "sole_founder": serving.settings.is_sole_founder,
        "policy": serving.policies.lock().iter().map(decision).collect::<Vec<_>>(),
        "disk_full": view.disk_full,
        "disk": serving.store.disk_bytes().map(|(all, free)| json!({ "bytes": all, "available_bytes": free })),
        "last_backup": serving.last_backup.get().map(|backup| {
            json!({ "time_ms": backup.time_ms, "keys": backup.keys, "bytes": backup.bytes })
        }),
        "last_restore_point": serving.last_restore_point.get().map(|point| {
            json!({ "time_ms": point.time_ms, "due_ms": point.due_ms() })
        }),
        "version": env!("CARGO_PKG_VERSION"),
        "commit": scatter_service::commit(),
        "at_ms": milliseconds(std::time::SystemTime::now()),
        "up_ms": u64::try_from(serving.since.elapsed().as_millis()).unwrap_or(u64::MAX),
        "problem": view.problem,
        "degraded": view.degraded.map(degraded),
        "short_timeouts": null,
        "lifetimes": view.lifetimes,
        "unready": ready(serving).err(),
        "stalls": stalls(serving, identity.node),
        "held_level": serving.settings.held_level.map(|level| level.0),
        "departed": names(&view.departed),
        "broken_links": broken_links(&view.broken_links),
        "lost_seeds": view.lost_seeds,
        "disk_findings": view.disk_findings,
        "security": serving.guard.problems(),
    });
    // The macro would copy every replica.
    status["replicas"] = replicas.into();
    status["settings"] = serving.settings.common.clone();
    status["incoming"] = view.load.incoming.into();
    status["broken_forwarding"] = broken_links(&serving.broken_forwarding.load());
    let (elections, now) = (serving.elections.lock(), crate::clock::instant());
    status["elections"] = json!(elections.campaigns(now, MAX_LISTED));
    status["leaderless"] = json!(elections.leaderless(now, MAX_LISTED));
    status
}

fn broken_links(links: &BTreeMap<NodeId, String>) -> Value {
    links.iter().map(|(node, text)| json!({ "node": node.to_string(), "text": text })).collect()
}

/// Copies the broken links of the `client` that forwards requests into the status, until the task is dropped.
pub async fn watch_forwarding(serving: Arc<ServingState>, client: Client) {
    loop {
        tokio::time::sleep(FORWARDING_INTERVAL).await;
        let links = client.broken_links().into_iter().take(MAX_LISTED).map(|(node, link)| (node, link.to_string()));
        serving.broken_forwarding.store(Arc::new(links.collect()));
    }
}

fn load(load: &NodeLoad) -> Value {
    let (NodeLoad { utilisation, blocked, .. }, (resource, permille)) = (load, load.scarcest());
    let blocked = blocked.filter(|_| permille >= BUSY_PERMILLE);
    json!({
        "permille": permille,
        "resource": resource,
        "cpu_permille": utilisation.cpu_permille,
        "disk_time_permille": utilisation.disk_time_permille,
        "disk_space_permille": utilisation.disk_space_permille,
        "cpu_millicores": utilisation.cpu_millicores,
        "saturated": utilisation.saturated,
        "shed_per_second": utilisation.shed_per_second,
        "blocked": blocked.map(|blocked| json!({ "reason": blocked.name(), "text": blocked.to_string() })),
        "balancing": load.balancing.map(|left| {
            json!({ "replicas": left.replicas, "bytes": left.bytes, "leaderships": left.leaderships })
        }),
    })
}

fn hot_spot(replica: &ReplicaView) -> Option<Value> {
    if replica.stats.load_permille.load(Ordering::Relaxed) < HOT_SPOT_FROM_PERMILLE {
        return None;
    }
    let (kind, share_permille) = match replica.stats.sampler().hot_spot(&replica.range)? {
        HotSpot::Key { share_permille } => ("key", share_permille),
        HotSpot::Partition { share_permille } => ("partition", share_permille),
    };
    Some(json!({ "kind": kind, "share_permille": share_permille }))
}

fn hot(replica: &ReplicaView, shows_key: impl Fn(&[u8]) -> bool) -> Option<Value> {
    let [partitions, mut keys] = replica.stats.hot_keys.hottest(&replica.range)?;
    keys.retain(|(key, _)| shows_key(key));
    let entry = |(name, [reads, writes]): HotName| {
        let name = String::from_utf8(name).unwrap_or_else(|error| error.as_bytes().escape_ascii().to_string());
        json!({ "name": name, "read_permille": reads, "write_permille": writes })
    };
    let [partitions, keys] = [partitions, keys].map(|list| list.into_iter().map(entry).collect::<Value>());
    Some(json!({ "partitions": partitions, "keys": keys }))
}

fn decision(record: &DecisionRecord) -> Value {
    let obstacle = match &record.proposal.reason {
        Reason::NoCandidate { obstacle, .. } => Some(obstacle.name()),
        reason @ (Reason::TooSmall { .. } | Reason::NoMajorityLeft | Reason::LowersTolerance { .. }) => {
            Some(reason.name())
        }
        _ => None,
    };
    json!({
        "group": record.group.to_string(),
        "at_ms": milliseconds(record.at),
        "action": action_name(&record.proposal.action),
        "detail": detail(&record.proposal.action),
        "reason": record.proposal.reason.name(),
        "text": record.proposal.reason.to_string(),
        "obstacle": obstacle,
        "outcome": record.outcome,
    })
}

fn milliseconds(at: std::time::SystemTime) -> u64 {
    let since = at.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

fn names(nodes: &[NodeId]) -> Vec<String> {
    nodes.iter().map(ToString::to_string).collect()
}

/// Returns the parameters of a policy action as JSON.
fn detail(action: &Action) -> Value {
    match action {
        Action::ChangeMembers { add, remove } => {
            let add: Vec<NodeId> = add.iter().map(|(node, _)| *node).collect();
            json!({ "add": names(&add), "remove": names(remove) })
        }
        Action::Demote { nodes } => json!({ "demote": names(nodes) }),
        Action::TransferLeader { to } => json!({ "to": to.to_string() }),
        Action::Split { by } => json!({ "by": measure(*by) }),
        Action::Merge { successor } => json!({ "successor": successor.to_string() }),
        Action::Repartition { toward, by, take_permille } => {
            let toward = if *toward == Side::Successor { "successor" } else { "predecessor" };
            json!({ "toward": toward, "by": measure(*by), "take_permille": take_permille })
        }
        Action::Nothing => json!({}),
    }
}

const fn measure(measure: Measure) -> &'static str {
    match measure {
        Measure::Operations => "operations",
        Measure::Bytes => "bytes",
        Measure::Sessions => "sessions",
    }
}

fn links(links: &Links) -> Value {
    let link = |link: &Link| {
        json!({
            "group": link.group.to_string(),
            "range": range(&link.range),
            "range_version": link.range_version.0,
            "configuration_version": link.configuration_version.0,
        })
    };
    json!({ "version": links.version.0, "predecessor": link(&links.predecessor), "successor": link(&links.successor) })
}

/// Returns the record of an unsafe recovery as JSON.
fn recovered(recovered: &RecoveryRecord) -> Value {
    json!({
        "from": recovered.group.to_string(),
        "at_slot": recovered.at.0,
        "log_time_micros": recovered.log_time.0,
        "survivors": names(&recovered.survivors),
        "condemned": names(&recovered.fenced),
    })
}

fn pending(held: &PendingOperation) -> Value {
    let info = held.info();
    json!({
        "operation": info.operation.to_string(),
        "kind": info.kind(),
        "gains": info.gains,
        "other": info.other.to_string(),
        "moving": range(&info.moving),
        "age_ms": info.age_ms,
    })
}

fn members(configuration: &Configuration) -> Value {
    let members: Vec<Value> = configuration
        .members
        .iter()
        .map(|member| {
            json!({
                "node": member.node.to_string(),
                "role": if member.role == Role::Voter { "voter" } else { "learner" },
                "peer": member.address,
            })
        })
        .collect();
    json!({ "version": configuration.version.0, "members": members })
}

/// Returns the node's routes other than the data API.
pub fn routes(serving: Arc<ServingState>, identity: Identity) -> Routes {
    let state = (serving, Arc::new(identity));
    Routes::default().route("/v1/status", Permission::Status, get(show)).with_state(state)
}

async fn show(
    State((serving, identity)): State<(Arc<ServingState>, Arc<Identity>)>,
    Extension(caller): Extension<Caller>,
) -> impl IntoResponse {
    let body = status(&serving, &identity, None, |key| caller.may(Permission::Read(key))).to_string();
    ([(axum::http::header::CONTENT_TYPE, "application/json")], body)
}
