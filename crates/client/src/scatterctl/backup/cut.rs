//! Takes, reads, renews and frees a cut.

use super::error;
use super::manifest::{Summary, Time};
use super::signals::Signals;
use crate::error::Failure;
use crate::keys::Pacer;
use crate::output::print_stderr;
use crate::remote::{Remote, encoded};
use crate::response::{HttpResponse, Problem, header};
use crate::server::Effect;
use bytes::Bytes;
use futures::FutureExt as _;
use reqwest::header::{ACCEPT, HeaderName};
use reqwest::{Method, RequestBuilder, StatusCode};
use scatter_client::MAX_PAGE_ROWS;
use serde::Deserialize;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The TTL is short, so that the cut of a killed process soon frees its disk space.
const TTL_SECONDS: u64 = 60;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// The longest wait for other cuts to end. It outlasts the cuts of killed backups.
const MAX_WAIT: Duration = Duration::from_secs(TTL_SECONDS + 30);
const WAIT_INTERVAL: Duration = Duration::from_secs(2);
/// The holds that are tried in turn without `--hold`.
const DEFAULT_HOLD: Duration = Duration::from_millis(250);
const LONGER_HOLDS: [Duration; 2] = [Duration::from_secs(1), scatter_core::cut::MAX_HOLD];
/// The request timeout of a retry, as a multiple of its hold. A leader needs ten times the length of a pause to regain
/// its pause budget.
const TIMEOUT_IN_HOLDS: u32 = 25;
/// The maximum number of requests for a page whose body does not match its headers.
const MAX_PAGE_ATTEMPTS: usize = 5;

#[derive(Deserialize)]
pub(super) struct Cut {
    id: String,
    version: u64,
    time: Time,
    cluster: String,
    pub(super) parts: Vec<Part>,
    #[serde(skip, default = "Instant::now")]
    pub(super) taken: Instant,
}

#[derive(Deserialize)]
pub(super) struct Part {
    pub(super) cursor: String,
    keys: u64,
    bytes: u64,
}

pub(super) struct Page {
    pub(super) lines: Bytes,
    pub(super) keys: u64,
    /// The cursor of the part's next page.
    pub(super) next: Option<String>,
}

impl Cut {
    pub(super) async fn take(remote: &Remote, hold: Option<Duration>, signals: &mut Signals) -> Result<Self, Failure> {
        let mut result = Self::take_with(remote, hold.unwrap_or(DEFAULT_HOLD), signals).await;
        for longer in LONGER_HOLDS {
            let Err(Failure { text, problem, .. }) = &result else { break };
            if hold.is_some() || !problem.as_ref().is_some_and(Problem::needs_more_time) {
                break;
            }
            print_stderr(&format!("retrying with --hold {longer:?}: {text}"));
            result = Self::take_with(&remote.with_default_timeout(longer * TIMEOUT_IN_HOLDS), longer, signals).await;
        }
        result
    }

    async fn take_with(remote: &Remote, hold: Duration, signals: &mut Signals) -> Result<Self, Failure> {
        let path = format!("/v1/cuts?ttl={TTL_SECONDS}s&hold={}ms", hold.as_millis());
        let (started, mut has_warned) = (Instant::now(), false);
        loop {
            // If a signal cancels this request, the server frees the cut, or the cut expires.
            match signals.guard(remote.send(remote.data_request(Method::POST, &path), Effect::Read)).await {
                Ok(HttpResponse { status, headers, body }) => {
                    let cut = serde_json::from_slice(&body).ok().filter(|cut: &Self| !cut.parts.is_empty());
                    return cut.ok_or_else(|| remote.foreign(status, &headers, Effect::Read));
                }
                Err(failure)
                    if failure.status == Some(StatusCode::TOO_MANY_REQUESTS) && started.elapsed() < MAX_WAIT =>
                {
                    if !std::mem::replace(&mut has_warned, true) {
                        print_stderr(&format!("waiting up to {}s to retry: {}", MAX_WAIT.as_secs(), failure.text));
                    }
                    signals.guard(sleep(WAIT_INTERVAL).map(Ok)).await?;
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Returns the summary with the server's estimates of the number and uncompressed size of the keys.
    pub(super) fn estimate(&self) -> Summary {
        let total = |of: fn(&Part) -> u64| self.parts.iter().map(of).fold(0, u64::saturating_add);
        let (keys, bytes) = (total(|part| part.keys), total(|part| part.bytes));
        Summary { cluster: self.cluster.clone(), version: self.version, time: self.time, keys, bytes }
    }

    pub(super) async fn page(&self, pacer: &Pacer<'_>, cursor: &str) -> Result<Page, Failure> {
        let query = format!("?cursor={}&limit={MAX_PAGE_ROWS}", encoded(cursor.as_bytes()));
        let request = || self.request(pacer.remote, Method::GET, &query).header(ACCEPT, "application/x-ndjson");
        for _ in 0..MAX_PAGE_ATTEMPTS {
            let HttpResponse { headers, body, .. } = pacer.send(request, Effect::Read).await?;
            let field = |name| header(&headers, &HeaderName::from_static(name));
            let keys = field("scatter-keys").and_then(|text| text.parse().ok());
            if let Some(keys) = keys.filter(|keys| count_lines(&body) == Some(*keys)) {
                let next = field("scatter-cursor").map(str::to_owned);
                if next.is_some() == (field("scatter-end") == Some("true")) {
                    return Err(error(
                        "a page of the cut needs exactly one of the headers Scatter-Cursor and Scatter-End; check the \
                         proxies before the gateway",
                    ));
                }
                return Ok(Page { lines: body, keys, next });
            }
        }
        Err(error("a page of the cut does not match its Scatter-Keys header; check the proxies before the gateway"))
    }

    pub(super) async fn keep_alive(&self, remote: &Remote) -> Infallible {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            // A failure is harmless unless the cut expires, which the next page reports.
            let _ = remote.send(self.request(remote, Method::PUT, &format!("?ttl={TTL_SECONDS}s")), Effect::Read).await;
        }
    }

    pub(super) async fn free(&self, remote: &Remote) {
        if let Err(Failure { text, .. }) = remote.send(self.request(remote, Method::DELETE, ""), Effect::Read).await {
            print_stderr(&format!("warning: cannot free cut {}, which expires in {TTL_SECONDS}s: {text}", self.id));
        }
    }

    fn request(&self, remote: &Remote, method: Method, query: &str) -> RequestBuilder {
        remote.data_request(method, &format!("/v1/cuts/{}{query}", encoded(self.id.as_bytes())))
    }
}

/// Returns `None` if the text is not UTF-8 or ends inside a line.
fn count_lines(text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?;
    (text.is_empty() || text.ends_with('\n')).then(|| text.matches('\n').count() as u64)
}
