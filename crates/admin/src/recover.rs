//! Unsafe recovery: replaces a group that has permanently lost its majority with a new group of the surviving voters.
//!
//! 1. Plan the recovery: determine the survivors, the nodes to fence and the possible data loss. A dry run stops here.
//! 2. Instruct all reachable nodes to fence the lost voters. Every survivor must confirm.
//! 3. Instruct the *base*, the survivor with the highest decided slot, to create the new group.
//!
//! The recovery is recorded in the admin server's history and in the group's replicated state.

use crate::orders::see_through;
use crate::picture::{Picture, shown_range};
use crate::request::Order;
use crate::routes::{Admin, conflict, conflict_for_now, document, group_id, malformed, node_id, unknown_group};
use axum::extract::State;
use axum::response::Response;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use scatter_client::{AdminError, Client, Reason};
use scatter_core::ops::claims::{Claim, RecoveryOrder};
use scatter_core::types::{ConfigurationVersion, GroupId, NodeId, ReplicaName, Slot};
use scatter_service::Problem;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time that nodes get to appear in gossip after a restart of the whole cluster.
const STARTS_FOR: Duration = Duration::from_secs(60);

/// The retry delay while the base is fetching missing log entries.
const FETCH_PAUSE: Duration = Duration::from_millis(200);

/// The timeout of a fencing request.
const CONDEMN_LIMIT: Duration = Duration::from_secs(5);

/// The body of `POST /v1/recover`.
#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct RecoverBody {
    group: Option<String>,
    /// The surviving voters. Defaults to all reachable voters.
    survivors: Option<Vec<String>>,
    /// True if the operator accepts the possible data loss.
    #[serde(rename = "unsafe")]
    is_unsafe: bool,
}

/// The plan of a recovery.
struct Plan {
    group: GroupId,
    survivors: Vec<NodeId>,
    condemned: Vec<NodeId>,
    /// The survivor with the highest decided slot.
    base: NodeId,
    /// The reachable nodes, which all receive the fencing request.
    listeners: Vec<NodeId>,
    /// The known range claims in and around the group's range.
    claims: Vec<Claim>,
    /// The newest known configuration version, to which `voters` belongs.
    configuration_version: ConfigurationVersion,
    voters: Vec<NodeId>,
    /// The voter or learner with the highest decided slot.
    ahead: Option<(ReplicaName, Slot)>,
    /// The uptime of the base, if reported.
    up: Option<Duration>,
    /// True if the base's release supports [`RecoveryOrder`]. Older releases accept only a list of survivors.
    is_told_more: bool,
    /// The live claims that overlap the base's range and are at least as recent.
    news: Vec<Claim>,
}

/// Handles `POST /v1/recover`.
pub(crate) async fn recover(
    State(admin): State<Arc<Admin>>,
    Order { dry_run, body }: Order<RecoverBody>,
) -> Result<Response, Problem> {
    let group = body.group.as_deref().ok_or_else(|| malformed("the body must contain `group`"))?;
    let group = group_id(group)?;
    let named = body.survivors.as_ref().map(|names| names.iter().map(|id| node_id(id)).collect::<Result<_, _>>());
    let named: Option<BTreeSet<NodeId>> = named.transpose()?;
    if !dry_run && !body.is_unsafe {
        return Err(malformed(
            "recovery may lose acknowledged writes: preview it with `?dry_run=true`, and confirm with `\"unsafe\": true`",
        ));
    }
    admin.forget().await;
    let picture = admin.picture().await;
    let mut plan = plan(&picture, group, named)?;
    ask_base(&admin, &picture, &mut plan).await?;
    let shown = shown(&picture, &plan, dry_run);
    if dry_run {
        return Ok(document(&shown));
    }
    refuse_too_early(&picture, &plan)?;
    tracing::warn!(%group, plan = %shown, "unsafe recovery requested");
    let number = admin.history().ordered("recover", group, shown.clone());
    let (client, limit) = (admin.client.clone(), admin.order);
    let said = see_through(&admin, number, async move { carry_out(&client, plan, limit).await }).await?;
    let mut answer = shown;
    answer["result"] = serde_json::from_str(&said).unwrap_or(Value::String(said));
    answer["child"] = answer["result"]["child"].clone();
    Ok(document(&answer))
}

/// Validates the survivors and builds the plan. Fails if recovery is unnecessary or impossible.
fn plan(picture: &Picture, group: GroupId, named: Option<BTreeSet<NodeId>>) -> Result<Plan, Problem> {
    let descriptor = picture.left_of(group).ok_or_else(|| unknown_group(group))?;
    let all = descriptor.configuration.voters().map(|member| member.node);
    // Exclude reachable nodes without a replica. Such a node was removed by a membership change that the survivors may
    // have missed.
    let voters: BTreeSet<NodeId> = all.filter(|node| picture.hosts(*node, group) != Some(false)).collect();
    let answering: BTreeSet<NodeId> = picture.answering().collect();
    let left: BTreeSet<NodeId> = voters.intersection(&answering).copied().collect();
    let survivors = named.unwrap_or_else(|| left.clone());
    if let Some(stranger) = survivors.difference(&voters).next() {
        return Err(conflict(format!("node {stranger} is not a voter of group {group}")));
    }
    if let Some(silent) = survivors.difference(&left).next() {
        return Err(conflict_for_now(format!("node {silent} is unreachable, so it cannot be a survivor")));
    }
    if let Some(forgotten) = left.difference(&survivors).next() {
        return Err(conflict(format!("node {forgotten} is a reachable voter: add it to `survivors`")));
    }
    if left.len() >= descriptor.configuration.majority() {
        return Err(conflict(format!(
            "{} of {} voters are reachable: the group needs no recovery",
            left.len(),
            voters.len()
        )));
    }
    let known = |node: &NodeId| picture.known_decided(*node, group);
    let base = survivors.iter().copied().filter(|node| known(node).is_some()).max_by_key(known);
    let Some(base) = base else {
        return Err(conflict_for_now(format!("no reachable voter has data of group {group}")));
    };
    let condemned = voters.difference(&survivors).copied().collect();
    let (survivors, listeners) = (survivors.into_iter().collect(), answering.into_iter().collect());
    let (configuration_version, voters) = (descriptor.configuration.version, voters.into_iter().collect());
    let ahead = picture.most_decided(group);
    let (claims, news, is_told_more) = (Vec::new(), Vec::new(), false);
    Ok(Plan {
        group,
        survivors,
        condemned,
        base,
        listeners,
        claims,
        news,
        configuration_version,
        voters,
        ahead,
        up: None,
        is_told_more,
    })
}

/// Rejects the recovery while a node to be fenced may still be alive. A fenced node loses its ID, and with it the
/// replicas of all its other groups.
fn refuse_too_early(picture: &Picture, plan: &Plan) -> Result<(), Problem> {
    if let Some(heard) = plan.condemned.iter().find(|node| picture.is_heard(**node)) {
        return Err(conflict_for_now(format!(
            "node {heard} is unreachable, but gossip has not declared it dead yet: make sure that it is stopped, and \
             retry later"
        )));
    }
    // After a restart of the whole cluster, a node that starts slowly has no gossip entry yet.
    let unheard = plan.condemned.iter().find(|node| !picture.has_word_of(**node));
    if let Some(unheard) = unheard.filter(|_| plan.up.is_some_and(|up| up < STARTS_FOR)) {
        return Err(conflict_for_now(format!(
            "node {unheard} may still be starting: gossip has not seen it, and node {} started less than a minute ago",
            plan.base
        )));
    }
    if picture.is_incomplete() {
        return Err(conflict_for_now("the poll of the nodes timed out, so the lost voters cannot be determined"));
    }
    Ok(())
}

/// Fetches the base's status, and adds the claims that affect the base's range to the plan.
async fn ask_base(admin: &Admin, picture: &Picture, plan: &mut Plan) -> Result<(), Problem> {
    let told = admin.told(plan.base, admin.survey).await;
    let told = told.ok_or_else(|| conflict_for_now(format!("node {} is unreachable", plan.base)))?;
    plan.is_told_more = told.version.is_some();
    plan.up = told.up_ms.map(Duration::from_millis);
    // A replica without a range has no data, so the base will reject the recovery.
    let Some((range, version)) = told.range(plan.group) else { return Ok(()) };
    let claims =
        picture.owned_since(plan.group, (&range, version), &told.ranges(), &plan.condemned).map_err(|owner| {
            conflict(format!(
                "group {owner} is a later owner of part of the range and has also lost its majority: recover it first"
            ))
        })?;
    let is_news = |claim: &&Claim| claim.lives && claim.range_version >= version && claim.range.overlaps(&range);
    plan.news = claims.iter().filter(is_news).cloned().collect();
    if !plan.is_told_more && !plan.news.is_empty() {
        return Err(conflict(format!(
            "node {} has an outdated range and runs an earlier release, which would claim keys that other groups now \
             own: upgrade the node first",
            plan.base
        )));
    }
    plan.claims = claims;
    Ok(())
}

/// Returns the plan as JSON for the operator.
fn shown(picture: &Picture, plan: &Plan, dry_run: bool) -> Value {
    let names = |nodes: &[NodeId]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>();
    let decided = picture.known_decided(plan.base, plan.group).unwrap_or(Slot(0));
    let text = format!(
        "all writes acknowledged after slot {decided} (the last decided slot on node {}) that no survivor has on \
         disk; all of the group's data if a fenced node still serves the group elsewhere",
        plan.base
    );
    json!({
        "group": plan.group.to_string(),
        "dry_run": dry_run,
        "survivors": names(&plan.survivors),
        "condemned": names(&plan.condemned),
        "base": plan.base.to_string(),
        "decided": decided.0,
        "may_be_lost": text,
        "owned_since": plan.news.iter().map(owned).collect::<Vec<_>>(),
    })
}

/// Returns a claim as an element of the response's `owned_since` list.
fn owned(claim: &Claim) -> Value {
    json!({ "group": claim.group.to_string(), "range": shown_range(&claim.range) })
}

impl Plan {
    /// Builds the request for the base. If `asks_for` is set, the base only checks whether the recovery can proceed.
    fn order(&self, asks_for: Option<Vec<NodeId>>) -> RecoveryOrder {
        RecoveryOrder {
            survivors: self.survivors.clone(),
            claims: self.claims.clone(),
            configuration_version: self.configuration_version,
            voters: self.voters.clone(),
            ahead: self.ahead,
            asks_for,
        }
    }
}

async fn carry_out(client: &Client, plan: Plan, limit: Duration) -> Result<String, AdminError> {
    if plan.is_told_more {
        // Check with the base first, so that no node is fenced for a recovery that the base would reject.
        let until = Instant::now() + limit / 2;
        let ask = || {
            let order = plan.order(Some(plan.condemned.clone()));
            client.recover_beside(plan.base, plan.group, order, Some(CONDEMN_LIMIT.min(limit)))
        };
        while let Err(refused) = ask().await {
            // `Sealed` means that the base is still fetching missing entries.
            let waits = matches!(&refused, AdminError::Refused { reason: Reason::Sealed { .. } });
            if !waits || Instant::now() >= until {
                return Err(refused);
            }
            tokio::time::sleep(FETCH_PAUSE).await;
        }
    }
    let mut telling: FuturesUnordered<_> = plan
        .listeners
        .iter()
        .map(|node| {
            let condemned = plan.condemned.clone();
            async move { (*node, client.condemn(*node, condemned, Some(CONDEMN_LIMIT.min(limit))).await) }
        })
        .collect();
    let mut untold = Vec::new();
    while let Some((node, told)) = telling.next().await {
        if let Err(error) = told {
            tracing::warn!(%node, %error, "fencing request failed");
            untold.push(node);
        }
    }
    drop(telling);
    if let Some(deaf) = untold.iter().find(|node| plan.survivors.contains(node)) {
        let text = format!("node {deaf} did not confirm fencing the lost voters, so the recovery has not started");
        return Err(AdminError::Refused { reason: Reason::Unavailable(text) });
    }
    let (base, group, limit) = (plan.base, plan.group, Some(limit));
    let said = if plan.is_told_more {
        client.recover_beside(base, group, plan.order(None), limit).await?
    } else {
        client.recover(base, group, plan.survivors, limit).await?
    };
    let mut said: Value = serde_json::from_str(&said).unwrap_or_default();
    said["untold"] = untold.iter().map(ToString::to_string).collect();
    Ok(said.to_string())
}
