//! Divides the second half of an audit queue among the teams.

use std::collections::{HashMap, VecDeque};

/// While a queue is more than half full, a team's waiting lines may take only this fraction of its capacity.
const TEAM_SHARE_DIVISOR: usize = 64;

/// A line that was admitted while the queue was more than half full.
struct Line {
    team: String,
    bytes: usize,
    /// The value of [`Crowding::admitted`] after this line.
    end: u64,
}

/// The waiting lines that count against their teams' shares. The capacity of the queue bounds them.
#[derive(Default)]
pub(super) struct Crowding {
    /// The bytes of all lines that were ever admitted.
    admitted: u64,
    lines: VecDeque<Line>,
    /// The sum of `lines` for each team.
    shares: HashMap<String, usize>,
}

impl Crowding {
    /// Returns true if `team` may add `bytes` to a queue that holds `used` of `capacity` bytes.
    pub(super) fn admit(&mut self, team: &str, bytes: usize, used: usize, capacity: usize) -> bool {
        self.release_written(used);
        let is_crowded = used > capacity / 2;
        let own = self.shares.get(team).copied().unwrap_or(0) + bytes;
        if is_crowded && (own > capacity / TEAM_SHARE_DIVISOR || used + bytes > capacity) {
            return false;
        }
        self.admitted += bytes as u64;
        if is_crowded {
            self.shares.insert(team.to_owned(), own);
            self.lines.push_back(Line { team: team.to_owned(), bytes, end: self.admitted });
        }
        true
    }

    /// The queue is written in order, so a line has left it once the later lines account for all `used` bytes.
    fn release_written(&mut self, used: usize) {
        let written = self.admitted.saturating_sub(used as u64);
        while let Some(Line { team, bytes, .. }) = self.lines.pop_front_if(|line| line.end <= written) {
            if let Some(rest) = self.shares.remove(&team).filter(|share| *share > bytes) {
                self.shares.insert(team, rest - bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: usize = 64_000;

    #[test]
    fn a_lasting_flood_takes_nothing_from_a_quiet_team() {
        let (mut crowding, mut used) = (Crowding::default(), 0);
        for round in 0..100 {
            while crowding.admit("busy", 100, used, CAPACITY) {
                used += 100;
            }
            assert!(used > CAPACITY / 2 && used < CAPACITY * 6 / 10, "round {round}: {used}");
            assert!(crowding.admit("quiet", 100, used, CAPACITY), "round {round}");
            used = used + 100 - 8000;
        }
        assert!(crowding.admit("quiet", 100, 0, CAPACITY));
        assert!(crowding.lines.is_empty() && crowding.shares.is_empty());
    }
}
