//! Reads the XML of S3's responses. Text cannot be mistaken for a tag, because S3 escapes `<`.

use crate::backup::{catalog, chain};

/// Returns the content of the first element with this name.
pub(super) fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0)
}

/// Removes the objects of other programs from a listing. `object_store` rejects a whole listing for one key such as
/// `a//b`, which S3 allows.
pub(super) fn without_foreign_entries(listing: &str) -> String {
    let listing = retain(listing, "Contents", |entry| {
        element(entry, "Key").and_then(|key| key.rsplit('/').next()).is_some_and(catalog::is_backup_file)
    });
    retain(&listing, "CommonPrefixes", |entry| {
        element(entry, "Prefix")
            .and_then(|prefix| prefix.rsplit_terminator('/').next())
            .is_some_and(|name| catalog::is_name(name) || chain::is_name(name))
    })
}

fn retain(xml: &str, name: &str, keeps: fn(&str) -> bool) -> String {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    let pieces = xml.split_inclusive(&close).map(|piece| match piece.split_once(&open) {
        Some((before, entry)) if !keeps(entry) => before,
        _ => piece,
    });
    pieces.collect()
}
