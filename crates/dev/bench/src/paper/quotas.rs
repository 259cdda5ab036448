//! SCAFFOLD
use super::{Context, Findings};
use crate::error::BoxError;
pub(super) fn primaries(_: Context<'_>) -> Result<Findings, BoxError> {
    todo!()
}
pub(super) fn balance(_: Context<'_>) -> Result<Findings, BoxError> {
    todo!()
}
pub(super) fn scaling(_: Context<'_>) -> Result<Findings, BoxError> {
    todo!()
}
#[derive(clap::Args, Debug)]
pub(super) struct QuotaOptions {}
