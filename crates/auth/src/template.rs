//! Prefixes with a placeholder, such as `ns-{kubernetes.io/namespace}/`.
//!
//! The name that fills the placeholder has no slash, and a slash follows it. Two names therefore never give prefixes
//! that contain each other.

use crate::is_control;
use crate::role::Pattern;
use scatter_protocol::usage::MAX_SLASHES;
use serde_json::{Map, Value};
use std::fmt;

/// The maximum length of a prefix in the auth file, in bytes.
const MAX_PREFIX_BYTES: usize = 1024;

/// The maximum length of a claim that fills a placeholder, in bytes.
const MAX_NAME_BYTES: usize = 256;

/// The prefixes under which the Consul port stores its keys and its sessions.
pub(crate) const CONSUL_KEYS: &str = "consul/";
pub(crate) const CONSUL_SESSIONS: &str = "consul-sessions/";

/// A prefix with one placeholder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Template {
    head: String,
    claim: String,
    tail: String,
}

impl Template {
    /// Validates a prefix from the auth file. Returns `None` if it has no placeholder.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, String> {
        let invalid = |problem: &str| Err(format!("the prefix `{}` {problem}", text.escape_debug()));
        if text.len() > MAX_PREFIX_BYTES || text.matches('/').count() > MAX_SLASHES {
            return Err(format!("a prefix may have at most {MAX_PREFIX_BYTES} bytes and {MAX_SLASHES} slashes"));
        }
        if !text.ends_with('/') || text.contains('*') {
            return invalid("must end in `/`, and have no `*`");
        }
        if text.starts_with(char::is_whitespace) || text.contains(is_control) {
            return invalid("begins with a space, or has a control character");
        }
        let parts = text.split_once('{').and_then(|(head, rest)| Some((head, rest.split_once('}')?)));
        match (text.matches(['{', '}']).count(), parts) {
            (0, _) => Ok(None),
            (2, Some(("", _))) => invalid("needs fixed text before its placeholder, as in `ns-{claim}/`"),
            (2, Some((head, (claim, tail)))) if !claim.trim().is_empty() => {
                Ok(Some(Self { head: head.to_owned(), claim: claim.trim().to_owned(), tail: tail.to_owned() }))
            }
            _ => invalid("may have one placeholder with the name of a claim, as in `ns-{claim}/`"),
        }
    }

    /// Returns the text before the placeholder.
    #[must_use]
    pub fn head(&self) -> &str {
        &self.head
    }

    /// Returns the text from the placeholder to the next slash, inclusive.
    fn name_suffix(&self) -> &str {
        self.tail.split_inclusive('/').next().unwrap_or_default()
    }

    /// Returns the only name whose prefix can overlap with the keys that begin with `start`. `start` must extend to the
    /// slash after the name.
    fn name_in<'a>(&self, start: &'a [u8]) -> Option<&'a str> {
        let segment = start.strip_prefix(self.head.as_bytes())?.split_inclusive(|byte| *byte == b'/').next()?;
        str::from_utf8(segment.strip_suffix(self.name_suffix().as_bytes())?).ok().filter(|name| !name.is_empty())
    }

    /// Returns the prefix for the name in `folder`, which must extend to the slash after the name.
    #[must_use]
    pub fn prefix_at(&self, folder: &[u8]) -> Option<String> {
        self.name_in(folder).map(|name| [&self.head, name, &self.tail].concat())
    }

    /// Returns the matching prefix that contains `key`.
    pub(crate) fn prefix_of<'a>(&self, key: &'a [u8]) -> Option<&'a str> {
        let prefix = key.get(..self.head.len() + self.name_in(key)?.len() + self.tail.len())?;
        str::from_utf8(prefix).ok().filter(|prefix| prefix.ends_with(&self.tail))
    }

    /// Returns the prefix of a JWT, or `None` if its claim is not a valid name.
    pub(crate) fn fill(&self, claims: &Map<String, Value>) -> Option<String> {
        let name = find_claim(claims, &self.claim)?.as_str()?;
        let is_valid = !matches!(name, "" | "." | "..")
            && name.len() <= MAX_NAME_BYTES
            && !name.contains(|character| matches!(character, '/' | '*') || is_control(character));
        is_valid.then(|| [&self.head, name, &self.tail].concat())
    }

    /// Returns the claim and its value, as in `namespace=shop`, for a prefix from [`Self::fill`].
    pub(crate) fn assignment(&self, prefix: &str) -> String {
        format!("{}={}", self.claim, self.name_in(prefix.as_bytes()).unwrap_or_default())
    }

    /// Returns true if both templates find the same name in any key.
    pub(crate) fn is_aligned_with(&self, other: &Self) -> bool {
        self.head == other.head && self.name_suffix() == other.name_suffix()
    }

    /// Returns true if both templates give their prefixes to the same teams.
    pub(crate) fn has_same_teams(&self, other: &Self) -> bool {
        self.is_aligned_with(other) && self.claim == other.claim
    }

    /// Returns true if both templates differ at most in the name of the claim.
    pub(crate) fn has_same_prefixes(&self, other: &Self) -> bool {
        self.head == other.head && self.tail == other.tail
    }

    /// Returns false if the texts before the placeholders keep all prefixes of the two templates apart.
    pub(crate) fn may_overlap(&self, other: &Self) -> bool {
        self.head.starts_with(&other.head) || other.head.starts_with(&self.head)
    }

    /// Returns true if `pattern` contains the prefixes of all names.
    pub(crate) fn is_within(&self, pattern: &Pattern) -> bool {
        pattern.prefix().is_some_and(|prefix| self.head.as_bytes().starts_with(prefix))
    }

    /// Returns true if the prefix of some name has a key of `pattern`, unless the template [is within](Self::is_within)
    /// the pattern.
    pub(crate) fn reaches(&self, pattern: &Pattern) -> bool {
        let Some(prefix) = pattern.prefix() else { return self.prefix_of(pattern.text().as_bytes()).is_some() };
        let ends_in_name = |rest: &[u8]| !rest.is_empty() && !rest.contains(&b'/');
        prefix.strip_prefix(self.head.as_bytes()).is_some_and(ends_in_name)
            || self.prefix_at(prefix).is_some_and(|own| own.bytes().zip(prefix).all(|(own, other)| own == *other))
    }

    /// Returns true if a claim could select keys of Consul's clients. A fixed part inside Consul's keys, as in
    /// `consul/ns-{claim}/`, is deliberate.
    pub(crate) fn reaches_consul(&self) -> bool {
        let reaches = |prefix: &str| self.reaches(&Pattern::of_prefix(prefix.to_owned()));
        self.head == CONSUL_KEYS
            || self.head.starts_with(CONSUL_SESSIONS)
            || reaches(CONSUL_KEYS)
            || reaches(CONSUL_SESSIONS)
    }
}

impl fmt::Display for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{{{}}}{}", self.head, self.claim, self.tail)
    }
}

/// Finds a claim by its path. A slash separates nested claims, unless a claim has that slash in its name.
fn find_claim<'a>(claims: &'a Map<String, Value>, path: &str) -> Option<&'a Value> {
    claims.get(path).or_else(|| {
        path.match_indices('/').find_map(|(at, _)| find_claim(claims.get(&path[..at])?.as_object()?, &path[at + 1..]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]
        #[test]
        fn every_overlap_with_a_pattern_is_detected(
            template in "[a/]{1,2}\\{c\\}[a/]{0,2}/",
            name in "[ab]{1,2}",
            length in 1..9_usize,
            end in "[a/]{0,2}\\*?",
        ) {
            let template = Template::parse(&template).expect("valid").expect("a placeholder");
            let prefix = template.fill(&Map::from_iter([("c".to_owned(), name.into())])).expect("a valid name");
            let pattern = Pattern::new(&format!("{prefix:.length$}{end}")).expect("a pattern");
            let overlaps = pattern.text().starts_with(&prefix) || pattern.matches(prefix.as_bytes());
            prop_assert!(!overlaps || template.reaches(&pattern) || template.is_within(&pattern));
            let key = format!("{prefix}a/b");
            prop_assert_eq!(template.prefix_of(key.as_bytes()), Some(&*prefix));
        }
    }
}
