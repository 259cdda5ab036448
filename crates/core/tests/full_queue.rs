//! Tests of a leader whose proposal queue is full.

use crate::harness::Cluster;
use scatter_core::codec::Encode;
use scatter_core::effects::{Refused, Reply};
use scatter_core::ring::Key;
use scatter_core::txn::{TxnCommand, TxnId};
use scatter_core::types::{ClientId, Version};
use scatter_core::{Config, Input};

#[test]
fn commands_that_finish_transactions_have_bounded_headroom() {
    let mut cluster = Cluster::empty();
    cluster.quiet = true;
    let config = Config { queue_commands: 3, pipeline_entries: 1, ..crate::harness::config('A') };
    cluster.add('A', crate::harness::address('A'), "A", "A", config);
    cluster.start('A');
    cluster.run(1500);
    cluster.hold_fsync('A', true);
    cluster.put('A', "k", "fills the pipeline");
    cluster.run(5);
    let puts = [(); 4].map(|()| cluster.put('A', "k", "v"));
    let id = TxnId { client_id: ClientId(1), lane: 0, sequence: 1, revision: Version(1) };
    let key = || Key::new("k").unwrap();
    let resolve = TxnCommand::Resolve { id, decision: None, keys: vec![key()] };
    let (abort, forget) = (TxnCommand::Abort { id, anchor: key() }, TxnCommand::Forget { records: vec![(key(), id)] });
    let finishing = [&resolve, &abort, &forget, &resolve].map(|command| {
        let (request, group) = (cluster.request("finish"), cluster.group());
        cluster.input('A', Input::Propose { request, group, command: command.to_bytes() });
        request
    });
    cluster.run(5);
    let is_rejected = |request| matches!(cluster.replies.get(&request), Some(Reply::Refused(Refused::Overloaded)));
    assert_eq!([puts.map(is_rejected), finishing.map(is_rejected)], [[false, false, false, true]; 2]);
}
