//! `GET /v1/kv`, and reads of one key.

use crate::blocking::{Ready, Target};
use crate::layout::{self, Entry};
use crate::reply::{self, Answer, Row};
use crate::routes::Call;
use bytes::Bytes;
use http::StatusCode;
use http::header::{self, HeaderValue};
use scatter_api::adapter::{RequestKind, read_within_budget};
use scatter_api::{Consistency, RangeRequest, ReadRequest};
use scatter_auth::{Authorized, Permission};
use scatter_protocol::ring::Key;
use scatter_protocol::scan::Scan;
use scatter_protocol::types::Version;
use scatter_service::Problem;
use scatter_service::http::SMALL_REPLY_BYTES;

/// The body of a read, with its status and index.
pub(crate) type Rendered = (Vec<u8>, (StatusCode, Version));

impl Call<'_> {
    pub(crate) async fn get(&mut self, name: &str) -> Answer {
        if self.query.has("keys") || self.query.has("recurse") {
            self.kind = RequestKind::Scan;
            return Box::pin(self.list(name)).await;
        }
        let key = layout::key(name)?;
        let mut ready = self.block(Target::Key(&key), Permission::Read(key.bytes())).await?;
        let found = ready.found.take();
        let first = self.render_key(name, &key, found, &ready).await?;
        let mut response = self.send(first, || self.render_key(name, &key, None, &ready)).await?;
        if self.query.has("raw") {
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        }
        Ok(response)
    }

    pub(crate) async fn read<T>(&self, grant: &Authorized<T>, key: &Key) -> Result<Option<Entry>, Problem> {
        let request = ReadRequest { key: key.clone(), consistency: Consistency::Linearizable, deadline: self.deadline };
        self.host.read(grant.derive(request)).await.map(Entry::of)
    }

    async fn render_key(
        &self,
        name: &str,
        key: &Key,
        mut found: Option<Entry>,
        ready: &Ready<'_>,
    ) -> Result<Rendered, Problem> {
        // A query that has waited is likely to find nothing, and can share its snapshot with the other waiters.
        if found.is_none() && self.kind != RequestKind::Wait {
            found = self.read(&ready.grant, key).await?;
        }
        let entry = match found {
            Some(entry) => entry,
            None => {
                let request = RangeRequest { scan: Scan::key(key), keys_only: false, deadline: self.deadline };
                let snapshot = self.host.snapshot(ready.grant.derive(request), &self.caller).await?;
                let Some((row, attributes)) = snapshot.rows.with_attributes().next() else {
                    return Ok((Vec::new(), (StatusCode::NOT_FOUND, ready.index(snapshot.index))));
                };
                Entry::new(row.version, row.value.map(Bytes::copy_from_slice), &attributes)
            }
        };
        let mut body = Vec::with_capacity(256);
        if self.query.has("raw") {
            body.extend_from_slice(entry.value.as_deref().unwrap_or_default());
        } else {
            reply::push(&mut body, &Row::new(name, &entry, entry.value.as_deref()));
        }
        Ok((body, (StatusCode::OK, entry.modified.unwrap_or_default())))
    }

    /// Answers a read. If the memory for replies is exhausted, drops the result, waits, and calls `again`.
    pub(crate) async fn send<F>(&self, mut rendered: Rendered, again: impl Fn() -> F) -> Answer
    where
        F: Future<Output = Result<Rendered, Problem>>,
    {
        let (budgets, length) = (self.host.budgets(), rendered.0.len());
        let memory = (length > SMALL_REPLY_BYTES).then(|| budgets.replies.lease(&self.caller));
        if let Some(memory) = memory.as_ref().filter(|memory| !memory.try_reserve(length)) {
            drop(rendered);
            memory.reserve(length, self.deadline.into()).await?;
            rendered =
                Box::pin(read_within_budget(memory, budgets.rereads, &self.caller, self.deadline, again)).await?;
        }
        let (body, (status, index)) = rendered;
        let mut response = reply::indexed(reply::json(body), index);
        *response.status_mut() = status;
        Ok(reply::charged(response, memory))
    }
}
