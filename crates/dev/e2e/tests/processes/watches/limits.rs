//! Watchers that do not read, and watches in large numbers.

use scatter_e2e::cluster::{Cluster, put_with_retries};
use scatter_e2e::watches::Watch;
use scatter_e2e::{http, wait};

const MIB: usize = 1 << 20;

#[test]
fn stalled_watcher_gets_a_reset_and_delays_nobody() {
    let mut cluster = Cluster::start_with(1, &[("watch.history_bytes", "8388608")]);
    let (node, gateway) = (cluster.nodes[0].http, cluster.start_gateway());
    let [mut stalled, mut reading] = [(); 2].map(|()| Watch::live(gateway, "key=k"));
    // The values exceed the socket buffers, the gateway's feed and the node's history together.
    for round in 0..40 {
        let value = format!("{round:8}").repeat(MIB / 8);
        put_with_retries(node, "k", value.as_bytes());
        reading.read_change("k", &value);
    }
    assert_eq!(reading.resets, 0);
    assert!(http::metric(node, "scatter_watch_history_bytes").expect("a metric") <= 8 * MIB as u64);
    stalled.read_until("reset");
    stalled.read_until("live");
    assert!(stalled.rows == reading.rows);
}

#[test]
fn large_value_reaches_more_ranges_than_fit_in_the_flow_control_window() {
    let mut cluster = Cluster::start(1);
    let (node, gateway) = (cluster.nodes[0].http, cluster.start_gateway());
    let watches = Vec::from_iter((0..12).map(|number| Watch::live(gateway, &format!("start=k/{number}&end=k/z"))));
    wait::until_true("each range has a poll", || http::metric(node, "scatter_watch_polls") >= Some(12));
    let value = "v".repeat(MIB);
    put_with_retries(node, "k/large", value.as_bytes());
    for mut watch in watches {
        watch.read_change("k/large", &value);
        assert_eq!(watch.resets, 0);
    }
    assert_eq!(http::metric(node, "scatter_native_values_withheld_total"), Some(0));
}

#[test]
fn watches_beyond_a_limit_are_rejected_with_the_limit() {
    let cluster = Cluster::start_with(1, &[("api.maximum_watchers", "3"), ("api.maximum_watched_ranges", "2")]);
    let node = cluster.nodes[0].http;
    let mut open = vec![Watch::live(node, "key=a")];
    for (key, limit) in [("c", "maximum_watched_ranges"), ("a", "maximum_watchers")] {
        open.push(Watch::live(node, "key=b"));
        let reply = http::get(node, &format!("/v1/watch?key={key}")).expect("a reply");
        assert!(reply.status == 503 && reply.text().contains(limit), "{}", reply.text());
    }
    open.truncate(1);
    assert_eq!(Watch::live(node, "key=c").resets, 0);
}
