//! One lock that many clients pass on as fast as they can.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use tokio::sync::Mutex;
use tokio::time::sleep;

use super::CoordinationOptions;
use super::client::{Client, Target};
use super::results::{Cpu, Outcome};
use super::tasks::{self, step};
use crate::cluster::Cluster;
use crate::error::BoxError;

const LOCK: &str = "locks/contended";
/// The sessions outlast the trial without keep-alives.
const TTL: Duration = Duration::from_secs(24 * 3600);
/// The least time between the first requests of two waiters, so that their order is unambiguous.
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(15);
const WARM_UP: Duration = Duration::from_millis(300);

pub(super) fn measure(options: &CoordinationOptions, cluster: &Cluster) -> Outcome {
    let (target, count) = (Target::first(cluster)?, u32::from(options.waiters.get()));
    let (grants, stop) = (RefCell::new(Grants::default()), Cell::new(false));
    let connect = async || {
        let mut client = target.connect().await?;
        step("creating a session", client.create_session(TTL)).await.map(|session| (client, session))
    };
    let (entrance, arrived) = (Mutex::new(()), Cell::new(0));
    let arrive = async || {
        let _turn = entrance.lock().await;
        sleep(ARRIVAL_INTERVAL).await;
        arrived.set(arrived.get() + 1);
    };
    let compete = async |(mut client, session): (Client, String)| -> Result<(), BoxError> {
        arrive().await;
        while !stop.get() {
            let sent = Instant::now();
            let held = step("waiting for the lock", client.lock(LOCK, &session)).await?;
            grants.borrow_mut().record(sent, held.token)?;
            step("releasing the lock", client.unlock(held)).await?;
        }
        Ok(())
    };
    tasks::run(async {
        let waiters = tasks::all((0..count).map(|_| connect())).await?;
        // A further client holds the lock until all waiters are in the queue.
        let (mut first, session) = connect().await?;
        let held = step("taking the free lock", first.lock(LOCK, &session)).await?;
        let observe = async {
            while arrived.get() < count {
                sleep(ARRIVAL_INTERVAL).await;
            }
            arrive().await;
            if grants.replace(Grants { token: held.token, ..Grants::default() }).count > 0 {
                return Err("the lock was granted while it was held".into());
            }
            step("releasing the lock", first.unlock(held)).await?;
            sleep(WARM_UP).await;
            let (before, cpu, begun) = (grants.borrow().count, Cpu::read(cluster)?, Instant::now());
            sleep(options.duration).await;
            stop.set(true);
            match grants.borrow().count - before {
                0 => Err("the lock was not handed over".into()),
                hand_overs => Ok((f64::from(hand_overs), begun.elapsed(), cpu.used_since(cluster)?)),
            }
        };
        // The queue is drained, so that a starved request counts too.
        let competition = tasks::all(waiters.into_iter().map(&compete));
        let (_, (hand_overs, elapsed, cpu)) = futures::future::try_join(competition, observe).await?;
        let grants = grants.take();
        Ok(vec![
            ("hand-overs/s", hand_overs / elapsed.as_secs_f64()),
            ("overtaken requests", grants.overtaken.into()),
            ("longest head start of an overtaken request, ms", grants.head_start.as_secs_f64() * 1e3),
            ("server CPU, µs per hand-over", cpu.servers * 1e6 / hand_overs),
            ("generator CPU, µs per hand-over", cpu.generator * 1e6 / hand_overs),
        ])
    })
}

/// The order in which the lock was granted.
#[derive(Default)]
struct Grants {
    count: u32,
    token: u64,
    /// The latest time at which a granted request was sent.
    newest: Option<Instant>,
    overtaken: u32,
    head_start: Duration,
}

impl Grants {
    fn record(&mut self, sent: Instant, token: u64) -> Result<(), BoxError> {
        if token <= self.token {
            return Err(format!("the fencing token {token} followed {}", self.token).into());
        }
        self.token = token;
        self.count += 1;
        match self.newest {
            Some(newest) if newest > sent => {
                self.overtaken += 1;
                self.head_start = self.head_start.max(newest - sent);
            }
            _ => self.newest = Some(sent),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overtaking_is_counted_and_tokens_must_rise() {
        let (mut grants, start) = (Grants::default(), Instant::now());
        for (sent, token) in [0, 5, 1, 2, 6].into_iter().zip(1..) {
            grants.record(start + Duration::from_secs(sent), token).unwrap();
        }
        assert_eq!((grants.count, grants.overtaken, grants.head_start.as_secs()), (5, 2, 4));
        assert!(grants.record(start, 5).is_err());
    }
}
