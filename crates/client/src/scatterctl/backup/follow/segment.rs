//! The watch on one segment of the ring, which reconnects after errors.

use super::{Follower, gap};
use crate::backoff::Backoff;
use crate::error::Failure;
use crate::remote::WATCH_PATH;
use crate::watch::{Connection, Event};
use futures::{Stream, stream};
use reqwest::StatusCode;

pub(in crate::backup) fn segment_path(index: usize, count: usize) -> String {
    format!("{WATCH_PATH}?segment={index}/{count}")
}

/// Returns the events after `cursor`, or from now on if it is empty. An error means that the watch cannot continue.
pub(super) fn events<'a>(
    follower: &'a Follower<'a>,
    path: String,
    cursor: String,
) -> impl Stream<Item = Result<Event, Failure>> + 'a {
    let segment = Segment { follower, path, cursor, connection: None };
    stream::unfold(segment, |mut segment| async move { Some((segment.next().await, segment)) })
}

struct Segment<'a> {
    follower: &'a Follower<'a>,
    path: String,
    cursor: String,
    connection: Option<Connection<'a>>,
}

impl<'a> Segment<'a> {
    async fn next(&mut self) -> Result<Event, Failure> {
        let mut backoff = Backoff::default();
        loop {
            let failure = match self.read().await {
                Ok(event) => return Ok(event),
                Err(failure) => failure,
            };
            // Another cluster rejects the cursor, and splits can give the segment too many groups.
            let is_rejected = matches!(failure.status, Some(StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE));
            if is_rejected || self.follower.is_fatal(&failure) {
                return Err(failure);
            }
            backoff.pause(&failure).await;
        }
    }

    async fn read(&mut self) -> Result<Event, Failure> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let event = connection.next().await?;
        if let Some(id) = &event.id {
            self.cursor.clone_from(id);
        }
        self.connection = Some(connection);
        Ok(event)
    }

    async fn connect(&self) -> Result<Connection<'a>, Failure> {
        let (remote, cursor) = (self.follower.remote, Some(self.cursor.as_str()).filter(|cursor| !cursor.is_empty()));
        let mut connection = Connection::open(remote, &self.path, cursor).await?;
        if connection.headers().contains_key("scatter-watch-format") {
            return Ok(connection);
        }
        // The rows of older gateways lack `on_end`. A stream that only reports an error may lack the header too.
        connection.next().await?;
        Err(gap(format!("a watch lacks the header Scatter-Watch-Format; upgrade {}, or check its proxy", remote.url())))
    }
}
