//! Leader election: a lock whose value names the leader.

use super::{Lock, Session, SessionError};
use crate::client::Client;
use crate::error::ReadError;
use crate::requests::ReadOptions;
use crate::watch::{EventKind, Start, WatchFailure, WatchSpec, found};
use bytes::Bytes;
use futures::{Stream, TryStreamExt as _, stream};
use scatter_protocol::command::Found;
use scatter_protocol::ring::Key;
use scatter_protocol::scan::Scan;
use scatter_protocol::types::Version;

/// An election among the programs that use the same key.
///
/// ```no_run
/// # async fn schedule_jobs(_: scatter_client::Version) {}
/// # async fn example(client: scatter_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let election = client.election(scatter_client::Key::new("leaders/scheduler")?);
/// loop {
///     let session = client.session(std::time::Duration::from_secs(15)).await?;
///     let leadership = election.campaign(&session, "scheduler-1:9000").await?;
///     tokio::select! {
///         () = schedule_jobs(leadership.token()) => break,
///         () = leadership.lost() => {}
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    client: Client,
    key: Key,
}

/// One term as the leader of an [`Election`]. Dropping it resigns in the background.
#[derive(Debug)]
#[must_use = "dropping the leadership resigns"]
pub struct Leadership(Lock);

impl Client {
    /// Returns the election that uses `key`.
    #[must_use]
    pub fn election(&self, key: Key) -> Election {
        Election { client: self.clone(), key }
    }
}

impl Election {
    /// Waits until this candidate leads, and publishes `value`. See [`Session::lock`].
    pub async fn campaign(&self, session: &Session, value: impl Into<Bytes>) -> Result<Leadership, SessionError> {
        session.lock(&self.key, value).await.map(Leadership)
    }

    /// Returns the leader's value, or `None` if nobody leads.
    pub async fn leader(&self) -> Result<Option<Found>, ReadError> {
        Ok(self.client.get(&self.key, ReadOptions::default()).await?.found)
    }

    /// Returns a stream of the current [leader](Self::leader) and of each change. An observer that has fallen far
    /// behind skips to the current leader.
    pub fn observe(&self) -> impl Stream<Item = Result<Option<Found>, WatchFailure>> + Send + Unpin + use<> {
        let spec = WatchSpec::new(Scan::key(&self.key), false).expect("a single key can be watched");
        let (mut is_live, mut current, mut reported) = (false, None, None);
        let leaders = self.client.watch(spec, Start::State).map_ok(move |event| {
            let mut leaders: Vec<_> = event.changes.iter().map(found).collect();
            match event.kind {
                EventKind::Reset => (is_live, current) = (false, None),
                EventKind::Changes if !is_live => leaders.drain(..).for_each(|listed| current = listed),
                EventKind::Live if !is_live => (is_live, leaders) = (true, vec![current.take()]),
                EventKind::Changes | EventKind::Live | EventKind::Progress | EventKind::Whole => {}
            }
            leaders.retain(|leader| {
                let version = leader.as_ref().map(|found| found.version);
                reported.replace(version) != Some(version)
            });
            stream::iter(leaders.into_iter().map(Ok))
        });
        leaders.try_flatten()
    }
}

impl Leadership {
    /// Returns the term's [fencing token](Lock::token). [`Self::proclaim`] changes the key's version, but not the
    /// token.
    #[must_use]
    pub const fn token(&self) -> Version {
        self.0.token()
    }

    /// Publishes a new value without an election. Fails if the term has ended.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<(), SessionError> {
        self.0.rewrite(value.into()).await
    }

    /// Waits until the term has ended. See [`Lock::lost`].
    pub async fn lost(&self) {
        self.0.lost().await;
    }

    /// Ends the term, so that the next candidate leads. See [`Lock::unlock`].
    pub async fn resign(self) -> Result<(), SessionError> {
        self.0.unlock().await
    }
}
