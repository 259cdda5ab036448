//! The core's only source of randomness: a seeded generator (splitmix64, Steele et al. 2014). Election timeouts and
//! policies use it; safety never depends on it.

/// A seeded pseudo-random number generator.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator whose output depends only on `seed`.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next random number.
    pub const fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// Returns a random duration from `min` to `max`, inclusive.
    pub fn duration_between(&mut self, min: std::time::Duration, max: std::time::Duration) -> std::time::Duration {
        let (min, max) = (crate::time::nanos(min), crate::time::nanos(max.max(min)));
        std::time::Duration::from_nanos(min + self.next() % (max - min + 1))
    }
}
