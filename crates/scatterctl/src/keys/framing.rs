//! Marks the first and last line of an export, so that `import` can detect truncation.
//!
//! The marks are spaces before the closing brace. Spaces are used because all JSON parsers ignore them, whereas earlier
//! releases of `import` would reject an extra field or line.
//!
//! A line's closing brace is written only once the next row has arrived or the scan has ended. An export that fails or
//! is killed between two pages therefore ends in invalid JSON, so even a reader that ignores the marks reports an
//! error.

use super::Row;

const FIRST_MARK: &[u8] = b"  ";
const LAST_MARK: &[u8] = b"    ";
/// The bytes that complete an unfinished line.
pub(super) const LINE_END: &[u8] = b"}\n";
/// The start of every line.
pub(super) const LINE_START: &[u8] = b"{\"key";

/// Encodes `rows` as JSON lines, omitting `LINE_END` from the last line. `written` is the number of rows that the
/// export already contains.
pub(super) fn encode(rows: Vec<Row>, written: u64) -> Vec<u8> {
    let mut text = Vec::new();
    for (index, row) in (written..).zip(rows) {
        if index > 0 {
            text.extend_from_slice(LINE_END);
        }
        // An import cannot use `created`, and would skip a line with a session.
        Row { created: None, session: None, ..row }.write(&mut text);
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

/// The number of input lines that are marked as the first or the last line of an export. The input is truncated if it
/// has more first lines than last lines. The order of the lines does not matter, so exports may be concatenated and
/// sorted.
#[derive(Default)]
pub(super) struct Marks {
    first: u64,
    last: u64,
}

impl Marks {
    /// Counts `line` if it is marked as the first or the last line of an export. The line must be valid and trimmed.
    pub(super) fn note(&mut self, line: &str) {
        let open = line.strip_suffix('}').unwrap_or(line);
        let count = match &open.as_bytes()[open.trim_ascii_end().len()..] {
            FIRST_MARK => &mut self.first,
            LAST_MARK => &mut self.last,
            _ => return,
        };
        // Count the mark only if the line has the format that `export` writes. A hand-written line could have the same
        // spaces before its closing brace by chance.
        *count += u64::from(line.as_bytes().starts_with(LINE_START) && line.contains(r#","modified":"#));
    }

    pub(super) const fn is_truncated(&self) -> bool {
        self.first > self.last
    }
}
