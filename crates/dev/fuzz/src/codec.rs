//! Checks of the binary codec that several targets share.

use bytes::Bytes;
use scatter_core::codec::{Decode, Encode};

/// Checks that a value which decodes from `input` has an encoding that decodes to the same value.
pub(crate) fn check<T: Encode + Decode>(input: &Bytes) {
    if let Ok(value) = T::from_all(input.clone()) {
        let encoded = value.to_bytes();
        assert_eq!(T::from_all(encoded.clone()).map(|again| again.to_bytes()), Ok(encoded));
    }
}
