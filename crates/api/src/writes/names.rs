//! Limits how many prefixes that match a placeholder are measured.
//!
//! Writers choose these names. A node keeps at most 16,384 tallies for quotas, each for 30 minutes after its last
//! measurement. Without a limit, one writer could therefore keep the nodes from measuring the prefixes of all others.
//! The writes to a name that is not admitted are refused.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of names. It leaves room for the 10,000 exact entries that an auth file may have.
const MAX_NAMES: usize = 6144;

/// The limits on a writer's names after its first one in a template: in total, in that template, and of the writer in
/// that template. A team that writes only its own prefix is therefore measured even if others have used these up.
const MAX_SHARED_NAMES: usize = 4096;
const MAX_TEMPLATE_NAMES: usize = 2048;
const MAX_WRITER_NAMES: usize = 1024;

/// The time after its last measurement for which the nodes can keep the tally of a name.
const LIFETIME: Duration = Duration::from_secs(31 * 60);

/// The shortest time between two searches for names that have outlived [`LIFETIME`].
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// The template of a name, and the team that has written it first.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Origin {
    pub(super) template: String,
    pub(super) team: String,
    /// The address of an anonymous writer.
    pub(super) address: Option<IpAddr>,
}

/// The names that one program has measured within [`LIFETIME`].
#[derive(Default)]
pub(super) struct Names {
    measured: HashMap<String, (Origin, Instant)>,
    by_template: HashMap<String, usize>,
    by_origin: HashMap<Origin, usize>,
    swept: Option<Instant>,
}

impl Names {
    /// Returns true if `prefix` may be measured, and then counts it.
    pub(super) fn admit(&mut self, prefix: &str, origin: Origin, now: Instant) -> bool {
        if self.renew(prefix, now) {
            return true;
        }
        self.sweep(now);
        let has_room = match self.by_origin.get(&origin) {
            None => self.measured.len() < MAX_NAMES,
            Some(own) => {
                *own < MAX_WRITER_NAMES
                    && self.by_template[&origin.template] < MAX_TEMPLATE_NAMES
                    && self.measured.len() < MAX_SHARED_NAMES
            }
        };
        if has_room {
            *self.by_template.entry(origin.template.clone()).or_default() += 1;
            *self.by_origin.entry(origin.clone()).or_default() += 1;
            self.measured.insert(prefix.to_owned(), (origin, now));
        }
        has_room
    }

    /// Records a measurement of `prefix`. Returns false if it is not a counted name.
    pub(super) fn renew(&mut self, prefix: &str, now: Instant) -> bool {
        self.measured.get_mut(prefix).map(|(_, at)| *at = now).is_some()
    }

    fn sweep(&mut self, now: Instant) {
        if self.swept.is_some_and(|at| now < at + SWEEP_INTERVAL) {
            return;
        }
        self.swept = Some(now);
        for (_, (origin, _)) in self.measured.extract_if(|_, (_, at)| now >= *at + LIFETIME) {
            self.by_template.entry(origin.template.clone()).and_modify(|count| *count -= 1);
            self.by_origin.entry(origin).and_modify(|count| *count -= 1);
        }
        self.by_template.retain(|_, count| *count > 0);
        self.by_origin.retain(|_, count| *count > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of `count` new names are admitted.
    fn write(names: &mut Names, template: &str, team: &str, count: usize, now: Instant) -> usize {
        let origin = Origin { template: template.to_owned(), team: team.to_owned(), address: None };
        (0..count).filter(|number| names.admit(&format!("{template}/{team}-{number}/"), origin.clone(), now)).count()
    }

    #[test]
    fn greedy_writers_leave_room_for_other_templates_and_for_first_names() {
        let (mut names, now) = (Names::default(), Instant::now());
        let writers = [("a", "x"), ("a", "y"), ("a", "z"), ("b", "x"), ("c", "x"), ("d", "x")];
        let admitted = writers.map(|(template, team)| write(&mut names, template, team, 2000, now));
        assert_eq!(admitted, [1024, 1024, 1, 1024, 1023, 1]);
        let teams: usize = (0..3000).map(|team| write(&mut names, "a", &team.to_string(), 1, now)).sum();
        assert_eq!((teams, names.measured.len()), (2047, MAX_NAMES));

        assert!(names.renew("b/x-0/", now + SWEEP_INTERVAL));
        assert_eq!(write(&mut names, "a", "new", 2000, now + LIFETIME), MAX_WRITER_NAMES);
        assert_eq!((names.measured.len(), names.by_origin.len()), (MAX_WRITER_NAMES + 1, 2));
    }
}
