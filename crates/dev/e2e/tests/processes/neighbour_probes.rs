//! Tests the periodic probes that a leader sends to other groups. Probes maintain far links (routing shortcuts) on a
//! ring with more groups than the gossip table holds. They also report a neighbour's load, on which merges are based.

use scatter_e2e::cluster::{Cluster, NO_POLICIES, get_with_retries, put_with_retries, text};
use scatter_e2e::http;
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;

const GROUPS: u32 = 24;

/// Number of far links (routing shortcuts, like Chord's fingers) per group on a ring of this size. They point 1, 2, 4,
/// 8 and 16 groups ahead.
const LEVELS: u32 = 5;

#[test]
fn far_links_route_beyond_gossip_table() {
    let far = [("gossip.max_groups", "4"), ("consensus.look_around_ms", "100")];
    let mut cluster = Cluster::start_with(3, &[&NO_POLICIES[..], &far].concat());
    let gateway = cluster.start_gateway();
    let operator = Operator { admin: cluster.start_admin() };
    let mut last = operator.settled()[0].id.clone();
    for index in 1..GROUPS {
        let body = format!(r#"{{"at":"{:02x}"}}"#, index * 256 / GROUPS);
        last = text(&operator.run_operation(&last, "split", &body)["child"]);
        if index % 3 == 0 {
            operator.run_operation(&last, "transfer-leader", "");
        }
    }
    assert_eq!(operator.settled_with(GROUPS as usize).len(), GROUPS as usize);

    let sum = |name: &str| -> u64 {
        cluster.addresses().into_iter().map(|node| http::metric(node, name).expect("a numeric value")).sum()
    };
    wait::until_true("all far links are established", || sum("scatter_far_links") == u64::from(GROUPS * LEVELS));
    assert!(sum("scatter_looks_total") > sum("scatter_looks_unanswered_total"));

    for number in 0..100 {
        let (key, value) = (format!("key-{number}"), format!("value-{number}"));
        put_with_retries(gateway, &key, value.as_bytes());
        assert_eq!(get_with_retries(gateway, &key).as_deref(), Some(value.as_bytes()));
    }
}

#[test]
fn cold_neighbours_with_different_leaders_merge() {
    let disabled = NO_POLICIES.iter().filter(|(key, _)| *key != "policy.merge");
    let merging = [
        ("policy.merge", "true"),
        ("policy.damping_ms", "1000"),
        ("policy.merge_damping_ms", "8000"),
        ("policy.cool_down_ms", "1000"),
        ("consensus.look_around_ms", "1000"),
    ];
    let settings: Vec<_> = disabled.chain(&merging).copied().collect();
    let mut cluster = Cluster::start_with(3, &settings);
    let operator = Operator { admin: cluster.start_admin() };
    let parent = operator.settled()[0].id.clone();
    let child = text(&operator.run_operation(&parent, "split", r#"{"at":"80"}"#)["child"]);
    operator.run_operation(&child, "transfer-leader", "");
    let groups = operator.groups();
    let leader = |id: &str| groups.iter().find(|group| group.id == id).map(|group| group.leader.clone());
    assert_ne!(leader(&parent), leader(&child));
    wait::until_true("the groups have merged", || operator.groups().len() == 1);
}
