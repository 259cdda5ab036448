//! Cheap allocation of the short header values that every reply needs.

use bytes::BytesMut;
use http::HeaderValue;
use std::cell::RefCell;

/// The size of the thread-local block from which values are allocated.
const BLOCK_BYTES: usize = 4096;

/// Copies `text` into a header value, usually without allocating. Returns an empty value if `text` is not valid in a
/// header.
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
