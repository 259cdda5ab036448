//! Chirp's data in Scatter. Every write is one transaction, and is safe to repeat.
//!
//! | key | value |
//! | --- | --- |
//! | `chirp/ada` | Empty. This partition is the sorted directory of users. |
//! | `chirp.ada/profile` | Empty. The user exists. |
//! | `chirp.ada/head` | The number of Ada's latest post. |
//! | `chirp.ada/posts/0000000001` | The text of a post. |
//! | `chirp.ada/receipts/ID` | The number of the post that the request with this idempotency key created. |
//! | `chirp.ada/following` | The number of users whom Ada follows. |
//! | `chirp.ada/follows/bob`, `chirp.bob/followers/ada` | Empty. Ada follows Bob. |

use crate::error::{Error, Result};
use crate::name::Name;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use scatter_client::txn::{If, Op, Txn};
use scatter_client::watch::{Change, Start, WatchSpec};
use scatter_client::{Client, Key, ReadOptions, Row, Scan, ScanOptions};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::time::Duration;

const MAX_POST_CHARS: usize = 140;
const MAX_ID_BYTES: usize = 64;
const MAX_FOLLOWS: usize = 200;
/// The most posts or search results in one reply.
const PAGE: usize = 20;
/// The number of authors whose posts a timeline fetches at the same time.
const PARALLEL_SCANS: usize = 16;
/// How long a post can be retried without the risk of a duplicate.
const RECEIPT_TTL: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Serialize)]
pub(crate) struct Post {
    author: Name,
    /// The posts of an author are numbered from 1, without gaps.
    pub(crate) number: u64,
    text: String,
    /// Scatter's version of the key, which is close to the Unix time in microseconds.
    version: u64,
}

/// A reader's position: the number of the last post seen from each author.
pub(crate) type Cursor = BTreeMap<Name, u64>;

#[derive(Clone)]
pub(crate) struct Store {
    client: Client,
}

impl Store {
    pub(crate) fn new(client: Client) -> Self {
        Self { client }
    }

    /// Creates a user. Returns false if the user already exists.
    pub(crate) async fn sign_up(&self, user: &Name) -> Result<bool> {
        let txn = Txn::new().when([If::absent(&user.key("profile"))]).then([
            Op::put(&user.key("profile"), ""),
            Op::put(&user.key("head"), "0"),
            Op::put(&user.key("following"), "0"),
            Op::put(&Key::new(format!("chirp/{user}")).expect("names are short"), ""),
        ]);
        Ok(self.client.commit(txn).await?.succeeded())
    }

    /// Publishes a post and returns its number. A repeat with the same `id` returns the same number.
    pub(crate) async fn post(&self, author: &Name, id: &str, text: &str) -> Result<u64> {
        if text.trim().is_empty() || text.chars().count() > MAX_POST_CHARS {
            return Err(Error::Invalid(format!("a post has 1 to {MAX_POST_CHARS} characters")));
        }
        if !(1..=MAX_ID_BYTES).contains(&id.len()) {
            return Err(Error::Invalid(format!("a post needs an Idempotency-Key of 1 to {MAX_ID_BYTES} bytes")));
        }
        let (head, receipt) = (&author.key("head"), &author.key(&format!("receipts/{id}")));
        // The closure runs again if a key that it read changes before the commit.
        let publish = self.client.transact(|txn| async move {
            if let Some(number) = txn.get(receipt).await? {
                let number = parse(&number)?;
                return match txn.get(&author.post_key(number)).await? {
                    Some(earlier) if earlier == text => Ok(number),
                    _ => Err(Error::Invalid("the Idempotency-Key was used for another post".into())),
                };
            }
            let latest = txn.get(head).await?.ok_or_else(|| Error::NoSuchUser(author.clone()))?;
            let number = parse::<u64>(&latest)? + 1;
            txn.put(head, number.to_string());
            txn.put(&author.post_key(number), text.to_owned());
            txn.put_with_ttl(receipt, number.to_string(), RECEIPT_TTL);
            Ok(number)
        });
        publish.await
    }

    /// Writes both sides of a follow, which may belong to different groups.
    pub(crate) async fn follow(&self, user: &Name, author: &Name) -> Result<()> {
        if user == author {
            return Err(Error::Invalid("users cannot follow themselves".into()));
        }
        let [follows, follower, count] = &follow_keys(user, author);
        let txn = Txn::new()
            .when([If::absent(follows), If::exists(&user.key("profile")), If::exists(&author.key("profile"))])
            .when([If::at_most(count, MAX_FOLLOWS as i64 - 1)])
            .then([Op::put(follows, ""), Op::put(follower, ""), Op::add(count, 1)]);
        // `failed` is the index of the first false condition.
        match self.client.commit(txn).await?.failed {
            None | Some(0) => Ok(()),
            Some(1) => Err(Error::NoSuchUser(user.clone())),
            Some(2) => Err(Error::NoSuchUser(author.clone())),
            Some(_) => Err(Error::Invalid(format!("a user can follow at most {MAX_FOLLOWS} others"))),
        }
    }

    /// Deletes both sides of a follow, if it exists.
    pub(crate) async fn unfollow(&self, user: &Name, author: &Name) -> Result<()> {
        let [follows, follower, count] = &follow_keys(user, author);
        let undo = [Op::delete(follows), Op::delete(follower), Op::add(count, -1)];
        self.client.commit(Txn::new().when([If::exists(follows)]).then(undo)).await?;
        Ok(())
    }

    /// Fails unless the user exists.
    pub(crate) async fn require(&self, user: &Name) -> Result<()> {
        let profile = self.client.get(&user.key("profile"), ReadOptions::default()).await?;
        profile.found.map(drop).ok_or_else(|| Error::NoSuchUser(user.clone()))
    }

    /// Returns the first users whose names start with `prefix`.
    pub(crate) async fn search(&self, prefix: &str) -> Result<Vec<Name>> {
        self.list(Scan::prefix(format!("chirp/{prefix}"))?, PAGE, last_segment).await
    }

    pub(crate) async fn follows(&self, user: &Name) -> Result<Vec<Name>> {
        self.list(Scan::prefix(format!("chirp.{user}/follows/"))?, MAX_FOLLOWS, last_segment).await
    }

    /// Returns the first followers. A user can have any number of them.
    pub(crate) async fn followers(&self, user: &Name) -> Result<Vec<Name>> {
        self.list(Scan::prefix(format!("chirp.{user}/followers/"))?, MAX_FOLLOWS, last_segment).await
    }

    /// Returns the authors in a user's timeline, including the user.
    pub(crate) async fn authors(&self, user: &Name) -> Result<BTreeSet<Name>> {
        Ok(self.follows(user).await?.into_iter().chain([user.clone()]).collect())
    }

    /// Returns an author's latest posts, newest first.
    pub(crate) async fn latest_posts(&self, author: &Name) -> Result<Vec<Post>> {
        self.posts(author, Scan::prefix(format!("chirp.{author}/posts/"))?.reversed()).await
    }

    /// Returns the first of an author's posts after number `seen` and up to number `head`, oldest first.
    pub(crate) async fn posts_between(&self, author: &Name, seen: u64, head: u64) -> Result<Vec<Post>> {
        let (start, end) = (author.post_key(seen + 1), author.post_key(head + 1));
        self.posts(author, Scan::between(Some(start.bytes()), Some(end.bytes()))?).await
    }

    /// Merges the latest posts of `authors`, newest first. Each author is read at a different moment.
    pub(crate) async fn timeline(&self, authors: BTreeSet<Name>) -> Result<(Vec<Post>, Cursor)> {
        let fetch = |author: Name| async move { self.latest_posts(&author).await.map(|posts| (author, posts)) };
        let mut fetches = stream::iter(authors).map(fetch).buffer_unordered(PARALLEL_SCANS);
        let (mut timeline, mut cursor) = (Vec::new(), Cursor::new());
        while let Some((author, posts)) = fetches.try_next().await? {
            cursor.insert(author, posts.first().map_or(0, |post| post.number));
            timeline.extend(posts);
        }
        timeline.sort_by_key(|post| std::cmp::Reverse(post.version));
        timeline.truncate(PAGE);
        Ok((timeline, cursor))
    }

    /// Yields a counter's value now, and again after it changes. The client shares equal watches among all readers.
    pub(crate) fn watch(&self, counter: &Key) -> BoxStream<'static, Result<u64>> {
        let spec = WatchSpec::new(Scan::key(counter), false).expect("a key is a valid range");
        let values = self.client.watch(spec, Start::State).err_into::<Error>().try_filter_map(|event| async move {
            event.changes.last().and_then(Change::value).map(|value| parse(value)).transpose()
        });
        values.boxed()
    }

    async fn posts(&self, author: &Name, scan: Scan) -> Result<Vec<Post>> {
        let decode = |row: Row<'_>| {
            let (number, text) = (last_segment(row)?, parse(row.value.unwrap_or_default())?);
            Ok(Post { author: author.clone(), number, text, version: row.version.0 })
        };
        self.list(scan, PAGE, decode).await
    }

    /// Decodes the first `limit` rows of a scan. A page ends at the boundary of a group, so this may take several.
    async fn list<T>(&self, scan: Scan, limit: usize, decode: impl Fn(Row<'_>) -> Result<T>) -> Result<Vec<T>> {
        let mut pages = self.client.scan(scan, ScanOptions { limit: limit as u32, ..ScanOptions::default() });
        let mut items = Vec::new();
        while items.len() < limit
            && let Some(page) = pages.try_next().await.map_err(|interrupted| interrupted.error)?
        {
            items.extend(page.rows.iter().map(&decode));
        }
        items.into_iter().take(limit).collect()
    }
}

fn follow_keys(user: &Name, author: &Name) -> [Key; 3] {
    [user.key(&format!("follows/{author}")), author.key(&format!("followers/{user}")), user.key("following")]
}

/// Parses the part of a row's key after the last slash.
fn last_segment<T: FromStr>(row: Row<'_>) -> Result<T> {
    parse(row.key.rsplit(|byte| *byte == b'/').next().unwrap_or_default())
}

fn parse<T: FromStr>(bytes: &[u8]) -> Result<T> {
    let parsed = str::from_utf8(bytes).ok().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| Error::Corrupt(bytes.escape_ascii().to_string()))
}
