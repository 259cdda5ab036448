//! Tests of repairs that follow a failed repair.

use super::fixture::{Fixture, member};
use crate::group::{Member, Role};
use crate::policy::{Damping, Health, Outcome, Settings};
use crate::rng::Rng;
use crate::time::Instant;
use std::time::Duration;

#[test]
fn a_repair_removes_dead_learners() {
    let mut fixture = Fixture::new(5);
    fixture.members.extend([4, 5].map(|node| Member { role: Role::Learner, ..member(node) }));
    fixture.kill(3);
    fixture.kill(4);
    assert_eq!(fixture.change(1), Some((vec![5], vec![3, 4], "member_lost")));
}

#[test]
fn a_repair_removes_no_live_learner() {
    let mut fixture = Fixture::new(5);
    fixture.members.extend([4, 5].map(|node| Member { role: Role::Learner, ..member(node) }));
    fixture.kill(3);
    fixture.node(4).health = Health::Suspect;
    assert_eq!(fixture.change(1).map(|(_, removed, _)| removed), Some(vec![3]));
}

#[test]
fn a_short_replacement_delay_shortens_the_backoff_of_repairs_only() {
    let settings = Settings { replace_dead_after: Duration::from_secs(1), ..Settings::default() };
    let at = |millis| Instant(0).after(Duration::from_millis(millis));
    let rejected = |millis| Outcome::Rejected.after(Duration::from_millis(millis), &settings);
    for (outcome, is_shortened) in [(rejected(300), false), (rejected(1300), true), (Outcome::Failed, true)] {
        let mut memory = Damping::default();
        memory.ended(outcome, &settings, at(0), &mut Rng::new(1));
        assert!(!memory.may_repair(at(249)) && !memory.may_try(at(2000)));
        assert_eq!(memory.may_repair(at(250)), is_shortened);
    }
}

#[test]
fn a_rejected_repair_retries_soon_and_then_backs_off() {
    let (settings, mut memory) = (Settings::default(), Damping::default());
    let at = |millis| Instant(0).after(Duration::from_millis(millis));
    for wait in [500, 1000, 2000] {
        memory.ended(Outcome::Rejected, &settings, at(0), &mut Rng::new(1));
        assert!(!memory.may_repair(at(wait - 1)) && memory.may_repair(at(wait)), "{wait}");
    }
}
