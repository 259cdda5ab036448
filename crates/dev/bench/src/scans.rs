//! `scatter-bench scans`: compares scan pages with etcd's range reads, and measures the side effects of one long scan.

pub mod long;
pub mod pages;

use std::error::Error;
use std::net::SocketAddr;

use bytes::Bytes;
use rand::distr::Alphanumeric;
use rand::{Rng, RngCore};

use crate::batches;

/// Name of the generated section in the benchmarks page.
pub const PART: &str = "scans";

/// Why a measurement ended early.
pub type Failure = Box<dyn Error + Send + Sync>;

/// The content of generated values. JSON responses carry text verbatim and binary values as base64.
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

    /// Generates a random value of the given size.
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
