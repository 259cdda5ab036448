//! The `[prefix]` entries of the auth file: storage quotas, and the auditing of writes.

use crate::file;
use crate::ownership::MAX_TEMPLATES;
use crate::policy::{ParseError, error_at};
use crate::size::{parse_count, parse_size};
use crate::template::Template;
use serde::Serialize;
use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU64;
use toml::{Spanned, Value};

/// The maximum number of `[prefix]` entries.
const MAX_ENTRIES: usize = 10_000;

/// The value of a limit that overrides an inherited one.
const UNLIMITED: &str = "unlimited";

/// The storage limits of a prefix. `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Quota {
    /// The limit on the number of keys.
    pub keys: Option<u64>,
    /// The limit on the bytes of keys and values.
    pub bytes: Option<u64>,
}

impl Quota {
    /// Returns true if at least one limit is set.
    #[must_use]
    pub const fn is_set(self) -> bool {
        self.keys.is_some() || self.bytes.is_some()
    }

    /// Returns true if a prefix with this usage has no room left.
    #[must_use]
    pub fn is_exceeded(self, keys: u64, bytes: u64) -> bool {
        self.keys.is_some_and(|limit| keys >= limit) || self.bytes.is_some_and(|limit| bytes >= limit)
    }
}

/// The settings of one prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PrefixRule {
    /// The storage limits.
    pub quota: Quota,
    /// True if each write is audited.
    pub audit: bool,
}

/// All `[prefix]` entries of an auth file.
#[derive(Debug, Default)]
pub struct Prefixes {
    exact: HashMap<String, PrefixRule>,
    /// The length of the longest exact prefix.
    longest: usize,
    templates: Vec<(Template, PrefixRule)>,
    has_audit: bool,
}

impl Prefixes {
    pub(crate) fn parse(entries: &BTreeMap<Spanned<String>, file::Prefix>) -> Result<Self, ParseError> {
        let (mut all, mut exact) = (Self::default(), Vec::new());
        for (index, (text, entry)) in entries.iter().enumerate() {
            let template = Template::parse(text.get_ref()).map_err(|error| error_at(text, error))?;
            if index == MAX_ENTRIES || (template.is_some() && all.templates.len() == MAX_TEMPLATES) {
                let limit = format!("{MAX_ENTRIES} `[prefix]` entries, {MAX_TEMPLATES} of them with a placeholder");
                return Err(error_at(text, format!("the file may have at most {limit}")));
            }
            let keys = Limit::parse("keys", entry.keys.as_ref(), parse_count)?;
            let bytes = Limit::parse("bytes", entry.bytes.as_ref(), parse_size)?;
            let rule = move |inherited: PrefixRule| PrefixRule {
                quota: Quota { keys: keys.or(inherited.quota.keys), bytes: bytes.or(inherited.quota.bytes) },
                audit: entry.audit.unwrap_or(inherited.audit),
            };
            all.has_audit |= entry.audit == Some(true);
            let Some(template) = template else {
                exact.push((text.get_ref(), rule));
                continue;
            };
            let is_nested = |other: &Template| other.is_aligned_with(&template) && !other.has_same_prefixes(&template);
            if let Some((other, _)) =
                all.templates().find(|(other, _)| other.may_overlap(&template) && !is_nested(other))
            {
                return Err(error_at(text, format!("`{template}` and `{other}` could match the same prefix")));
            }
            all.templates.push((template, rule(PrefixRule::default())));
        }
        for (prefix, rule) in exact {
            let inherited = all.rule(prefix).unwrap_or_default();
            all.longest = all.longest.max(prefix.len());
            all.exact.insert(prefix.clone(), rule(inherited));
        }
        Ok(all)
    }

    /// Returns true if the file has no `[prefix]` entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.templates.is_empty()
    }

    /// Returns the entries without a placeholder, sorted by prefix.
    #[must_use]
    pub fn exact(&self) -> Vec<(&str, PrefixRule)> {
        let mut entries = Vec::from_iter(self.exact.iter().map(|(prefix, rule)| (prefix.as_str(), *rule)));
        entries.sort_unstable_by_key(|(prefix, _)| *prefix);
        entries
    }

    /// Returns the entries with a placeholder.
    pub fn templates(&self) -> impl Iterator<Item = (&Template, PrefixRule)> {
        self.templates.iter().map(|(template, rule)| (template, *rule))
    }

    /// Returns the rule of exactly this prefix: its own entry, or else that of a matching template.
    #[must_use]
    pub fn rule(&self, prefix: &str) -> Option<PrefixRule> {
        self.covering(prefix.as_bytes()).find(|(found, _)| *found == prefix).map(|(_, rule)| rule)
    }

    /// Returns the template that gives `prefix` its rule, or `None` if the prefix has an exact entry or no rule.
    #[must_use]
    pub fn template_of(&self, prefix: &str) -> Option<&Template> {
        let matches = |template: &&Template| template.prefix_of(prefix.as_bytes()) == Some(prefix);
        self.templates().map(|(template, _)| template).find(matches).filter(|_| !self.exact.contains_key(prefix))
    }

    /// Returns each prefix of `key` that has a rule.
    pub fn covering<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = (&'a str, PrefixRule)> {
        let start = key[..key.len().min(self.longest)].utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let exact = start.match_indices('/').filter_map(move |(at, _)| {
            let prefix = &start[..=at];
            Some((prefix, *self.exact.get(prefix)?))
        });
        let derived = self.templates().filter_map(move |(template, rule)| Some((template.prefix_of(key)?, rule)));
        exact.chain(derived.filter(|(prefix, _)| !self.exact.contains_key(*prefix)))
    }

    /// Returns true if the writes of `key` are audited.
    #[must_use]
    pub fn is_audited(&self, key: &[u8]) -> bool {
        self.has_audit && self.covering(key).any(|(_, rule)| rule.audit)
    }
}

/// The field `keys` or `bytes` of an entry.
#[derive(Clone, Copy)]
enum Limit {
    Unset,
    Unlimited,
    Of(NonZeroU64),
}

impl Limit {
    fn parse(
        name: &str,
        value: Option<&Spanned<Value>>,
        parse: fn(&str) -> Result<NonZeroU64, String>,
    ) -> Result<Self, ParseError> {
        let Some(value) = value else { return Ok(Self::Unset) };
        let parsed = match value.get_ref() {
            Value::String(text) if text == UNLIMITED => return Ok(Self::Unlimited),
            Value::String(text) => parse(text),
            Value::Integer(0) => Err(format!("must be at least 1; write \"{UNLIMITED}\" for no limit")),
            Value::Integer(number) => parse(&number.to_string()),
            _ => Err("must be a whole number or a string".to_owned()),
        };
        parsed.map(Self::Of).map_err(|problem| error_at(value, format!("`{name}` {problem}")))
    }

    const fn or(self, inherited: Option<u64>) -> Option<u64> {
        match self {
            Self::Unset => inherited,
            Self::Unlimited => None,
            Self::Of(limit) => Some(limit.get()),
        }
    }
}
