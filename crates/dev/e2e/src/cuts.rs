//! Takes and reads cuts over REST.

use crate::cluster::text;
use crate::http::{Reply, Request};
use crate::wait;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

/// The version and the value of each key.
pub type Rows = BTreeMap<String, (u64, String)>;

/// Sends a request without a body, and repeats it while the status is 503.
///
/// # Panics
/// If the final status is not `expected`.
pub fn expect_status(expected: u16, to: SocketAddr, method: &str, path: &str) -> Reply {
    let reply = wait::until(&format!("{method} {path} at {to}"), || {
        Some(Request::new(method, path).call(to).expect("a reply")).filter(|reply| reply.status != 503)
    });
    assert_eq!(reply.status, expected, "{method} {path}: {}", reply.text());
    reply
}

/// A cut and the progress of one reader. The methods panic on an unexpected reply.
#[derive(Clone, Debug)]
pub struct Cut {
    /// The ID.
    pub id: String,
    /// An upper bound on the versions in the cut.
    pub version: u64,
    /// The cursors of the unfinished parts.
    cursors: VecDeque<String>,
    rows: Rows,
}

impl Cut {
    /// Takes a cut. It allows the longest pause, so that it also succeeds on a busy host.
    #[must_use]
    pub fn take(server: SocketAddr, ttl: &str) -> Self {
        let cut = expect_status(201, server, "POST", &format!("/v1/cuts?hold=2s&ttl={ttl}")).json();
        Self {
            id: text(&cut["id"]),
            version: cut["version"].as_u64().expect("a version"),
            cursors: cut["parts"].as_array().expect("parts").iter().map(|part| text(&part["cursor"])).collect(),
            rows: Rows::new(),
        }
    }

    /// Returns the path for renewing or freeing the cut.
    #[must_use]
    pub fn path(&self) -> String {
        format!("/v1/cuts/{}", self.id)
    }

    /// Returns the path and query of the next page.
    #[must_use]
    pub fn page_path(&self) -> String {
        format!("{}?cursor={}", self.path(), self.cursors.front().expect("an unfinished part"))
    }

    /// Reads one page of each unfinished part. Returns the number of parts that are still unfinished.
    pub fn read_pages(&mut self, server: SocketAddr, limit: usize) -> usize {
        for _ in 0..self.cursors.len() {
            let page = expect_status(200, server, "GET", &format!("{}&limit={limit}", self.page_path())).json();
            for row in page["keys"].as_array().expect("rows") {
                let (key, version) = (text(&row["key"]), row["version"].as_u64().expect("a version"));
                assert!(version <= self.version, "{key} is newer than the cut");
                assert!(self.rows.insert(key.clone(), (version, text(&row["value"]))).is_none(), "{key} occurs twice");
            }
            self.cursors.pop_front();
            self.cursors.extend(page["cursor"].as_str().map(str::to_owned));
        }
        self.cursors.len()
    }

    /// Returns the rows that were already read and those of all remaining pages, without advancing this reader.
    #[must_use]
    pub fn rows(&self, server: SocketAddr) -> Rows {
        let mut reader = self.clone();
        while reader.read_pages(server, 1000) > 0 {}
        reader.rows
    }
}
