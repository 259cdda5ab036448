//! The rights that a request takes.

use std::fmt;

/// An operator's order. Its dry run takes the same right.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the orders of docs/reference/admin-api.md")]
pub enum Order {
    Split,
    Merge,
    Repartition,
    Members,
    TransferLeader,
    Drain,
    Undrain,
    Remove,
    Recover,
}

impl Order {
    /// All orders.
    pub const ALL: [Self; 9] = [
        Self::Split,
        Self::Merge,
        Self::Repartition,
        Self::Members,
        Self::TransferLeader,
        Self::Drain,
        Self::Undrain,
        Self::Remove,
        Self::Recover,
    ];

    /// Its name in the auth file, which is the end of its path.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Split => "split",
            Self::Merge => "merge",
            Self::Repartition => "repartition",
            Self::Members => "members",
            Self::TransferLeader => "transfer-leader",
            Self::Drain => "drain",
            Self::Undrain => "undrain",
            Self::Remove => "remove",
            Self::Recover => "recover",
        }
    }

    /// The order of that name; else a sentence that lists the names.
    pub fn named(name: &str) -> Result<Self, String> {
        let known = || format!("there is no order `{name}`; known are {}", Self::ALL.map(Self::name).join(", "));
        Self::ALL.into_iter().find(|order| order.name() == name).ok_or_else(known)
    }
}

/// The keys that a scan looks at. Its cursor may name any of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keys<'a> {
    /// The whole ring.
    All,
    /// Those from the first on and below the second.
    Between(&'a [u8], &'a [u8]),
}

impl<'a> From<Option<(&'a [u8], &'a [u8])>> for Keys<'a> {
    fn from(bounds: Option<(&'a [u8], &'a [u8])>) -> Self {
        bounds.map_or(Self::All, |(from, to)| Self::Between(from, to))
    }
}

/// One right.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need<'a> {
    /// None: probes and the page.
    Nothing,
    /// To be somebody, whoever.
    Name,
    /// To read a key.
    Read(&'a [u8]),
    /// To write a key, and to learn its version.
    Write(&'a [u8]),
    /// To read all of some keys.
    List(Keys<'a>),
    /// To see ring, nodes and events.
    Status,
    /// To see metrics.
    Metrics,
    /// To give an order.
    Order(Order),
}

/// A request that tells its rights. An implementation names every field of the request, so that a new one does not compile before somebody has
/// decided who may.
pub trait Needs {
    /// Calls `need` for each right, and stops at the first error.
    fn needs<E>(&self, need: impl FnMut(Need<'_>) -> Result<(), E>) -> Result<(), E>;
}

impl Needs for Need<'_> {
    fn needs<E>(&self, mut need: impl FnMut(Need<'_>) -> Result<(), E>) -> Result<(), E> {
        need(*self)
    }
}

/// The most bytes of a key that a sentence repeats.
const MOST_SHOWN: usize = 200;

fn shown(key: &[u8]) -> String {
    let more = if key.len() > MOST_SHOWN { "…" } else { "" };
    let key = &key[..key.len().min(MOST_SHOWN)];
    match std::str::from_utf8(key) {
        Ok(text) => format!("{}{more}", text.escape_debug()),
        Err(_) => format!("{}{more}", key.escape_ascii()),
    }
}

/// The words behind "may".
impl fmt::Display for Need<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing | Self::Name => f.write_str("ask this"),
            Self::Read(key) => write!(f, "read {}", shown(key)),
            Self::Write(key) => write!(f, "write {}", shown(key)),
            Self::List(Keys::All) => f.write_str("look through all keys, as a scan without a slash in its prefix does"),
            Self::List(Keys::Between(from, to)) => write!(f, "list the keys from {} below {}", shown(from), shown(to)),
            Self::Status => f.write_str("see the status"),
            Self::Metrics => f.write_str("see the metrics"),
            Self::Order(order) => write!(f, "give the order {}", order.name()),
        }
    }
}
