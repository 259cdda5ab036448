//! Parses and compares the entity tags (ETags) in `If-Match` and `If-None-Match`. A tag is a quoted key version.

use scatter_protocol::types::Version;

/// One entity tag.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Tag {
    /// A strong tag, such as `"7"`.
    Strong(Version),
    /// A weak tag, such as `W/"7"`.
    Weak(Version),
    /// A valid tag that is not a Scatter version. It matches nothing.
    Foreign,
    /// The tag `""`, which curl sends when it has no saved tag. It matches nothing.
    Empty,
}

/// The value of `If-Match` or `If-None-Match`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Tags {
    /// The wildcard `*`.
    Any,
    /// A list with at least one member.
    List(Vec<Tag>),
}

/// The maximum number of tags in one list.
const MAX_TAGS: usize = 64;

/// The error for an invalid list of entity tags.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum TagError {
    #[error("is not `*` or a list of entity tags, each in double quotes such as \"42\"")]
    Malformed,
    #[error("has more than {MAX_TAGS} entity tags")]
    TooMany,
}

impl Tags {
    /// Parses the value of one header line.
    pub(crate) fn parse(value: &[u8]) -> Result<Self, TagError> {
        let value = value.trim_ascii();
        if value == b"*" {
            return Ok(Self::Any);
        }
        let mut tags = Vec::with_capacity(1);
        let mut rest = value;
        loop {
            let (tag, after) = tag(rest)?;
            if tags.len() == MAX_TAGS {
                return Err(TagError::TooMany);
            }
            tags.push(tag);
            match after.trim_ascii_start() {
                [] => return Ok(Self::List(tags)),
                // Skip empty list items.
                [b',', more @ ..] => {
                    rest = more;
                    while let [b',' | b' ' | b'\t', more @ ..] = rest {
                        rest = more;
                    }
                    if rest.is_empty() {
                        return Ok(Self::List(tags));
                    }
                }
                _ => return Err(TagError::Malformed),
            }
        }
    }

    /// Merges the lists from two lines of the same header.
    pub(crate) fn join(self, other: Self) -> Result<Self, TagError> {
        match (self, other) {
            (Self::List(mut one), Self::List(other)) if one.len() + other.len() <= MAX_TAGS => {
                one.extend(other);
                Ok(Self::List(one))
            }
            (Self::List(_), Self::List(_)) => Err(TagError::TooMany),
            // `*` cannot be combined with other tags.
            (Self::Any, _) | (_, Self::Any) => Err(TagError::Malformed),
        }
    }

    /// Returns true if all tags are `""`, which means that the client has no cached value.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::List(tags) if tags.iter().all(|tag| *tag == Tag::Empty))
    }

    /// Returns the distinct versions of the strong tags, newest first.
    pub(crate) fn strong_versions(&self) -> Vec<Version> {
        let Self::List(tags) = self else { return Vec::new() };
        let strong = |tag: &Tag| match tag {
            Tag::Strong(version) => Some(*version),
            Tag::Weak(_) | Tag::Foreign | Tag::Empty => None,
        };
        let mut versions: Vec<Version> = tags.iter().filter_map(strong).collect();
        versions.sort_unstable_by(|one, other| other.cmp(one));
        versions.dedup();
        versions
    }

    /// Returns true if a strong or weak tag matches `version`. `If-None-Match` uses this comparison.
    pub(crate) fn matches_weakly(&self, version: Version) -> bool {
        match self {
            Self::Any => true,
            Self::List(tags) => tags.iter().any(|tag| matches!(tag, Tag::Strong(it) | Tag::Weak(it) if *it == version)),
        }
    }

    /// Returns true if a strong tag matches `version`. `If-Match` uses this comparison.
    pub(crate) fn matches_strongly(&self, version: Version) -> bool {
        match self {
            Self::Any => true,
            Self::List(tags) => tags.contains(&Tag::Strong(version)),
        }
    }
}

/// Parses one tag, and returns it with the remaining input.
fn tag(text: &[u8]) -> Result<(Tag, &[u8]), TagError> {
    let (weak, text) = match text {
        [b'W', b'/', rest @ ..] => (true, rest),
        _ => (false, text),
    };
    let [b'"', rest @ ..] = text else { return Err(TagError::Malformed) };
    let end = rest.iter().position(|byte| *byte == b'"').ok_or(TagError::Malformed)?;
    let (inner, after) = (&rest[..end], &rest[end + 1..]);
    if inner.iter().any(|byte| *byte <= b' ' || *byte == 0x7f) {
        return Err(TagError::Malformed);
    }
    let tag = match version(inner) {
        None if inner.is_empty() => Tag::Empty,
        None => Tag::Foreign,
        Some(version) if weak => Tag::Weak(version),
        Some(version) => Tag::Strong(version),
    };
    Ok((tag, after))
}

/// Parses a version in canonical form: decimal digits without a sign or leading zeros.
fn version(digits: &[u8]) -> Option<Version> {
    if !digits.iter().all(u8::is_ascii_digit) || (digits.len() > 1 && digits[0] == b'0') {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok().map(Version)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(tags: &[Tag]) -> Result<Tags, TagError> {
        Ok(Tags::List(tags.to_vec()))
    }

    #[test]
    fn parses_tag_lists() {
        let (one, two) = (Tag::Strong(Version(1)), Tag::Weak(Version(2)));
        assert_eq!(Tags::parse(b"*"), Ok(Tags::Any));
        assert_eq!(Tags::parse(b" \"1\" "), list(&[one]));
        assert_eq!(Tags::parse(b"\"1\",W/\"2\""), list(&[one, two]));
        assert_eq!(Tags::parse(b"\"1\" , ,\tW/\"2\", "), list(&[one, two]));
        assert_eq!(Tags::parse(b"\"\""), list(&[Tag::Empty]));
        for foreign in ["\"abc\"", "\"01\"", "\"+1\"", "\"18446744073709551616\"", "W/\"x,y\""] {
            assert_eq!(Tags::parse(foreign.as_bytes()), list(&[Tag::Foreign]), "{foreign}");
        }
    }

    #[test]
    fn rejects_malformed_lists() {
        for text in
            ["", ",", "1", "\"1", "1\"", "'1'", "\"1\"\"2\"", "\"1\" \"2\"", "w/\"1\"", "W/1", "*, \"1\"", "\"a b\""]
        {
            assert_eq!(Tags::parse(text.as_bytes()), Err(TagError::Malformed), "{text}");
        }
        let many = vec!["\"1\""; MAX_TAGS + 1].join(",");
        assert_eq!(Tags::parse(many.as_bytes()), Err(TagError::TooMany));
    }

    #[test]
    fn weak_tags_match_only_weakly() {
        let tags = Tags::parse(b"\"1\", W/\"2\", \"x\"").expect("tags");
        let both = |version| (tags.matches_strongly(Version(version)), tags.matches_weakly(Version(version)));
        assert_eq!((both(1), both(2), both(3)), ((true, true), (false, true), (false, false)));
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = Tags::parse(&bytes);
        }
    }
}
