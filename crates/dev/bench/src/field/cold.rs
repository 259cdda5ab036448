//! Requests for keys that are only on disk, with and without a delay for each disk read.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use rand::seq::SliceRandom as _;
use scatter_figure::with_commas;
use serde_json::json;

use super::clients::{Clients, put, send, transact};
use super::rig::{COUNTER, Rig};
use super::{FieldOptions, VALUE_BYTES};
use crate::cluster::{Programs, Setup};
use crate::connection::Connection;
use crate::error::BoxError;
use crate::groups::setup::{node_ids, operator};
use crate::table::Table;
use crate::workload::{Values, key_text};

const DISK_DELAY: Duration = Duration::from_millis(1);
const GROUPS: usize = 4;
const CONNECTIONS: usize = 64;

/// The loads, in the order in which they run. Deletes come last, because the other loads need the keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Load {
    Get,
    BatchGet,
    Put,
    Counter,
    Transaction,
    Delete,
}

/// A title, a measured value and the number of failed requests.
type Row = (&'static str, f64, usize);

pub(super) fn measure(options: &FieldOptions, programs: &Programs, dir: &Path) -> Result<Table, BoxError> {
    let settings = vec!["policy.merge=false".to_owned(), "policy.split=false".to_owned()];
    let setup = Setup { settings, admin: true, ..Setup::default() };
    let mut rig = Rig::start(options, setup, programs, dir)?;
    operator(&rig.cluster)?.split_evenly(GROUPS, &node_ids(&rig.cluster)?)?;
    rig.cluster.admin = None;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // No run uses a key twice, because its first use leaves it in memory. Each delay has its own half of the keys, so
    // that the second run of a load does not meet the keys that the first has overwritten or deleted.
    let mut run = |load: Load, delay: Duration| -> Result<Vec<Row>, BoxError> {
        let mut numbers: Vec<u64> = (u64::from(delay.is_zero())..options.keys).step_by(2).collect();
        numbers.shuffle(&mut rand::rng());
        rig.restart()?;
        for node in &rig.cluster.nodes {
            node.disk()?.delay_reads(delay)?;
            node.disk()?.delay_fsyncs(DISK_DELAY)?;
        }
        let found = runtime.block_on(load.run(Clients::light(rig.gateway, options.duration), &numbers))?;
        eprintln!("reads delayed by {delay:?}: {found:.1?}");
        for node in &rig.cluster.nodes {
            node.disk()?.delay_reads(Duration::ZERO)?;
        }
        Ok(found)
    };
    let number = |value: f64| if value < 100.0 { format!("{value:.1}") } else { with_commas(value) };
    let mut table = Table::new(&["measurement", "no read delay", "1 ms per read", "ratio", "failed"]);
    for &load in Load::value_variants().iter().filter(|load| options.loads.contains(load)) {
        let (fast, slow) = (run(load, Duration::ZERO)?, run(load, DISK_DELAY)?);
        for ((title, fast, failed_fast), (_, slow, failed_slow)) in fast.into_iter().zip(slow) {
            let (ratio, failed) = (format!("{:.2}", slow / fast), failed_fast + failed_slow);
            table.row([title.to_owned(), number(fast), number(slow), ratio, failed.to_string()]);
        }
    }
    Ok(table)
}

impl Load {
    async fn run(self, light: Clients, numbers: &[u64]) -> Result<Vec<Row>, BoxError> {
        let heavy = Clients { connections: CONNECTIONS, period: Duration::ZERO, ..light };
        let (title, clients, keys_per_request) = match self {
            Self::Get => ("GET/s", heavy, 1),
            Self::BatchGet => ("batch of 100 gets, median ms", light, 100),
            Self::Put => ("PUT/s", heavy, 1),
            Self::Counter => ("counter adds/s", heavy, 1),
            Self::Transaction => ("transactions/s", heavy, 2),
            Self::Delete => ("DELETE/s", heavy, 1),
        };
        let is_running = Cell::new(true);
        let load = async {
            let requests = numbers.chunks_exact(keys_per_request);
            let found =
                clients.run(requests, async |connection, numbers| self.request(connection, numbers).await).await?;
            is_running.set(false);
            Ok::<_, BoxError>((
                title,
                if self == Self::BatchGet { found.millis.median } else { found.rate },
                found.failed,
            ))
        };
        if self != Self::Put {
            return Ok(vec![load.await?]);
        }
        let bystander = async |title, load: Self| {
            let requests = std::iter::repeat([0]).take_while(|_| is_running.get());
            let found = light.run(requests, async |connection, key| load.request(connection, &key).await).await?;
            Ok((title, found.millis.median, found.failed))
        };
        let puts = bystander("bystander's PUT, median ms", Self::Put);
        let gets = bystander("bystander's GET, median ms", Self::Get);
        Ok(<[Row; 3]>::from(tokio::try_join!(load, puts, gets)?).into())
    }

    async fn request(self, connection: &mut Connection, numbers: &[u64]) -> Result<(), BoxError> {
        let (key, keys) = (key_text(numbers[0]), numbers.iter().copied().map(key_text));
        let (line, body) = match self {
            Self::Get => (format!("GET /v1/kv/{key}"), Bytes::new()),
            Self::Put => (format!("PUT /v1/kv/{key}"), Values::Binary.value(VALUE_BYTES)),
            Self::Counter => (format!("POST /v1/kv/{key}{COUNTER}?add=1"), Bytes::new()),
            Self::Delete => (format!("DELETE /v1/kv/{key}"), Bytes::new()),
            Self::BatchGet => return transact(connection, keys.map(|key| json!({"op": "get", "key": key}))).await,
            Self::Transaction => return transact(connection, keys.map(put)).await,
        };
        send(connection, &line, &body).await.map(drop)
    }
}
