//! Recognises the lock releases that may run while disk space is low, although they write a value.
//!
//! A leader admits a command without reading the store, so the command's own conditions must bound its growth.

use super::{Action, Branch, Part, Step, StepKind, Test};
use crate::attributes::Lifetime;

/// The maximum size of the value and metadata that a release may write to one key, in bytes.
pub const MAX_RELEASE_BYTES: usize = 4 << 10;

/// The size of the value and metadata that a release may write even if the key had less, in bytes.
const SMALL_RELEASE_BYTES: usize = 128;

impl Part {
    /// Returns true if the part has a release, and otherwise only tests, reads and deletes keys.
    ///
    /// A release is an extended put without a session or TTL, under conditions on its key's version and metadata. It
    /// is either small, or no larger than the value and metadata that the conditions name.
    #[must_use]
    pub fn is_release(&self) -> bool {
        let stores = |step: &Step| step.action().is_some_and(|action| !matches!(action, Action::Get | Action::Delete));
        let is_harmless = |steps: &[Step]| steps.iter().filter(|step| stores(step)).all(|step| releases(step, steps));
        self.steps.iter().any(stores) && self.steps.chunk_by(|a, b| a.key == b.key).all(is_harmless)
    }
}

/// Returns true if `step` is a release. `steps` are all steps of its key.
fn releases(step: &Step, steps: &[Step]) -> bool {
    let StepKind::Do { branch: Branch::Then, action } = &step.kind else { return false };
    let (mut exists, mut meta_bytes, mut value_bytes) = (false, None, 0);
    for step in steps {
        match &step.kind {
            StepKind::If { test: Test::Version { .. } } => exists = true,
            StepKind::If { test: Test::Meta { meta } } => meta_bytes = Some(meta.len()),
            StepKind::If { test: Test::Value { value } } => value_bytes = value.len(),
            StepKind::If { .. } | StepKind::Do { .. } => {}
        }
    }
    let fits = |old_bytes: usize| action.value_bytes() <= old_bytes.clamp(SMALL_RELEASE_BYTES, MAX_RELEASE_BYTES);
    matches!(action, Action::ExtendedPut { lifetime: Lifetime::Unbound { ttl_ms: None }, .. })
        && exists
        && meta_bytes.is_some_and(|meta_bytes| fits(meta_bytes + value_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::Key;
    use crate::txn::Transaction;
    use crate::types::Version;

    const UNBOUND: Lifetime = Lifetime::Unbound { ttl_ms: None };

    fn key(name: &'static str) -> Key {
        Key::new(name).unwrap()
    }

    fn put(bytes: usize, lifetime: Lifetime) -> Action {
        Action::ExtendedPut { value: vec![0; bytes - 1].into(), meta: "m".into(), lifetime }
    }

    /// Returns a release that replaces `old` bytes of value and metadata with `new` bytes.
    fn release(old: usize, new: usize) -> Transaction {
        let tests = [
            Test::Version { version: Version(1) },
            Test::Meta { meta: "m".into() },
            Test::Value { value: vec![0; old - 1].into() },
        ];
        let then = vec![(key("lock"), put(new, UNBOUND)), (key("marker"), Action::Delete), (key("b"), Action::Get)];
        Transaction { conditions: tests.map(|test| (key("lock"), test)).into(), then, otherwise: Vec::new() }
    }

    #[test]
    fn a_release_grows_no_key_beyond_the_small_size() {
        let (small, max) = (SMALL_RELEASE_BYTES, MAX_RELEASE_BYTES);
        for (old, most) in [(1, small), (small, small), (small + 1, small + 1), (max, max), (max + 1, max)] {
            assert!(Part::whole(release(old, most)).is_release(), "{old}");
            assert!(!Part::whole(release(old, most + 1)).is_release(), "{old}");
        }
    }

    #[test]
    fn other_writes_are_no_releases() {
        let changes: [fn(&mut Transaction); 10] = [
            |it| it.conditions[0].1 = Test::Exists { exists: false },
            |it| it.conditions[0].0 = key("b"),
            |it| it.conditions[1].0 = key("b"),
            |it| it.conditions[2].0 = key("b"),
            |it| it.conditions[2].1 = Test::Value { value: vec![0; 500].into() },
            |it| it.then[0].1 = put(1, Lifetime::Retained),
            |it| it.then[0].1 = put(1, Lifetime::Unbound { ttl_ms: Some(1) }),
            |it| it.then[0].1 = Action::Delete,
            |it| it.then[2].1 = Action::Add { by: 1, ttl_ms: None },
            |it| it.otherwise.push((key("lock"), put(1, UNBOUND))),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            let mut transaction = release(1_000, 1_000);
            change(&mut transaction);
            assert!(!Part::whole(transaction).is_release(), "{index}");
        }
    }
}
