//! Reads the pages of an export from a cut of its range.

use crate::error::Failure;
use crate::keys::{Pacer, Page, Row};
use crate::output::print_stderr;
use crate::remote::{Remote, encoded};
use crate::response::HttpResponse;
use crate::server::Effect;
use crate::signals::{self, SignalStream};
use reqwest::{Method, RequestBuilder};
use scatter_protocol::cut::{MAX_RANGE_HOLD, RANGE_RENEWAL};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::cell::Cell;
use std::collections::VecDeque;

#[derive(Deserialize)]
struct Cut {
    id: String,
    parts: Vec<Part>,
}

#[derive(Deserialize)]
struct Part {
    cursor: String,
}

/// A paged snapshot. The cut is taken with the first page.
pub(super) struct Snapshot<'a> {
    pacer: &'a Pacer<'a>,
    /// The query that names the range.
    range: String,
    /// The cut's path and range, once it is taken.
    path: Option<String>,
    /// The cursors of the unfinished parts, in order.
    cursors: VecDeque<String>,
}

impl<'a> Snapshot<'a> {
    pub(super) fn new(pacer: &'a Pacer<'a>, prefix: &[u8]) -> Self {
        let range = format!("prefix={}", encoded(prefix));
        Self { pacer, range, path: None, cursors: VecDeque::new() }
    }

    /// Fetches the next page, which may be empty. Returns `None` after the last page.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Row>>, Failure> {
        if self.path.is_none() {
            self.take().await.map_err(|failure| {
                let text = format!("cannot take a snapshot (--no-snapshot exports without one): {}", failure.text);
                Failure::new(failure.exit, text)
            })?;
        }
        let (Some(path), Some(cursor)) = (&self.path, self.cursors.pop_front()) else { return Ok(None) };
        let remote = self.pacer.remote;
        let page = format!("{path}&cursor={}", encoded(cursor.as_bytes()));
        let Page { keys, cursor } = self.fetch(|| remote.data_request(Method::GET, &page)).await?;
        if let Some(cursor) = cursor {
            self.cursors.push_front(cursor);
        }
        Ok(Some(keys))
    }

    async fn take(&mut self) -> Result<(), Failure> {
        let is_retry = Cell::new(false);
        let request = || {
            // The default hold can be too short for a busy range with many groups.
            let hold = if is_retry.replace(true) { format!("&hold={MAX_RANGE_HOLD:?}") } else { String::new() };
            self.pacer.remote.data_request(Method::POST, &format!("/v1/cuts?{}{hold}", self.range))
        };
        let Cut { id, parts } = self.fetch(request).await?;
        let path = self.path.insert(format!("/v1/cuts/{}?{}", encoded(id.as_bytes()), self.range)).clone();
        tokio::spawn(keep(self.pacer.remote.clone(), path, SignalStream::install()?));
        self.cursors.extend(parts.into_iter().map(|part| part.cursor));
        Ok(())
    }

    async fn fetch<T: DeserializeOwned>(&self, request: impl Fn() -> RequestBuilder) -> Result<T, Failure> {
        let HttpResponse { status, headers, body } = self.pacer.send(request, Effect::Read).await?;
        serde_json::from_slice(&body).map_err(|_| self.pacer.remote.foreign(status, &headers, Effect::Read))
    }

    /// Frees the cut, if it was taken.
    pub(super) async fn free(self) {
        if let Some(path) = &self.path {
            free(self.pacer.remote, path).await;
        }
    }
}

/// Renews the cut, and frees it before a signal ends the process. It needs its own task, because the export's output
/// can block the main thread.
async fn keep(remote: Remote, path: String, mut signals: SignalStream) {
    let renew = || async {
        tokio::time::sleep(RANGE_RENEWAL / 2).await;
        // The TTL outlasts a few failed renewals, and the next page reports a lost cut.
        drop(remote.send(remote.data_request(Method::PUT, &path), Effect::Read).await);
    };
    let signal = loop {
        tokio::select! {
            signal = signals.next() => break signal,
            () = renew() => {}
        }
    };
    tokio::select! {
        () = free(&remote, &path) => {}
        _ = signals.next() => {}
    }
    signals::exit_by(signal);
}

async fn free(remote: &Remote, path: &str) {
    if let Err(Failure { text, .. }) = remote.send(remote.data_request(Method::DELETE, path), Effect::Read).await {
        print_stderr(&format!("warning: cannot free the snapshot, which expires in a few minutes: {text}"));
    }
}
