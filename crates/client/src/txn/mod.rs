//! Transactions over any keys.

mod calls;
mod error;
mod run;

pub(crate) use calls::SupportingGroups;
pub use error::TxnError;
