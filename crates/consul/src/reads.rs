//! `GET /v1/kv`, and reads of one key.

use crate::blocking::{Ready, Target};
use crate::layout::{self, Entry};
use crate::memory::{Stop, json_bytes};
use crate::reply::{self, Answer, Row};
use crate::routes::Call;
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use scatter_api::adapter::RequestKind;
use scatter_api::{Consistency, RangeRequest, ReadRequest};
use scatter_auth::{Authorized, Permission};
use scatter_protocol::ring::Key;
use scatter_protocol::scan::Scan;
use scatter_protocol::types::Version;
use scatter_service::Problem;
use scatter_service::http::Body;

pub(crate) type Rendered = Result<Response<Body>, Stop>;

impl Call<'_> {
    pub(crate) fn is_listing(&self) -> bool {
        self.query.has("keys") || self.query.has("recurse")
    }

    pub(crate) async fn get(&mut self, name: &str) -> Answer {
        if self.is_listing() {
            self.kind = RequestKind::Scan;
            return Box::pin(self.list(name)).await;
        }
        let key = layout::key(name)?;
        let mut ready = self.block(Target::Key(&key), Permission::Read(key.bytes())).await?;
        let mut found = ready.found.take();
        let mut response = self.with_memory(|| self.render_key(name, &key, found.take(), &ready)).await?;
        if self.query.has("raw") {
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        }
        Ok(response)
    }

    pub(crate) async fn read<T>(&self, grant: &Authorized<T>, key: &Key) -> Result<Option<Entry>, Problem> {
        let request = ReadRequest { key: key.clone(), consistency: Consistency::Linearizable, deadline: self.deadline };
        self.host.read(self.prioritized(grant.derive(request))).await.map(Entry::of)
    }

    async fn render_key(&self, name: &str, key: &Key, mut found: Option<Entry>, ready: &Ready<'_>) -> Rendered {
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
                    return self.respond(StatusCode::NOT_FOUND, Vec::new(), ready.index(snapshot.index));
                };
                Entry::new(row.version, row.value.map(Bytes::copy_from_slice), &attributes)
            }
        };
        let bytes = json_bytes(1, name.len() + entry.value_bytes());
        self.reserve(bytes)?;
        let mut body = Vec::with_capacity(bytes);
        if self.query.has("raw") {
            body.extend_from_slice(entry.value.as_deref().unwrap_or_default());
        } else {
            reply::push(&mut body, &Row::new(name, &entry, entry.value.as_deref()));
        }
        self.respond(StatusCode::OK, body, entry.modified.unwrap_or_default())
    }

    /// Builds the response to a read, within the memory for replies.
    pub(crate) fn respond(&self, status: StatusCode, body: Vec<u8>, index: Version) -> Rendered {
        self.reserve(body.len())?;
        let mut response = reply::indexed(reply::json(body), index);
        *response.status_mut() = status;
        Ok(response)
    }
}
