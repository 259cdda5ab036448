//! Derives the shortest safe node lifetimes from repair times, with the loss model of `scatterctl doctor`.

use super::loss_model::{FEWEST_VOTERS, Model, YEAR_SECONDS};
use std::collections::BTreeMap;

/// The multiples of the largest measured amount of data for which the repair time is extrapolated.
const MULTIPLES: [usize; 3] = [4, 16, 64];
/// The part of a repair that passes before the group acts. It equals the measured repair time of an empty store.
const WAIT_SECONDS: f64 = 0.9;
const HEADER: &str = "| data | mean repair | repair time is | safe median lifetime, 5 voters | with 7 voters |\n\
                      | ---: | ---: | --- | ---: | ---: |\n";

/// Returns the table for `repairs`, which has the seconds of all finished repairs by the MiB of data.
pub(super) fn table(repairs: &BTreeMap<usize, Vec<f64>>) -> String {
    let (mut text, mut largest) = (HEADER.to_owned(), None);
    for (&mib, times) in repairs.iter().filter(|(_, times)| !times.is_empty()) {
        let mean = times.iter().sum::<f64>() / times.len() as f64;
        text += &row(mib, mean, &format!("measured (n = {})", times.len()));
        largest = Some((mib, mean));
    }
    if let Some((mib, mean)) = largest.filter(|(mib, _)| *mib > 0) {
        text.extend(MULTIPLES.map(|multiple| row(mib * multiple, mean * multiple as f64, "extrapolated")));
    }
    text
}

fn row(mib: usize, repair_seconds: f64, origin: &str) -> String {
    let [five, seven] = [5, 7].map(|voters| rounded_up(safe_minutes(voters, repair_seconds)));
    format!("| {} | {repair_seconds:.1} s | {origin} | {five} | {seven} |\n", amount(mib))
}

/// Returns the shortest safe median lifetime in a cluster with one spare node, and a group on every set of nodes.
fn safe_minutes(voters: usize, repair_seconds: f64) -> u32 {
    let (nodes, wait_seconds) = (voters + 1, repair_seconds.min(WAIT_SECONDS));
    let (copy_seconds, demotes_to) = (repair_seconds - wait_seconds, Some(FEWEST_VOTERS));
    let is_safe = |minutes: &u32| {
        let departures_per_node_second = std::f64::consts::LN_2 / (60.0 * f64::from(*minutes));
        let model = Model { nodes, departures_per_node_second, wait_seconds, copy_seconds, demotes_to };
        model.seconds_to_loss(voters, nodes) >= YEAR_SECONDS
    };
    (1..u32::MAX).find(is_safe).expect("a lifetime of a few years is safe even without repairs")
}

fn rounded_up(minutes: u32) -> String {
    match minutes {
        0..120 => format!("{minutes} min"),
        120..2880 => format!("{} h", minutes.div_ceil(60)),
        _ => format!("{} days", minutes.div_ceil(1440)),
    }
}

pub(super) fn amount(mib: usize) -> String {
    match mib {
        0 => "empty".to_owned(),
        _ if mib.is_multiple_of(1024) => format!("{} GiB", mib / 1024),
        _ => format!("{mib} MiB"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_safe_lifetime_has_one_loss_per_year() {
        // Six nodes form 20 triples, and each triple fails 3 * rate^3 * repair^2 times per second if no
        // copy follows the wait.
        let seconds = std::f64::consts::LN_2 * (20.0 * 3.0 * 0.64 * YEAR_SECONDS).cbrt();
        assert_eq!(safe_minutes(5, 0.8), (seconds / 60.0).ceil() as u32);
    }

    #[test]
    fn only_the_largest_measured_amount_is_extrapolated() {
        let text = table(&BTreeMap::from([(0, vec![1.0]), (1024, vec![5.0, 15.0]), (2048, Vec::new())]));
        assert!(text.contains("| 1 GiB | 10.0 s | measured (n = 2) | 38 min |"), "{text}");
        assert!(text.contains("| 4 GiB | 40.0 s | extrapolated | 63 min |") && !text.contains("| 2 GiB"), "{text}");
        assert!(!table(&BTreeMap::from([(0, vec![1.0])])).contains("extrapolated"));
    }
}
