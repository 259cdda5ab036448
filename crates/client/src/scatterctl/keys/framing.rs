//! Marks the first and last line of an export, so that `import` can detect truncation.
//!
//! The marks are spaces before the closing brace. Released versions of `import` reject any extra field or line, but all
//! JSON parsers ignore white space.
//!
//! A line's closing brace is withheld until the next row or the end of the scan is known. An export that fails or is
//! killed between two pages therefore ends in invalid JSON, which also stops readers that ignore the marks.

use super::Row;

const FIRST_MARK: &[u8] = b"  ";
const LAST_MARK: &[u8] = b"    ";
/// The bytes that complete an unfinished line.
pub(super) const LINE_END: &[u8] = b"}\n";
/// The start of every line.
pub(super) const LINE_START: &[u8] = b"{\"key";

/// Encodes `rows` as JSON lines, omitting `LINE_END` from the last line. `written` is the number of rows that the
/// export already contains.
pub(super) fn encode(rows: &[Row], written: u64) -> Vec<u8> {
    let mut text = Vec::new();
    for (index, row) in (written..).zip(rows) {
        if index > 0 {
            text.extend_from_slice(LINE_END);
        }
        row.write(&mut text);
        text.pop();
        if index == 0 {
            text.extend_from_slice(FIRST_MARK);
        }
    }
    text
}

/// Returns the bytes that complete an export of `written` rows.
pub(super) fn ending(written: u64) -> Vec<u8> {
    if written == 0 { Vec::new() } else { [LAST_MARK, LINE_END].concat() }
}

/// Counts the marks of first and last lines. Their order is ignored, so exports may be concatenated and sorted.
#[derive(Default)]
pub(super) struct Marks {
    first: u64,
    last: u64,
}

impl Marks {
    /// Counts the mark in `line`, if any. The line must be valid and trimmed.
    pub(super) fn note(&mut self, line: &str) {
        let open = line.strip_suffix('}').unwrap_or(line);
        let count = match &open.as_bytes()[open.trim_ascii_end().len()..] {
            FIRST_MARK => &mut self.first,
            LAST_MARK => &mut self.last,
            _ => return,
        };
        // Count only lines in the export format, because a hand-written line may contain the same spaces.
        *count += u64::from(line.as_bytes().starts_with(LINE_START) && line.contains(r#","modified":"#));
    }

    pub(super) const fn is_truncated(&self) -> bool {
        self.first > self.last
    }
}
