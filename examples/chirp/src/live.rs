//! A user's live timeline, as server-sent events.
//!
//! A watch only says how many posts an author has. The posts themselves come from a scan that starts at the reader's
//! cursor. Therefore no post is missed or repeated if a watch starts over, or if the reader moves to another process.

use crate::error::{Error, Result};
use crate::name::Name;
use crate::store::{Cursor, Post, Store};
use axum::response::sse::Event;
use futures::stream::{self, SelectAll};
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use serde_json::json;
use std::collections::BTreeSet;
use tokio::sync::{Semaphore, mpsc};

const MAX_STREAMS: usize = 500;
static STREAMS: Semaphore = Semaphore::const_new(MAX_STREAMS);

/// Streams a timeline, starting after the event with the ID `after`, or with the latest posts if that is empty.
pub(crate) fn events(store: Store, user: Name, after: &str) -> Result<impl Stream<Item = Event> + use<>> {
    let cursor = parse_cursor(after).ok_or_else(|| Error::Invalid("`after` is not the ID of an event".into()))?;
    let permit = STREAMS.try_acquire().map_err(|_| Error::Busy)?;
    // The channel holds one event, so the backlog of a slow reader stays in Scatter.
    let (reader, mut events) = mpsc::channel(1);
    let feed = Feed { store, cursor, reader: reader.clone() };
    tokio::spawn(async move {
        tokio::select! {
            Err(error) = feed.run(&user) => eprintln!("the live timeline of {user} ended: {error}"),
            () = reader.closed() => {}
        }
        drop(permit);
    });
    Ok(stream::poll_fn(move |context| events.poll_recv(context)))
}

struct Feed {
    store: Store,
    cursor: Cursor,
    reader: mpsc::Sender<Event>,
}

impl Feed {
    async fn run(mut self, user: &Name) -> Result<()> {
        let mut following = self.store.watch(&user.key("following"));
        let mut heads = SelectAll::new();
        loop {
            tokio::select! {
                Some(count) = following.next() => {
                    count?;
                    self.update_authors(user).await?;
                    heads = self.cursor.keys().map(|author| self.watch_head(author.clone())).collect();
                }
                Some(change) = heads.next() => {
                    let (author, head) = change?;
                    self.catch_up(&author, head).await?;
                }
            }
        }
    }

    fn watch_head(&self, author: Name) -> impl Stream<Item = Result<(Name, u64)>> + use<> {
        self.store.watch(&author.key("head")).map_ok(move |head| (author.clone(), head))
    }

    /// Replaces the reader's timeline, unless its cursor already has the right authors.
    async fn update_authors(&mut self, user: &Name) -> Result<()> {
        let authors = self.store.authors(user).await?;
        if self.cursor.keys().ne(&authors) {
            self.start_over(authors).await?;
        }
        Ok(())
    }

    async fn start_over(&mut self, authors: BTreeSet<Name>) -> Result<()> {
        let (posts, cursor) = self.store.timeline(authors).await?;
        self.cursor = cursor;
        self.send("timeline", &posts).await;
        Ok(())
    }

    /// Sends the posts up to number `head` that the reader has not seen.
    async fn catch_up(&mut self, author: &Name, head: u64) -> Result<()> {
        // A reader can be ahead of the watch. It is ahead of the store only after a restore from a backup.
        let seen = self.cursor[author];
        if head < seen && self.store.latest_posts(author).await?.iter().all(|post| post.number < seen) {
            self.start_over(self.cursor.keys().cloned().collect()).await?;
        }
        while self.cursor[author] < head {
            let mut posts = self.store.posts_between(author, self.cursor[author], head).await?;
            self.cursor.insert(author.clone(), posts.last().map_or(head, |post| post.number));
            posts.reverse();
            self.send("posts", &posts).await;
        }
        Ok(())
    }

    /// Sends posts, newest first. The event's ID is the cursor, such as `ada:3,bob:7`.
    async fn send(&self, kind: &str, posts: &[Post]) {
        let id: Vec<_> = self.cursor.iter().map(|(author, number)| format!("{author}:{number}")).collect();
        let event = Event::default().event(kind).id(id.join(",")).data(json!(posts).to_string());
        // This fails only if the reader has left, which ends the task.
        let _ = self.reader.send(event).await;
    }
}

fn parse_cursor(id: &str) -> Option<Cursor> {
    let parse = |(author, number): (&str, &str)| author.parse().ok().zip(number.parse().ok());
    id.split_terminator(',').map(|entry| entry.split_once(':').and_then(parse)).collect()
}
