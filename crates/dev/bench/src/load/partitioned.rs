//! Generates load on independent ensembles, each of which stores a fixed range of keys.
//!
//! Every worker uses all ensembles, as an application would, so the busiest ensemble limits the total rate.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::ops::Range;

use super::zookeeper::{self, Request};
use super::{LoadError, Shared};
use crate::measure::{Failure, Tally};
use crate::workload::{Op, OpSource, key_text};
use crate::{client_load, etcd};

/// The protocol of an ensemble.
#[derive(Clone, Copy, Debug)]
pub enum Protocol {
    /// etcd's gRPC interface.
    Etcd,
    /// ZooKeeper's client protocol.
    ZooKeeper,
}

/// Ensembles and the division of the keys among them.
#[derive(Clone, Debug)]
pub struct Ensembles {
    protocol: Protocol,
    /// The client addresses of each ensemble's servers.
    pub(super) endpoints: Vec<Vec<SocketAddr>>,
    /// The first key number of each ensemble but the first.
    boundaries: Vec<u64>,
}

impl Ensembles {
    /// Divides the keys so that all ensembles get equal shares of the requests in `trace`.
    pub fn new(protocol: Protocol, endpoints: Vec<Vec<SocketAddr>>, trace: &[(Op, u64)]) -> Self {
        let mut keys: Vec<u64> = trace.iter().map(|(_, key)| *key).collect();
        keys.sort_unstable();
        let count = endpoints.len();
        let boundaries = (1..count).filter_map(|index| keys.get(index * keys.len() / count).copied()).collect();
        Self { protocol, endpoints, boundaries }
    }

    fn owner(&self, key: u64) -> usize {
        self.boundaries.partition_point(|first| *first <= key)
    }

    /// Runs the workers until the measured window ends. Each request goes to the server of its ensemble that has the
    /// fewest requests in flight.
    pub(super) fn run(&self, shared: &Shared, workers: Range<usize>) -> Result<Tally, LoadError> {
        let tally = RefCell::new(Tally::new(shared.window, shared.plan.keep_timings));
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let connect = |server: &SocketAddr| Ok((Client::new(self.protocol, *server)?, Cell::new(0_usize)));
            let clients = self.endpoints.iter().map(|servers| servers.iter().map(connect).collect());
            let clients = clients.collect::<Result<Vec<Vec<(Client, Cell<usize>)>>, LoadError>>()?;
            let attempt = async |op: Op, key: u64, source: &mut OpSource| {
                let servers = clients[self.owner(key)].iter();
                let (client, open) = servers.min_by_key(|(_, open)| open.get()).ok_or(Failure::Connect)?;
                open.update(|open| open + 1);
                let outcome = tokio::time::timeout(shared.plan.deadline, client.call(shared, op, key, source)).await;
                open.update(|open| open - 1);
                outcome.unwrap_or(Err(Failure::Deadline))
            };
            client_load::join(workers.map(|_| client_load::work(shared, &tally, &attempt))).await;
            Ok::<_, LoadError>(())
        })?;
        Ok(tally.into_inner())
    }
}

enum Client {
    Etcd(etcd::Client),
    ZooKeeper(zookeeper::Client),
}

impl Client {
    fn new(protocol: Protocol, server: SocketAddr) -> Result<Self, LoadError> {
        Ok(match protocol {
            Protocol::Etcd => Self::Etcd(etcd::Client::new(server)?),
            Protocol::ZooKeeper => Self::ZooKeeper(zookeeper::Client::new(server)),
        })
    }

    async fn call(&self, shared: &Shared, op: Op, key: u64, source: &mut OpSource) -> Result<(), Failure> {
        let (value_bytes, is_filling) = (shared.plan.workload.value_bytes, shared.must_retry());
        match (self, op) {
            (Self::Etcd(client), Op::Get) => client.clone().get(key_text(key).into(), value_bytes).await,
            (Self::Etcd(client), Op::Put) => client.clone().put(key_text(key).into(), source.value().into()).await,
            (Self::ZooKeeper(client), Op::Get) => client.call(key, Request::Get(value_bytes)).await,
            (Self::ZooKeeper(client), Op::Put) if is_filling => client.call(key, Request::Create(source.value())).await,
            (Self::ZooKeeper(client), Op::Put) => client.call(key, Request::Set(source.value())).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ensembles_get_equal_shares_of_the_requests() {
        let trace = [9, 1, 1, 1, 2, 3, 3, 40, 80].map(|key| (Op::Get, key));
        let ensembles = Ensembles::new(Protocol::Etcd, vec![Vec::new(); 3], &trace);
        assert_eq!([0, 1, 2, 8, 9, 99].map(|key| ensembles.owner(key)), [0, 0, 1, 1, 2, 2]);
    }
}
