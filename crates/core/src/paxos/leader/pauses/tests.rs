//! Readers in a loop take marks at three leaders, whose groups are written whenever they are not paused.
//!
//! A reader continues at its own `Resume`, although a real reply waits for the end of a shared pause.

use super::*;
use crate::time::Wall;
use scatter_protocol::range::mark_delay;

const RUN_MS: u64 = 120_000;

/// The longest delay of a client between two attempts.
const BACKOFF_MS: u64 = 64;

fn at(ms: u64, wall_ms: u64) -> Now {
    Now { instant: Instant(ms * 1_000_000), wall: Wall(wall_ms * 1_000) }
}

#[derive(Default)]
struct Reader {
    id: u64,
    began_ms: u64,
    next_ms: u64,
    is_marking: bool,
}

/// Runs one reader for each round trip time. Neighbouring readers share one of their two leaders. Returns the longest
/// total pause of a leader, and the longest read. Clients of release 0.3.0 do not aim at the windows.
fn run(round_trips_ms: &[u64], skew_ms: i64, aims: bool) -> (u64, u64) {
    let (mut leaders, mut paused_ms, mut longest_ms) = (<[Pauses; 3]>::default(), [0; 3], 0);
    let count = round_trips_ms.len() as u64;
    let mut readers = Vec::from_iter((0..count).map(|id| Reader { id, next_ms: id * 7, ..Reader::default() }));
    for ms in 0..RUN_MS {
        let now = |leader: usize| at(ms, ms.saturating_add_signed(if leader == 1 { skew_ms } else { 0 }));
        for (index, reader) in readers.iter_mut().enumerate().filter(|(_, reader)| reader.next_ms == ms) {
            let (round_trip, mut is_marked) = (round_trips_ms[index], reader.is_marking);
            for leader in [1, index % 2 * 2] {
                let (pauses, now) = (&mut leaders[leader], now(leader));
                is_marked &=
                    if reader.is_marking { pauses.end(reader.id, now.instant) } else { pauses.begin(reader.id, now) };
            }
            longest_ms = longest_ms.max(ms - reader.began_ms);
            if is_marked {
                (reader.id, reader.began_ms, reader.next_ms) = (reader.id + count, ms, ms + 4 * round_trip);
            } else if reader.is_marking {
                reader.next_ms += 2 * round_trip + BACKOFF_MS;
                let attempt = Duration::from_millis(if aims { 3 * round_trip + BACKOFF_MS } else { 0 });
                reader.next_ms += mark_delay(Wall(reader.next_ms * 1_000), attempt).as_millis() as u64;
            } else {
                reader.next_ms += round_trip;
            }
            reader.is_marking = !reader.is_marking;
        }
        for (pauses, total) in leaders.iter_mut().zip(&mut paused_ms) {
            *total += u64::from(pauses.paused_until(now(0).instant).is_some());
        }
    }
    (paused_ms.into_iter().max().unwrap_or_default(), longest_ms)
}

#[test]
fn readers_in_a_loop_get_a_tenth_of_the_time_and_none_starves() {
    for (round_trips_ms, skew_ms, aims, limit_ms) in [
        (&[10][..], 0, false, 1_600),
        (&[9, 10, 11, 12], 150, false, 1_600),
        (&[10; 100], 20, false, 4_500),
        (&[2, 3, 4, 5, 70], 0, false, 4_500),
        (&[10; 100], 20, true, 2_500),
        (&[2, 3, 4, 5, 150], 0, true, 4_500),
        (&[100, 110, 120, 130], 20, true, 4_500),
        (&[2, 3, 4, 5, 150], -130, true, 4_500),
        (&[2, 3, 4, 5, 150], 130, true, 4_500),
        (&[300], 0, true, 4_500),
    ] {
        let (paused_ms, longest_ms) = run(round_trips_ms, skew_ms, aims);
        assert!(paused_ms <= RUN_MS / 10 + 1_600, "{round_trips_ms:?} pause for {paused_ms} ms");
        assert!(longest_ms <= limit_ms, "one of {round_trips_ms:?} waits {longest_ms} ms with a skew of {skew_ms} ms");
    }
}

#[test]
fn budget_and_memory_stay_bounded_if_the_wall_clock_stands_still() {
    let mut pauses = Pauses::default();
    pauses.begin(0, at(0, 0));
    let paused_ms =
        (0..RUN_MS).filter(|ms| [0, *ms].map(|reader| pauses.begin(reader, at(*ms, 3_600)))[0]).count() as u64;
    assert!(paused_ms <= RUN_MS / 10 + 1_600, "{paused_ms} ms");
    assert_eq!(pauses.requests.current.len(), MAX_READERS);
}
