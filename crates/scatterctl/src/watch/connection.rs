//! One connection of a watch.

use super::events::{Event, Parser};
use super::invalid;
use crate::error::{Exit, Failure};
use crate::remote::Remote;
use crate::response::{self, Problem};
use crate::server::Effect;
use reqwest::header::{ACCEPT, HeaderMap};
use reqwest::{Method, Response, StatusCode};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::timeout;

/// The server sends a comment after this time without an event.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Connection<'a> {
    remote: &'a Remote,
    response: Response,
    parser: Parser,
    /// The remaining events of the last chunk.
    events: VecDeque<Event>,
}

impl<'a> Connection<'a> {
    pub(crate) async fn open(remote: &'a Remote, path: &str, cursor: Option<&str>) -> Result<Self, Failure> {
        let mut request = remote.without_timeout(Method::GET, path).header(ACCEPT, "text/event-stream");
        if let Some(cursor) = cursor {
            request = request.header("Last-Event-ID", cursor);
        }
        let connect = async {
            let response = remote.begin(request, Effect::Read).await?;
            if response::is_event_stream(response.status(), response.headers()) {
                return Ok(Self { remote, response, parser: Parser::default(), events: VecDeque::new() });
            }
            let other = remote.finish(response, Effect::Read).await?;
            Err(remote.foreign(other.status, &other.headers, Effect::Read))
        };
        unless_silent(remote, connect).await?
    }

    pub(crate) fn headers(&self) -> &HeaderMap {
        self.response.headers()
    }

    /// Returns the next event. The event `closed` and the end of the stream are errors.
    pub(crate) async fn next(&mut self) -> Result<Event, Failure> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return if event.name == "closed" { Err(closed(&event)) } else { Ok(event) };
            }
            let Ok(Some(chunk)) = unless_silent(self.remote, self.response.chunk()).await? else {
                let text = format!("the connection to {} was lost", self.remote.url());
                return Err(Failure::new(Exit::Unavailable, text));
            };
            self.events = self.parser.push(&chunk)?.into();
        }
    }
}

async fn unless_silent<T>(remote: &Remote, read: impl Future<Output = T>) -> Result<T, Failure> {
    let limit = HEARTBEAT_INTERVAL + 2 * remote.timeout();
    let silent = |_| Failure::new(Exit::Unavailable, format!("{} sent nothing for {limit:?}", remote.url()));
    timeout(limit, read).await.map_err(silent)
}

/// Returns the reason why the server has ended the watch.
fn closed(event: &Event) -> Failure {
    let Some(problem) = Problem::read(event.data.as_bytes()) else { return invalid(event) };
    let Ok(status) = StatusCode::from_u16(problem.status) else { return invalid(event) };
    Failure { status: Some(status), ..problem.failure(status, Effect::Read) }
}
