//! Chooses split points and finds hot spots from a reservoir sample of the accessed positions.

use super::nodes::random_below;
use crate::group::shallowest;
use crate::ring::routing::distance_from;
use crate::ring::{KeyRange, Position};
use crate::rng::Rng;
use bytes::Bytes;

/// The sample size. A quantile is then off by about 1.5 % of the load (one standard deviation).
pub const SAMPLES: usize = 1024;

/// The minimum number of samples needed to divide a range into subranges or to report a hot spot in the range.
const MIN_SAMPLES: usize = 32;

/// The factor by which a subrange's load may exceed the wanted load. A hot key can make a closer match impossible.
const MAX_OVERSIZE: f64 = 1.25;

/// A key or partition that takes more than half of a group's operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field is the share of the operations in thousandths")]
pub enum HotSpot {
    /// One key. No split divides its load.
    Key { share_permille: u32 },
    /// Several keys of one partition. A split inside the partition divides their load.
    Partition { share_permille: u32 },
}

/// The cap on `seen`, the count of positions offered to the sampler. With the cap, new positions keep replacing old
/// samples at a steady rate, so the sample reflects the last few thousand operations.
const HORIZON: u64 = 8 * SAMPLES as u64;

/// A reservoir sample of positions (Vitter's algorithm R, 1985). A sample of accesses gives the median of the load, and
/// a sample of stored keys gives the median of the data.
#[derive(Clone, Default, Debug)]
pub struct Sampler {
    kept: Vec<Position>,
    seen: u64,
}

impl Sampler {
    /// Records the position of one operation.
    pub fn record(&mut self, position: &Position, rng: &mut Rng) {
        self.seen = (self.seen + 1).min(HORIZON);
        if self.kept.len() < SAMPLES {
            self.kept.push(position.clone());
            return;
        }
        let slot = random_below(rng, usize::try_from(self.seen).unwrap_or(SAMPLES));
        if let Some(kept) = self.kept.get_mut(slot) {
            *kept = position.clone();
        }
    }

    /// Discards all samples, for example after a range change.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the number of samples.
    #[must_use]
    pub fn len(&self) -> usize {
        self.kept.len()
    }

    /// Returns true if there are no samples.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// Returns the boundary that leaves half of the load on each side.
    #[must_use]
    pub fn median(&self, range: &KeyRange) -> Option<Position> {
        self.quantile(range, 500)
    }

    /// Returns the boundary strictly inside `range` that has about `permille` thousandths of the load before it.
    /// Returns `None` if no boundary has load on both sides, as when a single key has all the load.
    ///
    /// The boundary respects folders. It is the shortest byte string that separates two adjacent samples, so it divides
    /// only the folders that contain both.
    #[must_use]
    pub fn quantile(&self, range: &KeyRange, permille: u16) -> Option<Position> {
        self.cut(range, permille, 0)
    }

    /// Like [`Self::quantile`], but requires at least a third of the load on each side. Without this minimum, a
    /// boundary would move back and forth across a hot key, because the side with that key is always overloaded.
    #[must_use]
    pub fn fair_quantile(&self, range: &KeyRange, permille: u16) -> Option<Position> {
        self.cut(range, permille, 3)
    }

    /// Returns a boundary near the quantile `permille`, among the boundaries that leave at least `1 / parts` of the
    /// load on each side. If `parts` is zero, there is no such minimum.
    fn cut(&self, range: &KeyRange, permille: u16, parts: usize) -> Option<Position> {
        let inside = self.sorted(range);
        let wanted = inside.len() * usize::from(permille.min(1000));
        // Equal samples cannot be separated, so a boundary must fall between two different samples.
        let cuts = (1..inside.len()).filter(|cut| inside[cut - 1] != inside[*cut]);
        let min = inside.len().checked_div(parts).unwrap_or(0);
        let fair = cuts.filter(|cut| *cut >= min && inside.len() - cut >= min);
        let miss = |cut: &usize| (cut * 1000).abs_diff(wanted);
        let best = fair.clone().min_by_key(miss)?;
        let smaller_side = wanted.min(inside.len() * 1000 - wanted).max(1);
        let sides = |cut: &usize| (inside[*cut - 1], inside[*cut]);
        let cut = shallowest(best, fair, sides, |cut| miss(cut) as f64 / smaller_side as f64);
        Some(shortest_between(inside[cut - 1], inside[cut]))
    }

    /// Returns the samples inside `range`, in ring order.
    fn sorted(&self, range: &KeyRange) -> Vec<&Position> {
        let mut inside: Vec<&Position> = self.kept.iter().filter(|position| range.contains(position)).collect();
        inside.sort_unstable_by_key(|position| distance_from(&range.start, position));
        inside
    }

    /// Returns the key or partition that takes more than half of the operations in `range`, if there is one.
    #[must_use]
    pub fn hot_spot(&self, range: &KeyRange) -> Option<HotSpot> {
        let inside = self.sorted(range);
        // Only the middle sample needs checking. The samples are sorted, so if more than half of them belong to one key
        // or partition, the middle sample does too.
        let middle = inside.get(inside.len() / 2).filter(|_| inside.len() >= MIN_SAMPLES)?;
        let share = |count: usize| u32::try_from(count * 1000 / inside.len()).ok().filter(|share| *share > 500);
        let key = middle.key()?;
        let in_partition = |position: &Position| position.key().is_some_and(|it| it.partition() == key.partition());
        share(inside.iter().filter(|position| *position == middle).count())
            .map(|share_permille| HotSpot::Key { share_permille })
            .or_else(|| {
                let count = inside.iter().filter(|position| in_partition(position)).count();
                share(count).map(|share_permille| HotSpot::Partition { share_permille })
            })
    }

    /// Prepares to cut several subranges off `range`.
    pub(super) fn pieces(&self, range: &KeyRange) -> Pieces {
        let samples: Vec<Position> = self.sorted(range).into_iter().cloned().collect();
        Pieces { rest: range.clone(), total: samples.len(), samples }
    }
}

/// Cuts subranges off both ends of a range. A sample of the range's load determines the size of each subrange.
#[derive(Debug)]
pub(super) struct Pieces {
    rest: KeyRange,
    /// The samples inside `rest`, in ring order.
    samples: Vec<Position>,
    /// The number of samples in the original range.
    total: usize,
}

impl Pieces {
    /// Cuts off a subrange whose share of the original range's load is close to `wanted` and at least `min`. Returns
    /// the subrange and its actual share. The remaining range always keeps some load.
    pub(super) fn take(&mut self, wanted: f64, min: f64) -> Option<(KeyRange, f64)> {
        if self.total < MIN_SAMPLES {
            return None;
        }
        let count = self.samples.len();
        let cuts = (1..count).filter(|cut| self.samples[cut - 1] != self.samples[*cut]);
        let fitting = cuts
            .flat_map(|cut| [(cut, true, count - cut), (cut, false, cut)])
            .map(|(cut, upper, samples)| (cut, upper, samples as f64 / self.total as f64))
            .filter(|(_, _, share)| (min..=wanted * MAX_OVERSIZE).contains(share));
        let miss = |piece: &(usize, bool, f64)| (piece.2 - wanted).abs();
        let best = fitting.clone().min_by(|one, other| miss(one).total_cmp(&miss(other)).then(other.1.cmp(&one.1)))?;
        let samples = &self.samples;
        let sides = |piece: &(usize, bool, f64)| (&samples[piece.0 - 1], &samples[piece.0]);
        let (cut, upper, share) = shallowest(best, fitting, sides, |piece| miss(piece) / wanted);
        let at = shortest_between(&self.samples[cut - 1], &self.samples[cut]);
        let range = if upper {
            self.samples.truncate(cut);
            KeyRange { start: at.clone(), end: std::mem::replace(&mut self.rest.end, at) }
        } else {
            self.samples.drain(..cut);
            KeyRange { start: std::mem::replace(&mut self.rest.start, at.clone()), end: at }
        };
        Some((range, share))
    }
}

/// Returns the position with the fewest bytes in the ring interval `(left, right]`.
fn shortest_between(left: &Position, right: &Position) -> Position {
    if left > right {
        // The interval wraps around the ring, so it contains the ring's first position. That position is the empty byte
        // string, so none is shorter.
        return Position::first();
    }
    let common = left.0.iter().zip(right.0.iter()).take_while(|(left, right)| left == right).count();
    let length = (common + 1).min(right.0.len());
    Position(Bytes::copy_from_slice(&right.0[..length]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::Key;
    use crate::rng::Rng;
    use proptest::prelude::*;

    fn position(bytes: &[u8]) -> Position {
        Position(Bytes::copy_from_slice(bytes))
    }

    #[test]
    fn median_halves_sampled_load() {
        let mut rng = Rng::new(1);
        let mut sampler = Sampler::default();
        for _ in 0..50_000 {
            // Squaring skews the accesses toward low positions.
            let uniform = rng.next() >> 32;
            sampler.record(&position(&((uniform * uniform) >> 32).to_be_bytes()[4..]), &mut rng);
        }
        let median = sampler.median(&KeyRange::whole()).unwrap();
        let high =
            median.0.iter().chain([0, 0, 0].iter()).take(4).fold(0_u64, |all, byte| (all << 8) + u64::from(*byte));
        let share = (high as f64 / 2_f64.powi(32)).sqrt();
        assert!((share - 0.5).abs() < 0.08, "{share}");
    }

    #[test]
    fn recent_accesses_dominate_sample() {
        let mut rng = Rng::new(2);
        let mut sampler = Sampler::default();
        for _ in 0..1_000_000 {
            sampler.record(&position(&[10, rng.next() as u8]), &mut rng);
        }
        for _ in 0..3 * HORIZON {
            sampler.record(&position(&[200, rng.next() as u8]), &mut rng);
        }
        let median = sampler.median(&KeyRange::whole()).unwrap();
        assert!(median.0[0] == 200, "{median}");
    }

    #[test]
    fn one_key_cannot_be_cut() {
        let mut rng = Rng::new(3);
        let mut sampler = Sampler::default();
        for _ in 0..1000 {
            sampler.record(&position(&[5]), &mut rng);
        }
        assert_eq!(sampler.median(&KeyRange::whole()), None);
        for _ in 0..100 {
            sampler.record(&position(&[9]), &mut rng);
        }
        assert_eq!(sampler.median(&KeyRange::whole()), Some(position(&[9])));
        assert_eq!(sampler.fair_quantile(&KeyRange::whole(), 500), None, "nearly all load would be on one side");
        for _ in 0..900 {
            sampler.record(&position(&[9]), &mut rng);
        }
        assert_eq!(sampler.fair_quantile(&KeyRange::whole(), 500), Some(position(&[9])));
    }

    #[test]
    fn boundary_avoids_dividing_partition() {
        let mut rng = Rng::new(4);
        let mut sampler = Sampler::default();
        for i in 0..1000 {
            let key = Key::new(format!("tenant-{}/row-{i}", i % 50)).unwrap();
            sampler.record(&key.position(), &mut rng);
        }
        let median = sampler.median(&KeyRange::whole()).unwrap();
        assert!(median.0.len() <= 8, "{median} divides a partition");
    }

    fn sample_of(keys: impl Iterator<Item = String>) -> Sampler {
        let (mut sampler, mut rng) = (Sampler::default(), Rng::new(5));
        keys.for_each(|key| sampler.record(&Key::new(key).unwrap().position(), &mut rng));
        sampler
    }

    #[test]
    fn load_is_divided_at_a_folder_that_is_near_enough() {
        let at = |key: &'static str| Key::new(key).unwrap().position();
        let whole = KeyRange::whole();
        let folders = |first: u32| sample_of((0..1000).map(|i| format!("p/{}/{i:03}", u8::from(i >= first))));
        assert_eq!(folders(400).fair_quantile(&whole, 500), Some(at("p/1")));
        assert_eq!(folders(350).fair_quantile(&whole, 500), Some(at("p/1/5")));
        let (piece, _) = folders(170).pieces(&whole).take(0.2, 0.01).unwrap();
        assert_eq!(piece, KeyRange { start: Position::first(), end: at("p/1") });
    }

    #[test]
    fn a_hot_key_and_a_hot_partition_are_told_apart() {
        let hot_spot = |key: fn(u32) -> String| sample_of((0..1000).map(key)).hot_spot(&KeyRange::whole());
        assert_eq!(hot_spot(|i| format!("p{i}/k")), None);
        assert_eq!(hot_spot(|i| format!("p/{i}")), Some(HotSpot::Partition { share_permille: 1000 }));
        assert_eq!(hot_spot(|i| format!("p{}/k", i.min(200))), Some(HotSpot::Key { share_permille: 800 }));
    }

    #[test]
    fn pieces_are_disjoint_and_leave_a_hot_key_behind() {
        let hot = Key::new("p500/k").unwrap().position();
        let mut pieces = sample_of((0..1000).map(|i| format!("p{}/k", i.min(500)))).pieces(&KeyRange::whole());
        let taken: Vec<(KeyRange, f64)> = std::iter::from_fn(|| pieces.take(0.3, 0.01)).collect();
        assert!(taken.iter().map(|(_, share)| share).sum::<f64>() > 0.47, "{taken:?}");
        for (index, (range, _)) in taken.iter().enumerate() {
            assert!(!range.contains(&hot) && taken[..index].iter().all(|(other, _)| !other.overlaps(range)));
        }
    }

    proptest! {
        #[test]
        fn boundary_is_inside_range_with_load_on_both_sides(
            positions in proptest::collection::vec(proptest::collection::vec(0..4_u8, 0..4), 0..60),
            ends in (proptest::collection::vec(0..4_u8, 0..3), proptest::collection::vec(0..4_u8, 0..3)),
            permille in 0..1001_u16, seed in any::<u64>(),
        ) {
            let range = KeyRange { start: position(&ends.0), end: position(&ends.1) };
            let mut rng = Rng::new(seed);
            let mut sampler = Sampler::default();
            for bytes in &positions {
                sampler.record(&position(bytes), &mut rng);
            }
            let inside: Vec<_> = positions.iter().map(|bytes| position(bytes)).filter(|p| range.contains(p)).collect();
            let Some(boundary) = sampler.quantile(&range, permille) else {
                prop_assert!(inside.iter().all(|position| *position == inside[0]));
                return Ok(());
            };
            prop_assert!(range.contains(&boundary));
            prop_assert!(boundary != range.start && boundary != range.end);
            let left = KeyRange { start: range.start.clone(), end: boundary.clone() };
            prop_assert!(inside.iter().any(|position| left.contains(position)));
            prop_assert!(inside.iter().any(|position| !left.contains(position)));
        }
    }
}
