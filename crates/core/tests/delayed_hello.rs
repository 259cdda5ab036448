//! A handshake arrives after its sender has restarted.

use crate::harness::{Cluster, id};
use scatter_core::effects::Effects;
use scatter_core::lineage::Standing;
use scatter_core::message::HelloError;

#[test]
fn the_hello_of_a_crash_looping_node_shows_no_rollback() {
    for (restarts, has_leader) in [(1, false), (5, true), (5, false), (63, false)] {
        let mut cluster = Cluster::bootstrap("ABC");
        cluster.run(3000);
        let delayed = cluster.process('A').node.hello(Some(id('B')));
        for _ in 0..restarts {
            cluster.crash('A');
            cluster.start('A');
            cluster.run(100);
        }
        cluster.run(3000);
        if !has_leader {
            cluster.crash('A');
            cluster.crash('C');
            cluster.run(3000);
        }
        let now = cluster.clock('B');
        let receiver = &mut cluster.process('B').node;
        let verdict = receiver.check_hello(now, &delayed, &mut Effects::default());
        assert_eq!(
            (verdict, receiver.standing()),
            (Err(HelloError::Inactive), Standing::Active),
            "{restarts} restarts"
        );
    }
}
