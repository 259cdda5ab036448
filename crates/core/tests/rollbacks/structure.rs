//! The vote ledger keeps a lost split, transfer or change of members apart from the history that replaces it.
//!
//! Unless a test says otherwise, A is the witness, B is rolled back, and C has missed the lost history.

use super::clients::Clients;
use super::{SKEW_MICROS, cut, drop_messages, lose, lose_in, restore, roll_back, save, standings, started, write};
use crate::harness::network::{Fate, Rule};
use crate::harness::{Cluster, address, config, id, render};
use bytes::Bytes;
use scatter_core::entry::Entry;
use scatter_core::lineage::{Hold, Standing};
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::ring::Position;
use scatter_core::types::{FeatureLevel, GroupId};

type History = fn(&mut Cluster);

/// Lost histories, each with the nodes that remain of it. A alone has no quorum in any of them.
const HISTORIES: [(&str, History, &str); 6] = [
    ("split", split, "A"),
    ("grandchild", split_twice, "A"),
    ("merge", merge_away, "A"),
    ("removal", replace_c, "AD"),
    ("merge without C", merge_away_without_c, "AD"),
    ("repartition without C", repartition_without_c, "AD"),
];

/// The boundary of a repartition, which moves half of the first group's range to its child.
const BOUNDARY: Option<u8> = Some(0x20);

fn child(cluster: &Cluster) -> GroupId {
    cluster.names.group("g2").expect("the child")
}

fn reshape(cluster: &mut Cluster, group: GroupId, operation: AdminOperation) {
    cluster.reshape(cluster.leader_of(group).expect("a leader"), group, "reshape", operation);
}

fn split(cluster: &mut Cluster) {
    reshape(cluster, cluster.group(), AdminOperation::Split { at: Position(Bytes::from_static(&[0x40])) });
    cluster.run(1_000);
}

fn split_twice(cluster: &mut Cluster) {
    split(cluster);
    reshape(cluster, child(cluster), AdminOperation::Split { at: Position(Bytes::from_static(&[0x60])) });
    cluster.run(1_000);
}

/// Begins to move keys from the first group to its child: all of them, or those below a boundary.
fn begin_transfer(cluster: &mut Cluster, boundary: Option<u8>) {
    let boundary = boundary.map(|at| Position(Bytes::from(vec![at])));
    reshape(cluster, child(cluster), AdminOperation::Transfer { from: Side::Successor, boundary });
}

fn merge_away(cluster: &mut Cluster) {
    split(cluster);
    begin_transfer(cluster, None);
    settle(cluster);
    let (source, leader) = (cluster.group(), cluster.leader_of(child(cluster)).expect("a leader"));
    assert!(cluster.process(leader).applier.state(source).is_none(), "the merge has committed");
}

fn join(cluster: &mut Cluster, node: char) {
    cluster.add(node, address(node), "", "ABC", config(node));
    cluster.host(node).wall_skew_micros = SKEW_MICROS;
    cluster.start(node);
    cluster.run(1_000);
}

fn change(cluster: &mut Cluster, group: GroupId, add: &str, remove: &str) {
    cluster.change_in(cluster.leader_of(group).expect("a leader"), group, add, remove);
    cluster.run(2_000);
}

fn replace_c(cluster: &mut Cluster) {
    join(cluster, 'D');
    change(cluster, cluster.group(), "D", "C");
}

fn merge_away_without_c(cluster: &mut Cluster) {
    replace_c(cluster);
    merge_away(cluster);
}

fn repartition_without_c(cluster: &mut Cluster) {
    replace_c(cluster);
    split(cluster);
    begin_transfer(cluster, BOUNDARY);
    settle(cluster);
}

/// Flushes the running nodes, so that they delete the replicas that only a crash would need.
fn settle(cluster: &mut Cluster) {
    for _ in 0..3 {
        cluster.run(1_000);
        let running = cluster.hosts.iter().filter(|(_, host)| host.process.is_some());
        Vec::from_iter(running.map(|(node, _)| *node)).into_iter().for_each(|node| cluster.flush(node));
    }
    cluster.run(1_000);
}

fn start(cluster: &mut Cluster, nodes: &str) {
    nodes.chars().for_each(|node| cluster.start(node));
}

fn run_until(cluster: &mut Cluster, is_done: impl Fn(&mut Cluster) -> bool) {
    let deadline = cluster.now_ms + 10_000;
    while !is_done(cluster) {
        assert!(cluster.now_ms < deadline, "the cluster makes no progress");
        cluster.run(1);
    }
}

/// Drops the messages of one group between two nodes.
fn cut_group(cluster: &mut Cluster, group: GroupId, one: char, other: char) {
    let rule = |(from, to)| Rule { from, to, group: Some(group), kind: None, fate: Fate::Lost };
    cluster.network.rules.extend([(one, other), (other, one)].map(rule));
}

fn hold_messages(cluster: &mut Cluster, from: char, to: char, kind: Option<&str>) {
    cluster.network.rules.push(Rule { from, to, group: None, kind: kind.map(str::to_owned), fate: Fate::Held });
}

/// Checks that `held` are held for this reason, and that `active` are not held.
#[track_caller]
fn assert_held(cluster: &mut Cluster, held: &str, hold: Hold, active: &str) {
    assert_eq!(standings(cluster, held), vec![Standing::Held { hold }; held.len()], "{held}");
    assert_eq!(standings(cluster, active), vec![Standing::Active; active.len()], "{active}");
}

/// Returns a cluster whose leader A has decided a mark. Each node has made a promise.
fn started_with_a_mark() -> Cluster {
    let mut cluster = started();
    for (from, to) in [('A', 'B'), ('B', 'A')] {
        cluster.transfer_leader(from, to);
        cluster.run(1_000);
    }
    cluster
}

/// Lets all nodes meet. Checks that `members` then serve every acknowledged write, and that `witnesses` are held.
#[track_caller]
fn assert_witnesses_stop(cluster: &mut Cluster, clients: &mut Clients, witnesses: &str, members: &str) {
    cluster.network.rules.clear();
    clients.assert_served_by(cluster, members);
    assert_held(cluster, witnesses, Hold::LateWitness { node: id('B') }, members);
}

fn overruled() -> Hold {
    Hold::Overruled { node: id('B') }
}

#[test]
fn new_history_continues_beside_a_witness_without_a_quorum() {
    for (name, history, witnesses) in HISTORIES {
        for meets in ["C without a leader", "C in other groups", "B"] {
            println!("{name}: A meets {meets}");
            let (mut cluster, mut clients) = (lose(history), Clients::default());
            clients.assert_served_by(&mut cluster, "BC");
            let group = cluster.group();
            cut(&mut cluster, 'A', if meets == "B" { 'C' } else { 'B' });
            match meets {
                "C without a leader" => cut(&mut cluster, 'B', 'C'),
                "C in other groups" => cut_group(&mut cluster, group, 'A', 'C'),
                _ => {}
            }
            cluster.start('A');
            clients.run(&mut cluster, 8_000);
            settle(&mut cluster);
            if witnesses == "A" {
                assert_witnesses_stop(&mut cluster, &mut clients, "A", "BC");
                continue;
            }
            // A is not held, because it would have a majority with the absent D.
            cluster.network.rules.clear();
            clients.assert_served_by(&mut cluster, "BC");
            assert_eq!(standings(&mut cluster, "ABC"), [Standing::Active; 3]);
        }
    }
}

/// Loses a merge, and sets the clocks of the new history back by an hour.
fn assert_held_with_wrong_clocks(mut cluster: Cluster) {
    roll_back(&mut cluster, merge_away);
    cluster.crash('A');
    "BC".chars().for_each(|node| cluster.host(node).wall_skew_micros -= 3_600_000_000);
    start(&mut cluster, "BC");
    let mut clients = Clients::default();
    clients.assert_served_by(&mut cluster, "BC");
    cluster.start('A');
    clients.run(&mut cluster, 5_000);
    assert_witnesses_stop(&mut cluster, &mut clients, "A", "BC");
}

#[test]
fn witness_is_held_although_the_clocks_of_the_new_history_are_behind() {
    assert_held_with_wrong_clocks(started_with_a_mark());
}

#[test]
fn witness_that_has_led_without_interruption_is_held() {
    let (mut cluster, mut clients) = (started(), Clients::default());
    roll_back(&mut cluster, split);
    cut(&mut cluster, 'A', '*');
    cluster.pause('A', true);
    start(&mut cluster, "BC");
    clients.assert_served_by(&mut cluster, "BC");
    assert_eq!(cluster.leader_of(child(&cluster)), Some('A'));
    cluster.network.rules.clear();
    let parent = cluster.group();
    cut(&mut cluster, 'A', 'B');
    cut_group(&mut cluster, parent, 'A', 'C');
    cluster.pause('A', false);
    clients.run(&mut cluster, 3_000);
    assert_witnesses_stop(&mut cluster, &mut clients, "A", "BC");
}

#[test]
fn lost_child_does_not_serve_beside_a_parent_with_a_fenced_voter() {
    let (mut cluster, mut clients) = (lose(split), Clients::default());
    join(&mut cluster, 'D');
    clients.assert_served_by(&mut cluster, "BC");
    let parent = cluster.group();
    change(&mut cluster, parent, "D", "A");
    cluster.crash('D');
    for node in "BC".chars() {
        cluster.fence(node, "fence", vec![id('D')]);
    }
    cut(&mut cluster, 'A', 'B');
    cut_group(&mut cluster, parent, 'A', 'C');
    cluster.start('A');
    clients.run(&mut cluster, 5_000);
    assert_witnesses_stop(&mut cluster, &mut clients, "A", "BC");
}

#[test]
fn lost_configuration_does_not_keep_a_removed_replica() {
    let mut cluster = lose(|cluster| {
        replace_c(cluster);
        join(cluster, 'E');
        change(cluster, cluster.group(), "E", "D");
    });
    let mut clients = Clients::default();
    clients.assert_served_by(&mut cluster, "BC");
    "FG".chars().for_each(|node| join(&mut cluster, node));
    let group = cluster.group();
    change(&mut cluster, group, "FG", "A");
    cut(&mut cluster, 'C', '*');
    change(&mut cluster, group, "", "C");
    // C hears the witness before any member that knows of the true removal.
    cluster.network.rules.clear();
    "BFG".chars().for_each(|node| "AC".chars().for_each(|other| cut(&mut cluster, node, other)));
    cluster.start('A');
    clients.run(&mut cluster, 8_000);
    cluster.network.rules.clear();
    clients.run(&mut cluster, 8_000);
    settle(&mut cluster);
    assert!(cluster.statuses('C').is_empty());
    clients.assert_served_by(&mut cluster, "BFG");
}

#[test]
fn lost_history_continues_if_its_witnesses_meet_the_third_node_first() {
    for (name, history, witnesses) in HISTORIES {
        println!("{name}");
        let (mut cluster, mut clients) = (started(), Clients::default());
        roll_back(&mut cluster, history);
        cluster.start('C');
        let members = if witnesses == "A" { "AC" } else { witnesses };
        clients.run(&mut cluster, 8_000);
        clients.assert_served_by(&mut cluster, members);
        // Only C can tell B of its lost votes, even after a restart.
        witnesses.chars().for_each(|node| cut(&mut cluster, node, 'B'));
        settle(&mut cluster);
        cluster.crash('C');
        start(&mut cluster, "BC");
        clients.run(&mut cluster, 5_000);
        assert_held(&mut cluster, "B", Hold::LostVote { witness: id('C') }, &format!("{witnesses}C"));
        cluster.network.rules.clear();
        clients.run(&mut cluster, 5_000);
        clients.assert_served_by(&mut cluster, members);
        assert!(cluster.host('B').process.is_none(), "B gives up its ID");
    }
}

#[test]
fn invitation_into_a_lost_child_makes_the_third_node_a_witness() {
    for restarts in [false, true] {
        let (mut cluster, mut clients) = (started(), Clients::default());
        roll_back(&mut cluster, split);
        let parent = cluster.group();
        cluster.crash('A');
        cut_group(&mut cluster, parent, 'A', 'C');
        drop_messages(&mut cluster, 'A', 'C', Some("SnapshotChunk"));
        start(&mut cluster, "AC");
        run_until(&mut cluster, |cluster| cluster.statuses('C').len() == 2);
        cluster.run(10);
        cluster.crash('A');
        if restarts {
            cluster.crash('C');
            cluster.start('C');
        }
        cluster.start('B');
        clients.run(&mut cluster, 5_000);
        assert!(clients.acknowledged.is_empty(), "the parent continues without its split");
        assert_held(&mut cluster, "B", Hold::LostVote { witness: id('C') }, "C");
        cluster.network.rules.clear();
        cluster.start('A');
        clients.run(&mut cluster, 5_000);
        clients.assert_served_by(&mut cluster, "AC");
    }
}

#[test]
fn third_node_remains_a_witness_after_the_lost_child_has_left_it() {
    let (mut cluster, mut clients) = (started(), Clients::default());
    roll_back(&mut cluster, |cluster| {
        split(cluster);
        replace_c(cluster);
    });
    let (parent, child) = (cluster.group(), child(&cluster));
    "AD".chars().for_each(|node| cut_group(&mut cluster, parent, node, 'C'));
    cluster.start('C');
    clients.run(&mut cluster, 5_000);
    assert!(cluster.process('C').applier.state(child).is_some());
    change(&mut cluster, child, "D", "C");
    settle(&mut cluster);
    settle(&mut cluster);
    assert!(cluster.process('C').applier.state(child).is_none());
    "AD".chars().for_each(|node| cut(&mut cluster, node, 'B'));
    cluster.start('B');
    clients.run(&mut cluster, 5_000);
    assert_held(&mut cluster, "B", Hold::LostVote { witness: id('C') }, "ACD");
    cluster.network.rules.clear();
    clients.run(&mut cluster, 5_000);
    clients.assert_served_by(&mut cluster, "AD");
}

/// Loses a split. B then promises its own ballot, of which C hears nothing. The witness is down.
fn promise_unknown_to_c() -> Cluster {
    let mut cluster = lose(split);
    drop_messages(&mut cluster, 'C', 'B', Some("PreVote"));
    drop_messages(&mut cluster, 'B', 'C', Some("Prepare"));
    cluster.trace.clear();
    run_until(&mut cluster, |cluster| cluster.trace.iter().any(|it| it.contains("B -> C") && it.contains("Prepare")));
    cluster.network.rules.clear();
    cut(&mut cluster, 'B', '*');
    cluster
}

#[test]
fn serving_witnesses_overrule_a_promise_that_nobody_has_heard() {
    let (mut cluster, mut clients) = (promise_unknown_to_c(), Clients::default());
    cluster.start('A');
    clients.run(&mut cluster, 3_000);
    clients.assert_served_by(&mut cluster, "AC");
    cluster.network.rules.clear();
    clients.assert_served_by(&mut cluster, "AC");
    assert_held(&mut cluster, "B", overruled(), "AC");
}

#[test]
fn witnesses_without_a_leader_outlast_a_promise_that_nobody_has_heard() {
    let (mut cluster, mut clients) = (promise_unknown_to_c(), Clients::default());
    cluster.start('A');
    run_until(&mut cluster, |cluster| cluster.statuses('C').len() == 2);
    cluster.crash('A');
    cluster.network.rules.clear();
    clients.run(&mut cluster, 5_000);
    assert!(clients.acknowledged.is_empty(), "the parent continues without its split");
    cluster.start('A');
    clients.run(&mut cluster, 5_000);
    clients.assert_served_by(&mut cluster, "AC");
    assert_held(&mut cluster, "B", overruled(), "AC");
}

#[test]
fn one_history_continues_whenever_the_witness_interrupts_the_election() {
    let begin = || {
        let mut cluster = lose(split);
        cut(&mut cluster, 'A', '*');
        cluster.start('A');
        cluster
    };
    let mut first = begin();
    run_until(&mut first, |cluster| cluster.leader().is_some());
    let mut stalls = Vec::new();
    for meets_at in first.now_ms - 7..first.now_ms + 4 {
        let (mut cluster, mut clients) = (begin(), Clients::default());
        cluster.network.rules.clear();
        cut(&mut cluster, 'A', 'B');
        hold_messages(&mut cluster, 'A', 'C', None);
        cluster.run(meets_at - cluster.now_ms);
        assert!(!cluster.network.release(cluster.now_ms, 'A', 'C').is_empty());
        if clients.run(&mut cluster, 5_000) == 0 {
            stalls.push((meets_at.cast_signed() - first.now_ms.cast_signed(), standings(&mut cluster, "ABC")));
            continue;
        }
        let members = if cluster.leader_of(child(&cluster)).is_some() { "AC" } else { "BC" };
        clients.assert_served_by(&mut cluster, members);
    }
    assert_eq!(stalls, [], "no history continues at these times, in milliseconds after the election");
}

#[test]
fn lost_child_does_not_serve_while_five_voters_decide_a_mark() {
    let (mut cluster, mut clients) = (Cluster::bootstrap("ABCDE"), Clients::default());
    cluster.hosts.values_mut().for_each(|host| host.wall_skew_micros = SKEW_MICROS);
    cluster.run(1_000);
    cluster.crash('D');
    let mut cluster = lose_in(cluster, split);
    cluster.start('D');
    // C's acknowledgement of the mark is on its way when the witnesses invite C.
    hold_messages(&mut cluster, 'C', 'B', Some("Accepted"));
    "AE".chars().for_each(|witness| "BD".chars().for_each(|node| cut(&mut cluster, witness, node)));
    run_until(&mut cluster, |cluster| cluster.leader() == Some('B'));
    start(&mut cluster, "AE");
    clients.run(&mut cluster, 3_000);
    cluster.network.release(cluster.now_ms, 'C', 'B');
    clients.run(&mut cluster, 3_000);
    assert_witnesses_stop(&mut cluster, &mut clients, "AE", "BCD");
}

/// Returns a cluster in which B and C have logged the rise to the level with marks, and do not know it as decided.
fn started_before_marks() -> Cluster {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.hosts.values_mut().for_each(|host| host.wall_skew_micros = SKEW_MICROS);
    let is_rise = |entry: &Entry| entry.possible_level() >= Some(FeatureLevel::HISTORY);
    let has_logged = |cluster: &Cluster, node| {
        cluster.hosts[&node].disk.recovered().replicas.iter().flat_map(|it| &it.entries).any(|(.., it)| is_rise(it))
    };
    run_until(&mut cluster, |cluster| "BC".chars().all(|node| has_logged(cluster, node)));
    cluster
}

/// Here C is the witness, and A has missed the lost history.
#[test]
fn stale_tail_that_replaces_a_split_does_not_serve_beside_the_child() {
    for mut cluster in [started_with_a_mark(), started_before_marks()] {
        let mut clients = Clients::default();
        cut(&mut cluster, 'A', '*');
        for _ in 0..8 {
            cluster.put('A', "0", "stale");
            cluster.run(2);
        }
        let saved = save(&mut cluster);
        cluster.run(2_000);
        split(&mut cluster);
        cluster.crash('C');
        restore(&mut cluster, saved);
        cluster.network.rules.clear();
        cluster.start('B');
        clients.assert_served_by(&mut cluster, "AB");
        let parent = cluster.group();
        cut(&mut cluster, 'A', 'C');
        cut_group(&mut cluster, parent, 'B', 'C');
        cluster.start('C');
        clients.run(&mut cluster, 5_000);
        assert_witnesses_stop(&mut cluster, &mut clients, "C", "AB");
    }
}

#[test]
fn delayed_messages_of_a_lost_history_have_no_effect() {
    for (name, history, _) in HISTORIES {
        println!("{name}");
        let (mut cluster, mut clients) = (started(), Clients::default());
        hold_messages(&mut cluster, 'A', 'C', None);
        let mut cluster = lose_in(cluster, history);
        clients.assert_served_by(&mut cluster, "BC");
        assert!(!cluster.network.release(cluster.now_ms, 'A', 'C').is_empty());
        clients.assert_served_by(&mut cluster, "BC");
        assert_eq!(standings(&mut cluster, "BC"), [Standing::Active; 2]);
        assert_eq!(cluster.statuses('C').len(), 1, "C has joined a lost group");
    }
}

/// Loses the outcome of a transfer, but not its seal. The witness's reports of the outcome are delayed.
fn lose_outcome(boundary: Option<u8>, commits: bool) -> Cluster {
    let mut cluster = started();
    join(&mut cluster, 'D');
    split(&mut cluster);
    let (source, target) = (cluster.group(), child(&cluster));
    begin_transfer(&mut cluster, boundary);
    run_until(&mut cluster, |cluster| is_pending(cluster, 'A', target));
    // B takes over the source. A restart ends the coalesced heartbeats, which would let A keep it.
    drop_messages(&mut cluster, '*', 'A', Some("Voted"));
    cut_group(&mut cluster, source, 'A', '*');
    cluster.run(200);
    "BC".chars().for_each(|node| cluster.crash(node));
    start(&mut cluster, "BC");
    cluster.run(2_000);
    "BC".chars().for_each(|node| cluster.flush(node));
    assert!([source, target].into_iter().all(|group| is_pending(&mut cluster, 'C', group)));
    cluster.network.rules.clear();
    drop_messages(&mut cluster, 'A', '*', Some("OutcomeReply"));
    "BC".chars().for_each(|node| hold_messages(&mut cluster, 'A', node, Some("Resolve")));
    if !commits {
        drop_messages(&mut cluster, '*', 'A', Some("Voted"));
    }
    lose_in(cluster, |cluster| {
        if commits {
            cluster.run(1_000);
            // A commit is reported only after all voters have applied it.
            change(cluster, target, "D", "C");
        }
        settle(cluster);
        settle(cluster);
        let state = cluster.process('A').applier.state(target).expect("the target");
        assert_eq!((&state.pending, state.transfers_in.len()), (&None, usize::from(commits)));
    })
}

fn is_pending(cluster: &mut Cluster, node: char, group: GroupId) -> bool {
    cluster.process(node).applier.state(group).is_some_and(|state| state.pending.is_some())
}

fn release_outcome(cluster: &mut Cluster) {
    let released = ['B', 'C'].map(|node| cluster.network.release(cluster.now_ms, 'A', node)).concat();
    assert!(released.iter().any(|message| render::kind(message) == "Resolve"));
}

#[test]
fn sealed_source_survives_the_witness_of_a_lost_commit() {
    for boundary in [None, BOUNDARY] {
        let (mut cluster, mut clients) = (lose_outcome(boundary, true), Clients::default());
        let (source, target) = (cluster.group(), child(&cluster));
        // The target aborts, because the source has no leader.
        cluster.network.rules.clear();
        cut_group(&mut cluster, source, 'B', 'C');
        clients.run(&mut cluster, 8_000);
        assert_eq!([source, target].map(|group| is_pending(&mut cluster, 'C', group)), [true, false]);
        cut(&mut cluster, 'A', 'B');
        cut_group(&mut cluster, target, 'A', 'C');
        cluster.start('A');
        clients.run(&mut cluster, 8_000);
        settle(&mut cluster);
        cluster.network.rules.clear();
        clients.run(&mut cluster, 3_000);
        clients.assert_served_by(&mut cluster, "BC");
        // A is not held, because its target would have a majority with the absent D.
        assert_eq!(standings(&mut cluster, "ABC"), [Standing::Active; 3]);
    }
}

#[test]
fn source_keeps_its_range_after_the_delayed_report_of_a_lost_commit() {
    let (mut cluster, mut clients) = (lose_outcome(BOUNDARY, true), Clients::default());
    // The target has no leader, and cannot contradict the report.
    let target = child(&cluster);
    cut_group(&mut cluster, target, 'B', 'C');
    clients.run(&mut cluster, 3_000);
    assert!(cluster.leader().is_some());
    release_outcome(&mut cluster);
    clients.run(&mut cluster, 1_000);
    cluster.network.rules.clear();
    clients.run(&mut cluster, 8_000);
    clients.assert_served_by(&mut cluster, "BC");
}

#[test]
fn source_stays_sealed_after_the_delayed_report_of_a_lost_abort() {
    for boundary in [None, BOUNDARY] {
        let (mut cluster, mut clients) = (lose_outcome(boundary, false), Clients::default());
        clients.run(&mut cluster, 4_000);
        let target = child(&cluster);
        assert_eq!(cluster.process('C').applier.state(target).expect("the target").transfers_in.len(), 1);
        release_outcome(&mut cluster);
        clients.assert_served_by(&mut cluster, "BC");
        assert_eq!(standings(&mut cluster, "BC"), [Standing::Active; 2]);
    }
}

#[test]
fn lost_history_with_a_quorum_overrules_the_new_one_which_keeps_its_writes() {
    for (removed, has_leader) in [("BC", true), ("BC", false), ("", true), ("", false)] {
        println!("without {removed:?}; leader: {has_leader}");
        let mut cluster = lose(|cluster| {
            "DE".chars().for_each(|node| join(cluster, node));
            change(cluster, cluster.group(), "DE", removed);
        });
        let (mut restored, mut witnesses) = (Clients::default(), Clients::default());
        restored.assert_served_by(&mut cluster, "BC");
        // Both histories have a quorum while they are apart.
        "ADE".chars().for_each(|witness| "BC".chars().for_each(|node| cut(&mut cluster, witness, node)));
        start(&mut cluster, "ADE");
        cluster.run(3_000);
        merge_away(&mut cluster);
        cluster.network.rules.clear();
        if !has_leader {
            cut(&mut cluster, 'B', 'C');
        }
        cluster.run(10_000);
        settle(&mut cluster);
        assert_held(&mut cluster, "BC", overruled(), "ADE");
        restored.assert_stored_on(&mut cluster, "BC");
        witnesses.assert_served_by(&mut cluster, "ADE");
    }
}

#[test]
fn new_history_reshapes_while_the_witness_of_lost_writes_is_away() {
    for (history, merges) in [(split as History, false), (merge_away, true)] {
        let mut cluster = lose(|cluster| (0..9).for_each(|_| write(cluster, "k", "lost")));
        let mut clients = Clients::default();
        clients.assert_served_by(&mut cluster, "BC");
        history(&mut cluster);
        // The witness hears of the child before its replica of the parent meets a mark.
        let parent = cluster.group();
        cut_group(&mut cluster, parent, 'A', '*');
        cluster.start('A');
        clients.run(&mut cluster, 5_000);
        cluster.network.rules.clear();
        clients.run(&mut cluster, 5_000);
        clients.assert_served_by(&mut cluster, "BC");
        if merges {
            // No replica of the source remains to compare marks, so the witness follows the merge.
            assert_eq!(standings(&mut cluster, "ABC"), [Standing::Active; 3]);
            clients.assert_stored_on(&mut cluster, "A");
        } else {
            assert_held(&mut cluster, "A", Hold::Diverged { group: parent }, "BC");
        }
    }
}
