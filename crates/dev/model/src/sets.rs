//! Bit sets of nodes, ring positions and stored data.

use std::fmt;

/// The maximum number of nodes.
pub const NODES: usize = 4;

/// An index into [`State::nodes`](crate::state::State::nodes).
pub type NodeIndex = usize;

/// A set of nodes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Members(pub u8);

impl Members {
    /// The empty set.
    pub const NONE: Members = Members(0);

    /// True if the set contains `node`.
    pub const fn contains(self, node: NodeIndex) -> bool {
        self.0 & (1 << node) != 0
    }

    /// Returns the set with `node` added.
    #[must_use]
    pub const fn with(self, node: NodeIndex) -> Members {
        Members(self.0 | (1 << node))
    }

    /// Returns the set with `node` removed.
    #[must_use]
    pub const fn without(self, node: NodeIndex) -> Members {
        Members(self.0 & !(1 << node))
    }

    /// Returns the number of nodes in the set.
    pub const fn count(self) -> u32 {
        self.0.count_ones()
    }

    /// True if `votes` contains a majority of this set.
    pub const fn majority_in(self, votes: Members) -> bool {
        2 * (self.0 & votes.0).count_ones() > self.count()
    }

    /// True if this set is a subset of `others`.
    pub const fn within(self, others: Members) -> bool {
        self.0 & !others.0 == 0
    }

    /// Returns the nodes in index order.
    pub fn iter(self) -> impl Iterator<Item = NodeIndex> {
        (0..NODES).filter(move |node| self.contains(*node))
    }

    /// Returns all minimal majorities of this set.
    pub fn minimal_majorities(self) -> impl Iterator<Item = Members> {
        let needed = self.count() / 2 + 1;
        (1..1 << NODES).map(Members).filter(move |set: &Members| set.within(self) && set.count() == needed)
    }
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{")?;
        for node in self.iter() {
            write!(f, "{}", node_name(node))?;
        }
        write!(f, "}}")
    }
}

/// Returns the node's name in traces: A, B, C or D.
pub fn node_name(node: NodeIndex) -> char {
    ['A', 'B', 'C', 'D'].get(node).copied().unwrap_or('?')
}

/// A subset of the ring's three positions. Initially group `G` owns the first position and group `S` owns the other
/// two.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Positions(pub u8);

impl Positions {
    /// The empty set.
    pub const NONE: Positions = Positions(0);
    /// The position that group `G` owns initially.
    pub const FIRST: Positions = Positions(1);
    /// The ring position of group `S` that borders on the range of group `G`. A repartition moves this position between
    /// the groups.
    pub const BOUNDARY: Positions = Positions(2);
    /// The position of group `S` that a repartition does not move.
    pub const LAST: Positions = Positions(4);

    /// The three single-position sets.
    pub const EACH: [Positions; 3] = [Self::FIRST, Self::BOUNDARY, Self::LAST];

    /// Returns the union of the two sets.
    #[must_use]
    pub const fn and(self, other: Positions) -> Positions {
        Positions(self.0 | other.0)
    }

    /// Returns the positions that are not in `other`.
    #[must_use]
    pub const fn minus(self, other: Positions) -> Positions {
        Positions(self.0 & !other.0)
    }

    /// True if `other` is a subset of this set.
    pub const fn covers(self, other: Positions) -> bool {
        other.0 & !self.0 == 0
    }

    /// True if the two sets intersect.
    pub const fn intersects(self, other: Positions) -> bool {
        self.0 & other.0 != 0
    }

    /// Returns the mask of all data bits that belong to these positions.
    pub const fn all_data(self) -> Data {
        let mut bits = 0;
        let mut place = 0;
        while place < 3 {
            if self.0 & (1 << place) != 0 {
                bits |= DATA[place];
            }
            place += 1;
        }
        Data(bits)
    }

    /// Returns the initial data at these positions.
    pub const fn initial_data(self) -> Data {
        let all = self.all_data().0;
        Data(all & INITIAL_DATA)
    }
}

impl fmt::Debug for Positions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = ["first", "boundary", "last"];
        f.debug_set().entries(names.iter().enumerate().filter(|(i, _)| self.0 & (1 << i) != 0).map(|(_, n)| n)).finish()
    }
}

/// For each ring position, the mask of its [`Data`] bits. The lowest bit of a mask stands for the position's initial
/// value, and each higher bit stands for one client write.
const DATA: [u8; 3] = [0b0000_0001, 0b0001_1110, 0b1110_0000];
const INITIAL_DATA: u8 = 0b0010_0011;

/// The contents of a store: one bit for the initial value of each position, and one bit for each write.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Data(pub u8);

impl Data {
    /// No data.
    pub const NONE: Data = Data(0);

    /// Returns the union of the two sets.
    #[must_use]
    pub const fn and(self, other: Data) -> Data {
        Data(self.0 | other.0)
    }

    /// Returns the data stored at `positions`.
    #[must_use]
    pub const fn at(self, positions: Positions) -> Data {
        Data(self.0 & positions.all_data().0)
    }

    /// Returns the data stored outside `positions`.
    #[must_use]
    pub const fn outside(self, positions: Positions) -> Data {
        Data(self.0 & !positions.all_data().0)
    }

    /// True if this set contains all of `other`.
    pub const fn holds(self, other: Data) -> bool {
        other.0 & !self.0 == 0
    }

    /// Returns the position of a single write.
    pub fn position(self) -> Positions {
        Positions::EACH.into_iter().find(|p| p.all_data().holds(self)).unwrap_or(Positions::NONE)
    }

    /// Returns the bit that stands for a client write at `position`, where `number` counts that position's writes from
    /// zero. Returns `None` if the position's mask has no bit left for the write.
    pub fn write(position: Positions, number: u8) -> Option<Data> {
        let lowest = position.initial_data().0;
        let bit = Data(lowest.checked_shl(u32::from(number) + 1)?);
        (bit.0 != 0 && position.all_data().holds(bit)).then_some(bit)
    }
}

impl fmt::Debug for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08b}", self.0)
    }
}
