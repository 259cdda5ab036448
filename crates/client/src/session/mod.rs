//! Sessions, locks and leader elections.
//!
//! A session is a lease. The cluster deletes the keys that are bound to it when it ends, or when it has received no
//! keep-alive for its time to live (ttl). [`Session::with_on_end`] keeps them instead.
//!
//! | type | use |
//! | --- | --- |
//! | [`Session`] | Keeps itself alive, binds keys and reports its loss. |
//! | [`Lock`] | A bound key with one holder at a time, and a fencing token. |
//! | [`Election`] | A lock whose value names the leader. |
//! | [`Sessions`] | Single requests by session ID, for programs that act on behalf of others. |
//!
//! ```no_run
//! # async fn write_report(_: scatter_client::Version) {}
//! # async fn example(client: scatter_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use scatter_client::Key;
//! use std::time::Duration;
//!
//! let session = client.session(Duration::from_secs(15)).await?;
//! let lock = session.lock(&Key::new("locks/report")?, "worker-1").await?;
//! tokio::select! {
//!     () = write_report(lock.token()) => {}
//!     () = lock.lost() => return Err("the lock was lost".into()),
//! }
//! lock.unlock().await?;
//! session.end().await?;
//! # Ok(())
//! # }
//! ```

mod bound_put;
mod check;
mod clock;
mod election;
mod error;
mod handle;
mod keep_alive;
mod list;
mod lock;
mod placement;
mod requests;

pub use bound_put::BoundPut;
#[doc(hidden)]
pub use bound_put::ConditionalPut;
pub use election::{Election, Leadership};
pub use error::SessionError;
pub use handle::Session;
pub(crate) use keep_alive::KeepAliveQueues;
pub use lock::Lock;
pub use requests::Sessions;
pub use scatter_protocol::attributes::OnEnd;
pub use scatter_protocol::session::{SessionId, SessionInfo, SessionLimit, SessionPage};

/// The pause before a session or a lock repeats a request that has failed.
const RETRY_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);
