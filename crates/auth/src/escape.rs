//! Escaping of untrusted text in log and audit lines.

/// Replaces control characters, line separators and bidirectional controls by `\uXXXX`, except those in `keep`. If
/// `text` is compact JSON, the result is still valid JSON and parses to the same value.
#[must_use]
pub fn escape_controls(text: &str, keep: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_control(character) && !keep.contains(&character) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Returns true for control characters, line separators and the marks that reorder bidirectional text.
#[must_use]
pub fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
