//! The pages of a cut (`GET /v1/cuts/{id}`). They have the formats and limits of a scan's pages.

use super::{Format, Page, Scans, json, page_response, protobuf, read_in_slot, read_within_budget};
use crate::backend::{Backend, CutPageRequest};
use crate::cuts::query::cursor_text;
use http::Response;
use http::header::{HeaderMap, HeaderName, HeaderValue};
use scatter_auth::Caller;
use scatter_service::Problem;
use scatter_service::http::Body;
use std::sync::Arc;

const KEYS: HeaderName = HeaderName::from_static("scatter-keys");
const CURSOR: HeaderName = HeaderName::from_static("scatter-cursor");
const END: HeaderName = HeaderName::from_static("scatter-end");

/// The values of a page's headers.
struct Summary {
    keys: usize,
    cursor: Option<String>,
}

impl<B: Backend> Scans<B> {
    /// Serves one page. The body is never streamed, so `Content-Length` reveals a truncated response.
    pub(crate) async fn cut_page(
        &self,
        request: CutPageRequest,
        headers: &HeaderMap,
        caller: &Caller,
    ) -> Result<Response<Body>, Problem> {
        let (format, memory) = (Format::accepted(headers), Arc::new(self.replies.lease(caller)));
        let read = || async {
            let (bytes, summary) = self.read_cut_page(&request, format, caller).await?;
            Ok(Page::Encoded(bytes, summary))
        };
        let (bytes, summary) = read_within_budget(&memory, &self.rereads, caller, request.deadline, read).await?;
        let mut response = page_response(Body::from(bytes), format, memory);
        response.headers_mut().insert(KEYS, summary.keys.into());
        if let Some(cursor) = summary.cursor {
            response.headers_mut().insert(CURSOR, HeaderValue::try_from(cursor).expect("base64 is visible ASCII"));
        } else {
            response.headers_mut().insert(END, HeaderValue::from_static("true"));
        }
        Ok(response)
    }

    async fn read_cut_page(
        &self,
        request: &CutPageRequest,
        format: Format,
        caller: &Caller,
    ) -> Result<(Vec<u8>, Summary), Problem> {
        // The slot also covers the encoding, during which the page is not yet in the memory budget.
        let slot = self.slots.lease(caller);
        let read = |request| self.backend.cut_page(request);
        let page = read_in_slot(request.clone(), request.deadline, caller, &slot, read).await?;
        let summary = Summary { keys: page.rows.len(), cursor: request.cursor.after(&page).as_ref().map(cursor_text) };
        let bytes = match format {
            Format::Json => json::document(&page.rows, summary.cursor.as_deref()),
            Format::Protobuf => protobuf::page(&page.rows, summary.cursor.as_deref()),
            Format::Lines => json::lines_yielding(&page.rows).await,
        };
        Ok((bytes, summary))
    }
}
