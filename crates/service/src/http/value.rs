//! Short values of headers that are made for each reply.

use bytes::BytesMut;
use http::HeaderValue;
use std::cell::RefCell;

/// Bytes of values that share one allocation.
const BLOCK_BYTES: usize = 4096;

/// A header's value, mostly without an allocation of its own. It is empty if the text is no good in a header.
#[must_use]
pub fn short_value(text: &[u8]) -> HeaderValue {
    thread_local! {
        static BLOCK: RefCell<BytesMut> = RefCell::new(BytesMut::new());
    }
    BLOCK.with_borrow_mut(|block| {
        if block.capacity() < text.len() {
            *block = BytesMut::with_capacity(BLOCK_BYTES);
        }
        block.extend_from_slice(text);
        HeaderValue::from_maybe_shared(block.split().freeze()).unwrap_or(HeaderValue::from_static(""))
    })
}
