//! Reads of a prefix: `?recurse` and `?keys`.

use crate::blocking::{Ready, Target};
use crate::layout::{self, Entry};
use crate::memory::{Stop, json_bytes};
use crate::reads::Rendered;
use crate::reply::{self, Answer, Row};
use crate::routes::Call;
use http::StatusCode;
use scatter_api::{Consistency, RangeRequest, ScanReply, ScanRequest};
use scatter_auth::{Authorized, Permission};
use scatter_protocol::ring::Key;
use scatter_protocol::scan::{Rows, Scan, folder_of, skip_folder};
use scatter_protocol::types::Version;
use scatter_service::{Kind, Problem};

/// The maximum size of the JSON text of a listing that is read in pages.
const MAX_LISTING_BYTES: usize = 64 << 20;

const PAGE_ROWS: u32 = 1000;

/// Appends the rows of a page to a JSON array. It may return a folder whose further rows are skipped.
type Append<'a> = dyn Fn(&mut Vec<u8>, &Rows) -> Option<Key> + Sync + 'a;

impl Call<'_> {
    pub(crate) async fn list(&mut self, prefix: &str) -> Answer {
        let (scan, separator) = (layout::prefix(prefix)?, self.query.get("separator")?);
        let ready = self.block(Target::Range(&scan), Permission::List(scan.bounds().into())).await?;
        let render = || Box::pin(self.render_list(prefix, separator.as_deref(), &scan, &ready));
        self.with_memory(render).await
    }

    async fn render_list(&self, prefix: &str, separator: Option<&str>, scan: &Scan, ready: &Ready<'_>) -> Rendered {
        let (mut body, index) = if self.query.has("keys") {
            self.pages(scan, true, ready, &|body, rows| push_keys(body, rows, prefix, separator)).await?
        } else if self.query.has("stale") {
            self.pages(scan, false, ready, &push_rows).await?
        } else {
            let request = RangeRequest { scan: scan.clone(), keys_only: false, deadline: self.deadline };
            let snapshot = self.host.snapshot(ready.grant.derive(request), &self.caller).await?;
            self.reserve(json_bytes(snapshot.rows.len(), snapshot.rows.bytes()))?;
            let mut body = Vec::new();
            push_rows(&mut body, &snapshot.rows);
            (body, ready.index(snapshot.index))
        };
        if body.is_empty() && prefix.is_empty() && self.query.has("keys") {
            body = b"[]".into();
        }
        let status = if body.is_empty() { StatusCode::NOT_FOUND } else { StatusCode::OK };
        self.respond(status, body, index)
    }

    /// Takes the index of a range, and then renders its pages.
    pub(crate) async fn pages(
        &self,
        scan: &Scan,
        keys_only: bool,
        ready: &Ready<'_>,
        append: &Append<'_>,
    ) -> Result<(Vec<u8>, Version), Stop> {
        let request = RangeRequest { scan: scan.clone(), keys_only, deadline: self.deadline };
        let index = self.host.range_index(ready.grant.derive(request), &self.caller).await?;
        let (mut body, mut rest) = (Vec::new(), Some(scan.clone()));
        while let Some(scan) = rest {
            // The spare room makes each repetition after a wait for memory get much further.
            self.reserve(body.len()).map_err(|_| Stop::Memory(2 * body.len()))?;
            let page = self.page(&ready.grant, scan, PAGE_ROWS, keys_only).await?;
            let skipped = append(&mut body, &page.rows);
            if body.len() > MAX_LISTING_BYTES {
                let detail = format!("a listing may have at most {MAX_LISTING_BYTES} bytes; use a longer prefix");
                return Err(Problem::new(Kind::TooLarge, detail).into());
            }
            rest = match skipped {
                Some(folder) => page.rest.and_then(|rest| skip_folder(rest, folder.bytes())),
                None => page.rest.filter(|rest| !rest.is_empty()),
            };
        }
        Ok((body, ready.index(index)))
    }

    pub(crate) async fn page(
        &self,
        grant: &Authorized<Permission<'_>>,
        scan: Scan,
        limit: u32,
        keys_only: bool,
    ) -> Result<ScanReply, Problem> {
        let (consistency, deadline) = (Consistency::Linearizable, self.deadline);
        self.host.scan(grant.derive(ScanRequest { scan, limit, keys_only, consistency, deadline }), &self.caller).await
    }
}

/// Appends whole rows, and skips nothing.
fn push_rows(body: &mut Vec<u8>, rows: &Rows) -> Option<Key> {
    for (row, attributes) in rows.with_attributes() {
        if let Some(name) = layout::name(row.key) {
            reply::push(body, &Row::new(name, &Entry::new(row.version, None, &attributes), row.value));
        }
    }
    None
}

/// Appends keys, each up to the first `separator` after `prefix`. Returns the folder of the last key.
fn push_keys(body: &mut Vec<u8>, rows: &Rows, prefix: &str, separator: Option<&str>) -> Option<Key> {
    let mut last_folder = None;
    for name in rows.iter().filter_map(|row| layout::name(row.key)) {
        let folder = separator.and_then(|separator| folder_of(name.as_bytes(), prefix.len(), separator.as_bytes()));
        let folder = folder.and_then(|folder| name.get(..folder.len()));
        if folder.is_none() || folder != last_folder {
            reply::push(body, &folder.unwrap_or(name));
        }
        last_folder = folder;
    }
    layout::key(last_folder?).ok()
}
