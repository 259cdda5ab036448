use super::ledger::PROGRESS_BYTES;
use super::*;
use futures::poll;
use scatter_auth::Auth;
use std::pin::pin;

fn client(number: u8) -> Caller {
    Auth::default().peer(None, Some([127, 0, 0, number].into()))
}

fn take_all(budget: &Budget, caller: &Caller) -> Vec<Lease> {
    std::iter::from_fn(|| budget.acquire_now(caller, 1).ok()).collect()
}

fn deadline() -> Instant {
    Instant::now() + 5 * GRACE
}

#[test]
fn clients_converge_on_equal_shares() {
    let gauge = Arc::<AtomicUsize>::default();
    let budget = Budget::with_gauge(6, "full", gauge.clone());
    let leases = [1, 2, 3, 1].map(|number| take_all(&budget, &client(number)));
    assert_eq!(leases.each_ref().map(Vec::len), [6, 3, 2, 0]);
    assert_eq!(leases.each_ref().map(|all| all.iter().take_while(|lease| !lease.is_revoked()).count()), [2, 2, 2, 0]);
    assert_eq!(gauge.load(Ordering::Relaxed), 6);
    drop(leases);
    assert_eq!(gauge.load(Ordering::Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn queue_serves_the_smallest_client_and_then_the_smallest_request() {
    let budget = Budget::new(3, "full");
    let (_kept, freed) = (budget.acquire_now(&client(1), 1).unwrap(), budget.acquire_now(&client(1), 2).unwrap());
    let [large, small, other] = [1, 1, 2].map(|number| budget.lease(&client(number)));
    let (mut first, mut second) = (pin!(large.reserve(2, deadline())), pin!(small.reserve(1, deadline())));
    let mut third = pin!(other.reserve(2, deadline()));
    assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending() && poll!(&mut third).is_pending());
    drop(freed);
    assert_eq!(third.await, Ok(()));
    other.release();
    assert_eq!(second.await, Ok(()));
    assert_eq!(first.await.unwrap_err().kind, Kind::Overloaded);
}

#[tokio::test(start_paused = true)]
async fn trickle_counts_as_a_stall_and_progress_does_not() {
    let budget = Budget::new(2, "full");
    let leases = take_all(&budget, &client(1));
    leases.iter().for_each(Lease::start_transfer);
    assert!(take_all(&budget, &client(1)).is_empty());
    tokio::time::advance(GRACE).await;
    leases[0].record_progress(PROGRESS_BYTES);
    leases[1].record_progress(1);
    assert_eq!(take_all(&budget, &client(1)).len(), 1);
    assert!(!leases[0].is_revoked() && leases[1].is_revoked());
    assert!(!leases[1].try_reserve(1) && leases[1].commit(1).is_err());
}

#[tokio::test(start_paused = true)]
async fn preemption_waits_and_spares_committed_and_shared_leases() {
    let (budget, started) = (Budget::new(6, "full"), Instant::now());
    let leases = take_all(&budget, &client(1));
    leases[5].commit(1).unwrap();
    let other = budget.lease(&client(2));
    other.reserve(1, deadline()).await.unwrap();
    assert!(started.elapsed() >= GRACE && leases[3].join(&client(3)));
    budget.acquire_now(&client(2), 1).unwrap();
    assert_eq!(leases.iter().map(Lease::is_revoked).collect::<Vec<_>>(), [false, false, true, false, true, false]);
}
