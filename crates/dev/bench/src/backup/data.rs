//! The keys and values that are backed up.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;

use crate::batches::BATCH;
use crate::workload::Values;

pub(super) const VALUE_BYTES: usize = 256;

/// Returns a key and a JSON record, more than half of which is random text.
///
/// Each batch of the bulk load has its own partition, and therefore belongs to one group.
pub(super) fn pair(number: u64) -> (String, Bytes) {
    let (user, seen) = (rand::random::<u32>(), rand::random::<u32>());
    let mut value =
        format!(r#"{{"id":{number},"email":"{user:x}@example.com","state":"active","seen":{seen},"token":""#);
    URL_SAFE_NO_PAD.encode_string(Values::Binary.value(VALUE_BYTES - value.len()), &mut value);
    value.truncate(VALUE_BYTES - 2);
    (format!("tenant-{:06}/{number:08}", number / BATCH), (value + "\"}").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_json_of_a_fixed_size() {
        for number in [0, crate::workload::MAX_KEYS] {
            let (_, value) = pair(number);
            assert_eq!(value.len(), VALUE_BYTES);
            assert_eq!(serde_json::from_slice::<serde_json::Value>(&value).unwrap()["id"], number);
        }
    }
}
