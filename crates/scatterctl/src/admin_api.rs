//! Helpers for sending requests to the admin server and reading its JSON replies.

use crate::error::Failure;
use crate::output::{print_stderr, text_cell};
use crate::remote::{Remote, encoded};
use crate::server::Effect;
use reqwest::RequestBuilder;
use scatter_protocol::ring::Position;
use scatter_status::Range;
use serde::de::DeserializeOwned;

/// Sends a read-only request, such as a dry run.
pub(crate) async fn query<T: DeserializeOwned>(remote: &Remote, request: RequestBuilder) -> Result<T, Failure> {
    remote.fetch(request, Effect::Read).await
}

/// Gets the document at `path`.
pub(crate) async fn get<T: DeserializeOwned>(remote: &Remote, path: &str) -> Result<T, Failure> {
    query(remote, remote.get(path)).await
}

/// Sends an admin operation.
pub(crate) async fn execute<T: DeserializeOwned>(remote: &Remote, request: RequestBuilder) -> Result<T, Failure> {
    remote.fetch(request, Effect::Write).await
}

/// Prints the warnings in the plan of an admin operation.
pub(crate) fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        print_stderr(&format!("warning: {}", text_cell(warning)));
    }
}

pub(crate) fn range(Range { start, end }: &Range) -> String {
    if start == end { "the whole ring".into() } else { format!("{}..{}", boundary(start), boundary(end)) }
}

/// Formats a hexadecimal position as its key in quotes, if it is the position of a UTF-8 key.
fn boundary(digits: &str) -> String {
    let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..digits.len()).step_by(2).map(byte).collect();
    let key = bytes.and_then(|bytes| Position(bytes.into()).key());
    let text = key.as_ref().and_then(|key| str::from_utf8(key.bytes()).ok());
    text.map_or_else(|| text_cell(digits), |text| format!("\"{}\"", text_cell(text)))
}

pub(crate) fn group_path(group: &str, what: &str) -> String {
    format!("/v1/groups/{}/{what}", encoded(group.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_boundary_is_shown_as_a_key_only_if_it_is_that_key() {
        let shown = |start: &str, end: &str| range(&Range { start: start.to_owned(), end: end.to_owned() });
        assert_eq!(shown("", "4ce8a257f7c8366975736572732f32"), "-..\"users/2\"");
        // The hash of the first position is not that of `users`.
        assert_eq!(shown("0ce8a257f7c8366975736572732f32", "f2a"), "0ce8a257f7c8366975736572732f32..f2a");
    }
}
