//! SCAFFOLD
use super::{Context, Findings};
use crate::error::BoxError;
pub(super) fn rounds(_: Context<'_>) -> Result<Findings, BoxError> {
    todo!()
}
pub(super) fn placement(_: Context<'_>) -> Result<Findings, BoxError> {
    todo!()
}
pub(super) fn operations(_: Context<'_>) -> Result<Findings, BoxError> {
    todo!()
}
pub(super) fn elections(_: Context<'_>) -> Result<Findings, BoxError> {
    todo!()
}
pub(super) fn zone_reads(_: Context<'_>) -> Result<Findings, BoxError> {
    todo!()
}
