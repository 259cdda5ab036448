//! Values that carry their writer and a sequence number, and the check that a watcher gets each once and in order.

use std::io::BufRead as _;

use bytes::Bytes;

use crate::error::BoxError;
use crate::workload::Values;

pub(super) const VALUE_BYTES: usize = 256;
/// The prefix of the watched keys.
pub(super) const PREFIX: &str = "watched/";
/// The first key after those with [`PREFIX`].
pub(super) const PREFIX_END: &str = "watched0";
/// The start of every value. JSON and protobuf both carry it unchanged.
const MARK: &str = "~change";
const WRITER_DIGITS: usize = 5;
const SEQUENCE_DIGITS: usize = 10;

pub(super) fn value(writer: u16, sequence: usize) -> Bytes {
    let head = format!("{MARK}{writer:0WRITER_DIGITS$}{sequence:0SEQUENCE_DIGITS$}");
    [head.as_bytes(), &Values::Text.value(VALUE_BYTES - head.len())].concat().into()
}

/// The progress of one watcher.
pub(super) struct Received {
    /// True once the server has confirmed the watch.
    pub(super) live: bool,
    pub(super) changes: usize,
    /// The next sequence number of each writer.
    expected: Vec<usize>,
}

impl Received {
    pub(super) fn new(writers: u16) -> Self {
        Self { live: false, changes: 0, expected: vec![0; writers.into()] }
    }

    /// Counts and checks the values in a complete message of either system.
    pub(super) fn scan(&mut self, mut message: &[u8]) -> Result<(), BoxError> {
        let number = |digits: &[u8]| digits.iter().fold(0, |sum, digit| sum * 10 + usize::from(digit & 0xf));
        while message.skip_until(MARK.as_bytes()[0])? > 0 {
            let Some(rest) = message.strip_prefix(&MARK.as_bytes()[1..]) else { continue };
            message = rest.get(VALUE_BYTES - MARK.len()..).ok_or("a value is too short")?;
            let (writer, sequence) =
                (number(&rest[..WRITER_DIGITS]), number(&rest[WRITER_DIGITS..][..SEQUENCE_DIGITS]));
            let expected = self.expected.get_mut(writer).ok_or("a value has an unknown writer")?;
            if sequence != *expected {
                return Err(format!("a watcher got change {sequence} of writer {writer} instead of {expected}").into());
            }
            *expected += 1;
            self.changes += 1;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_and_duplicates_are_detected() {
        let count = |changes: &[(u16, usize)]| {
            let values: Vec<_> = changes.iter().map(|&(writer, sequence)| value(writer, sequence)).collect();
            let mut received = Received::new(2);
            received.scan(&values.join(&b'~')).ok().map(|()| received.changes)
        };
        assert_eq!(count(&[(0, 0), (1, 0), (0, 1)]), Some(3));
        for second in [(0, 0), (0, 2), (1, 1), (2, 0)] {
            assert_eq!(count(&[(0, 0), second]), None, "{second:?}");
        }
    }
}
