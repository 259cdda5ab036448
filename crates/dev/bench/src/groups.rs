//! `scatter-bench groups`: measures the cost of groups, splits, merges and the replacement of a dead member.
//!
//! Each part starts its own three nodes and a gateway on this host.

pub mod cost;
pub mod moves;
pub mod replace;
pub mod report;
pub(crate) mod setup;

use std::path::Path;

use crate::cluster::Programs;
use crate::error::BoxError;
use report::Measurements;
pub use setup::{Part, Settings};

/// Runs the selected parts of the benchmark, each with its own clusters in `dir`.
pub fn measure(settings: &Settings, programs: &Programs, dir: &Path) -> Result<Measurements, BoxError> {
    let mut findings = Measurements::default();
    for part in &settings.parts {
        let dir = dir.join(format!("{part:?}").to_lowercase());
        match part {
            Part::Idle => findings.idle = Some(cost::idle(settings, programs, &dir)?),
            Part::Many => findings.many = Some(cost::many(settings, programs, &dir)?),
            Part::Moves => findings.moves = Some(moves::moves(settings, programs, &dir)?),
            Part::Replace => findings.replace = Some(replace::replace(settings, programs, &dir)?),
        }
        // Free the disk space for the next part.
        std::fs::remove_dir_all(dir)?;
    }
    Ok(findings)
}
