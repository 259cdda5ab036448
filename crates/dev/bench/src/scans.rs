//! Scans: pages beside etcd's ranges, and what one long scan does to memory and to single keys.

pub mod long;
pub mod pages;

use std::error::Error;
use std::net::SocketAddr;

use bytes::Bytes;
use rand::distr::Alphanumeric;
use rand::{Rng, RngCore};

use crate::batches;

/// The name of its part of the document.
pub const PART: &str = "scans";

/// Why a measurement ended early.
pub type Failure = Box<dyn Error + Send + Sync>;

/// The kinds of value: JSON has the one as it is, the other in base64. Each has a partition of its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Values {
    /// Random letters and digits.
    Text,
    /// Random bytes.
    Binary,
}

impl Values {
    const fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Binary => "binary",
        }
    }

    fn key(self, number: u64) -> String {
        format!("{}/{number:08}", self.name())
    }

    /// A new value.
    pub fn value(self, bytes: usize) -> Bytes {
        let mut value = vec![0; bytes];
        match self {
            Self::Text => value.fill_with(|| rand::rng().sample(Alphanumeric)),
            Self::Binary => rand::rng().fill_bytes(&mut value),
        }
        value.into()
    }
}

fn fill(node: SocketAddr, values: Values, keys: u64, value_bytes: usize) -> Result<(), Failure> {
    batches::fill(node, keys, |number| (values.key(number), values.value(value_bytes)))
}
