//! Escapes characters that a terminal would act on. Keys, values, file names and replies can all contain them.

pub(crate) use scatter_auth::is_control;
use std::borrow::Cow;

/// Escapes all control characters, so that the text stays on one line.
pub(crate) fn inline(text: &str) -> String {
    replace(text, &[])
}

/// Escapes control characters other than line feeds and tabs.
pub(crate) fn multiline(text: &str) -> String {
    replace(text, &['\n', '\t'])
}

/// Escapes control characters in serialized JSON without changing the value that the JSON represents. This step is
/// needed because the serializer escapes only the control characters below U+0020.
pub(crate) fn json(text: &str) -> Cow<'_, str> {
    if text.is_ascii() && !text.contains('\x7f') {
        return text.into();
    }
    scatter_auth::escape_controls(text, &['\n']).into()
}

fn replace(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_control(character) && !kept.contains(&character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}
