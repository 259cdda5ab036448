//! The actions of Chirp's users, as HTTP requests to Chirp or to a gateway.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use scatter_testbed::social::Graph;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::ChirpOptions;
use crate::connection::Connection;
use crate::error::BoxError;

/// The number of posts in a fetch, the length of a post, and the parallel fetches of a timeline, all as in Chirp.
pub(super) const LATEST_POSTS: usize = 20;
const POST_CHARS: usize = 140;
const PARALLEL: usize = 16;
/// The timeout of any request, including those that create the users.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A connection that was idle for longer is not reused, because the server may have closed it.
const MAX_IDLE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(super) enum Mode {
    /// The Chirp program.
    App,
    /// A gateway or node. One key holds the latest posts of a user.
    Plain,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Post {
    pub(super) number: u64,
    text: String,
}

pub(super) struct Server<'a> {
    mode: Mode,
    address: SocketAddr,
    graph: &'a Graph,
    /// Each graph has users of its own, so that the follows of an earlier run do not add to its timelines.
    graph_id: u32,
    idle: Mutex<Vec<(Connection, Instant)>>,
}

impl<'a> Server<'a> {
    pub(super) fn new(options: &ChirpOptions, graph: &'a Graph) -> Self {
        let graph_id = u32::from(options.seed) << 20 | options.users;
        Self { mode: options.mode, address: options.address, graph, graph_id, idle: Mutex::default() }
    }

    /// Creates the users and follows that do not exist yet.
    pub(super) async fn populate(&self) -> Result<(), BoxError> {
        let users = 0..self.graph.users();
        if self.mode == Mode::Plain {
            let create = async |user| self.send("PUT", &self.path(user), "if-none-match: *\r\n", "[]").await;
            return in_parallel(users.map(create)).await;
        }
        in_parallel(users.clone().map(async |user| self.send("PUT", &self.path(user), "", "").await)).await?;
        let follow = async |user| {
            for &author in self.graph.follows(user) {
                self.send("PUT", &format!("{}/follows/{}", self.path(user), self.name(author)), "", "").await?;
            }
            Ok(())
        };
        in_parallel(users.map(follow)).await
    }

    pub(super) async fn post(&self, author: usize) -> Result<Post, BoxError> {
        let (path, id) = (self.path(author), rand::random::<u64>());
        let text = format!("{id:.<POST_CHARS$}");
        if self.mode == Mode::App {
            let header = format!("idempotency-key: {id}\r\n");
            let reply = self.send("POST", &format!("{path}/posts"), &header, &text).await?.unwrap_or_default();
            let number = serde_json::from_str::<serde_json::Value>(&reply)?["number"].as_u64();
            return Ok(Post { number: number.ok_or("the reply has no number")?, text });
        }
        // Without a compare-and-swap, concurrent posts of one author would overwrite each other and count as missed.
        loop {
            let old = self.get(&path).await?;
            let mut posts: Vec<Post> = serde_json::from_str(&old)?;
            let post = Post { number: posts.first().map_or(1, |latest| latest.number + 1), text: text.clone() };
            posts.insert(0, post.clone());
            posts.truncate(LATEST_POSTS);
            let (key, new) = (self.key(author), serde_json::to_string(&posts)?);
            let swap = json!({"if": [{"key": key, "value": old}], "then": [{"op": "put", "key": key, "value": new}]});
            if self.send("POST", "/v1/txn", "", &swap.to_string()).await?.is_some() {
                return Ok(post);
            }
        }
    }

    /// Returns the latest posts of an author.
    pub(super) async fn fetch(&self, author: usize) -> Result<Vec<Post>, BoxError> {
        let suffix = if self.mode == Mode::App { "/posts" } else { "" };
        Ok(serde_json::from_str(&self.get(&(self.path(author) + suffix)).await?)?)
    }

    pub(super) async fn timeline(&self, reader: usize) -> Result<(), BoxError> {
        match self.mode {
            Mode::App => self.get(&format!("{}/timeline", self.path(reader))).await.map(drop),
            Mode::Plain => in_parallel(self.graph.follows(reader).iter().map(|&author| self.fetch(author))).await,
        }
    }

    fn name(&self, user: usize) -> String {
        format!("u{user}_{:x}", self.graph_id)
    }

    fn key(&self, user: usize) -> String {
        format!("chirp-plain.{}", self.name(user))
    }

    fn path(&self, user: usize) -> String {
        match self.mode {
            Mode::App => format!("/users/{}", self.name(user)),
            Mode::Plain => format!("/v1/kv/{}", self.key(user)),
        }
    }

    async fn get(&self, path: &str) -> Result<String, BoxError> {
        Ok(self.send("GET", path, "", "").await?.unwrap_or_default())
    }

    /// Returns the body of the reply, or `None` if a condition of the request was false.
    async fn send(&self, method: &str, path: &str, headers: &str, body: &str) -> Result<Option<String>, BoxError> {
        let idle = self.idle.lock().pop();
        let mut connection = match idle {
            Some((connection, since)) if since.elapsed() < MAX_IDLE => connection,
            _ => Connection::open(self.address).await?,
        };
        let line = format!("{method} {path}");
        let (status, reply) =
            tokio::time::timeout(TIMEOUT, connection.exchange(&line, headers, body.as_bytes())).await??;
        let reply = String::from_utf8_lossy(reply).into_owned();
        if !matches!(status, 200 | 201 | 412) {
            return Err(format!("{line}: status {status} {}", reply.trim()).into());
        }
        self.idle.lock().push((connection, Instant::now()));
        Ok((status != 412).then_some(reply))
    }
}

async fn in_parallel<T>(jobs: impl Iterator<Item: Future<Output = Result<T, BoxError>>>) -> Result<(), BoxError> {
    stream::iter(jobs).buffer_unordered(PARALLEL).try_for_each(async |_| Ok(())).await
}
