//! The experiments across distant sites. The harness reaches every server without delay, so a request to a server
//! takes as long as for a client at that server's site.

pub(crate) mod cases;
mod deployment;
mod operations;
mod placement;
pub(crate) mod requests;
mod rounds;
mod zone_reads;

pub(super) use operations::run as operations;
pub(super) use placement::run as placement;
pub(super) use rounds::run as rounds;
pub(super) use zone_reads::run as zone_reads;
