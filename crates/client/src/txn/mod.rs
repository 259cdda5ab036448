//! Strictly serializable transactions over any keys.
//!
//! | method | use |
//! | --- | --- |
//! | [`Client::commit`] | Runs a [`Txn`]. The servers evaluate its conditions and additions, so it suits hot keys. |
//! | [`Client::transact`] | Runs a closure that computes writes from gets and scans, and repeats it after a conflict. |
//! | [`Client::add`], [`Client::get_many`], [`Client::put_many`] | Shorthands for common transactions. |
//!
//! ```no_run
//! # async fn example(client: scatter_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use scatter_client::Key;
//! use scatter_client::txn::{If, Op, Txn, TxnError};
//!
//! let (ada, bob) = (&Key::new("ada/balance")?, &Key::new("bob/balance")?);
//! let transfer = Txn::new().when([If::at_least(ada, 30)]).then([Op::add(ada, -30), Op::add(bob, 30)]);
//! let is_paid = client.commit(transfer).await?.succeeded();
//!
//! let rename = client.transact(|txn| async move {
//!     if let Some(value) = txn.get(ada).await? {
//!         txn.put(bob, value);
//!         txn.delete(ada);
//!     }
//!     Ok::<_, TxnError>(())
//! });
//! rename.await?;
//! # Ok(())
//! # }
//! ```
//!
//! Dropping a transaction's future has the same effect as [`TxnError::Unknown`].

mod accesses;
mod admission;
mod builder;
mod calls;
mod closure;
mod error;
mod put;
mod range_delete;
mod read_budget;
mod reply;
mod run;
mod turns;

#[cfg(doc)]
use crate::Client;
pub(crate) use admission::Admission;
pub use builder::{If, Op, Txn};
pub(crate) use calls::ResponsiveGroups;
pub use closure::TxnHandle;
pub use error::TxnError;
pub use put::Put;
pub(crate) use read_budget::ReadBudget;
pub use reply::{Entry, OpReply, TxnReply};
pub(crate) use run::BindAs;
pub use scatter_protocol::txn::{
    Branch, InvalidTransaction, MAX_ADDS, MAX_RANGE_KEYS, MAX_RANGES, MAX_STEPS, MAX_TRANSACTION_BYTES, OpErrorKind,
};
pub(crate) use turns::Turns;
