//! Merges defaults, the settings file, environment variables and flags, and tracks the source of each value.

use super::error::{BadValue, ConfigurationError, Origin};
use config::{Config, FileFormat, Value, ValueKind};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use toml::de::{DeTable, DeValue};

/// The prefix of environment variables that hold settings.
pub(super) const PREFIX: &str = "SCATTER_";

/// All valid keys, as defined by the sample files.
pub(super) struct Schema {
    samples: Vec<&'static str>,
    keys: BTreeMap<String, Entry>,
}

/// The definition of one key in a sample file.
struct Entry {
    /// The default value, which also determines the key's type.
    default: toml::Value,
    /// The comment above the key, joined into one line.
    description: String,
}

impl Schema {
    /// Parses the sample files. Later files override earlier ones.
    pub(super) fn new(samples: &[&'static str]) -> Result<Self, ConfigurationError> {
        let mut keys = BTreeMap::new();
        for sample in samples {
            let invalid = |error: toml::de::Error| ConfigurationError::Sample(error.to_string());
            let table: toml::Table = toml::from_str(sample).map_err(invalid)?;
            let spans = DeTable::parse(sample).map_err(invalid)?;
            let mut lines = BTreeMap::new();
            find_lines(spans.get_ref(), sample, "", &mut lines);
            let mut found = BTreeMap::new();
            flatten(&table, "", &mut found);
            for (key, default) in found {
                let description = lines.get(&key).map(|line| comment_above(sample, *line)).unwrap_or_default();
                keys.insert(key, Entry { default, description });
            }
        }
        Ok(Self { samples: samples.to_vec(), keys })
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.keys.keys().map(String::as_str)
    }

    /// Returns the description of `key` from the sample file.
    pub(super) fn description(&self, key: &str) -> Option<&str> {
        self.keys.get(key).map(|entry| entry.description.as_str())
    }

    /// Returns every key with its default and description.
    pub(super) fn settings(&self) -> impl Iterator<Item = (&str, &toml::Value, &str)> {
        self.keys.iter().map(|(key, entry)| (key.as_str(), &entry.default, entry.description.as_str()))
    }

    /// Formats all keys, defaults and descriptions for `--help`.
    pub(super) fn list(&self) -> String {
        let mut text = String::new();
        for (key, default, description) in self.settings() {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "  {key} = {default}\n      {description}");
        }
        text
    }

    fn unknown(&self, key: &str, value: String, origin: Origin) -> ConfigurationError {
        let children: Vec<_> = self.keys().filter(|known| known.starts_with(&format!("{key}."))).collect();
        let section = key.rsplit_once('.').map_or("", |(section, _)| section);
        let siblings: Vec<_> = self
            .keys()
            .filter_map(|known| known.rsplit_once('.').filter(|(other, _)| *other == section).map(|(_, name)| name))
            .collect();
        let allowed = if !children.is_empty() {
            format!("`{key}` is a section, with the keys {}", children.join(", "))
        } else if siblings.is_empty() {
            let mut sections: Vec<_> =
                self.keys().filter_map(|known| known.split_once('.')).map(|pair| pair.0).collect();
            sections.dedup();
            format!("the sections are {}", sections.join(", "))
        } else {
            format!("the keys of [{section}] are {}", siblings.join(", "))
        };
        ConfigurationError::UnknownKey { key: key.to_owned(), value, origin, allowed }
    }
}

/// A parsed settings file.
pub(super) struct File {
    path: PathBuf,
    text: String,
    values: BTreeMap<String, toml::Value>,
    lines: BTreeMap<String, usize>,
}

impl File {
    pub(super) fn read(path: &Path) -> Result<Self, ConfigurationError> {
        let text = std::fs::read_to_string(path)
            .map_err(|source| ConfigurationError::Unreadable { path: path.to_owned(), source })?;
        let invalid = |error: toml::de::Error| ConfigurationError::Syntax {
            path: path.to_owned(),
            problem: error.to_string().trim_end().to_owned(),
        };
        let table: toml::Table = toml::from_str(&text).map_err(invalid)?;
        let mut values = BTreeMap::new();
        flatten(&table, "", &mut values);
        let mut lines = BTreeMap::new();
        find_lines(DeTable::parse(&text).map_err(invalid)?.get_ref(), &text, "", &mut lines);
        Ok(Self { path: path.to_owned(), text, values, lines })
    }
}

/// One value from the environment or a flag.
pub(super) struct Override {
    pub(super) key: String,
    pub(super) value: String,
    pub(super) origin: Origin,
}

/// The result of merging all sources of settings.
pub(super) struct Merged<'a> {
    schema: &'a Schema,
    config: Config,
    origins: BTreeMap<String, (String, Origin)>,
}

/// Applies `file` and then `overrides` on top of the defaults. Rejects unknown keys.
pub(super) fn merge<'a>(
    schema: &'a Schema,
    file: Option<&File>,
    overrides: &[Override],
) -> Result<Merged<'a>, ConfigurationError> {
    let mut builder = Config::builder();
    for sample in &schema.samples {
        builder = builder.add_source(config::File::from_str(sample, FileFormat::Toml));
    }
    let mut origins = BTreeMap::new();
    if let Some(file) = file {
        for (key, value) in &file.values {
            let origin = Origin::File(file.path.clone(), file.lines.get(key).copied());
            if !schema.keys.contains_key(key) {
                return Err(schema.unknown(key, value.to_string(), origin));
            }
            origins.insert(key.clone(), (value.to_string(), origin));
        }
        builder = builder.add_source(config::File::from_str(&file.text, FileFormat::Toml));
    }
    for item in overrides {
        let Some(entry) = schema.keys.get(&item.key) else {
            return Err(schema.unknown(&item.key, format!("\"{}\"", item.value), item.origin.clone()));
        };
        let value = match entry.default {
            toml::Value::Array(_) => ValueKind::Array(split(&item.value)),
            _ => ValueKind::String(item.value.clone()),
        };
        builder = builder
            .set_override(&item.key, Value::new(None, value))
            .map_err(|error| ConfigurationError::Sample(error.to_string()))?;
        origins.insert(item.key.clone(), (format!("\"{}\"", item.value), item.origin.clone()));
    }
    let config = builder.build().map_err(|error| ConfigurationError::Sample(error.to_string()))?;
    Ok(Merged { schema, config, origins })
}

fn split(list: &str) -> Vec<Value> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty()).map(Value::from).collect()
}

impl Merged<'_> {
    /// Returns true if the file or an override sets `key`.
    pub(super) fn is_set(&self, key: &str) -> bool {
        self.origins.contains_key(key)
    }

    /// Returns true if `key` exists and is not the empty string.
    pub(super) fn has_text(&self, key: &str) -> bool {
        self.config.get_string(key).is_ok_and(|text| !text.is_empty())
    }

    /// Deserializes the merged settings.
    pub(super) fn read<T: serde::de::DeserializeOwned>(&self) -> Result<T, ConfigurationError> {
        serde_path_to_error::deserialize(self.config.clone()).map_err(|error| {
            let path = error.path().to_string();
            // Strip a list index such as `[0]` from the path to get the setting's key.
            let key = path.split('[').next().unwrap_or_default().to_owned();
            self.invalid_value(&key, &bare_message(error.inner()))
        })
    }

    /// Builds the error for an invalid value of `key`.
    pub(super) fn invalid_value(&self, key: &str, problem: &str) -> ConfigurationError {
        let by_default = || {
            let default = self.schema.keys.get(key).map(|entry| entry.default.to_string()).unwrap_or_default();
            (default, Origin::Default)
        };
        let (value, origin) = self.origins.get(key).cloned().unwrap_or_else(by_default);
        ConfigurationError::BadValue(Box::new(BadValue {
            key: key.to_owned(),
            value,
            origin,
            problem: problem.to_owned(),
            description: self.schema.description(key).unwrap_or_default().to_owned(),
        }))
    }

    /// Formats the effective settings as TOML. Each value is converted to the type of its default.
    pub(super) fn print(&self) -> Result<String, ConfigurationError> {
        let mut table = toml::Table::new();
        for (key, entry) in &self.schema.keys {
            let value =
                self.config.get::<Value>(key).map_err(|error| self.invalid_value(key, &bare_message(&error)))?;
            let value =
                convert_like(value, &entry.default).map_err(|error| self.invalid_value(key, &bare_message(&error)))?;
            insert(&mut table, key, value);
        }
        toml::to_string(&table).map_err(|error| ConfigurationError::Sample(error.to_string()))
    }
}

/// Returns the error message without the location that the `config` crate adds, because [`Origin`] is more precise.
fn bare_message(error: &config::ConfigError) -> String {
    match error {
        config::ConfigError::Type { unexpected, expected, .. } => format!("{unexpected} is not {expected}"),
        config::ConfigError::At { error, .. } => bare_message(error),
        config::ConfigError::Message(text) => text.clone(),
        other => other.to_string(),
    }
}

fn convert_like(value: Value, like: &toml::Value) -> Result<toml::Value, config::ConfigError> {
    Ok(match like {
        toml::Value::Integer(_) => toml::Value::Integer(value.into_int()?),
        toml::Value::Float(_) => toml::Value::Float(value.into_float()?),
        toml::Value::Boolean(_) => toml::Value::Boolean(value.into_bool()?),
        toml::Value::Array(items) => {
            let like = items.first().cloned().unwrap_or_else(|| toml::Value::String(String::new()));
            toml::Value::Array(
                value.into_array()?.into_iter().map(|item| convert_like(item, &like)).collect::<Result<_, _>>()?,
            )
        }
        toml::Value::String(_) | toml::Value::Datetime(_) | toml::Value::Table(_) => {
            toml::Value::String(value.into_string()?)
        }
    })
}

fn insert(table: &mut toml::Table, key: &str, value: toml::Value) {
    match key.split_once('.') {
        None => {
            table.insert(key.to_owned(), value);
        }
        Some((section, rest)) => {
            let section = table.entry(section).or_insert_with(|| toml::Value::Table(toml::Table::new()));
            if let toml::Value::Table(inner) = section {
                insert(inner, rest, value);
            }
        }
    }
}

/// Collects all leaf values of `table` into `out`, under their dotted keys.
fn flatten(table: &toml::Table, prefix: &str, out: &mut BTreeMap<String, toml::Value>) {
    for (name, value) in table {
        let key = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
        match value {
            toml::Value::Table(inner) => flatten(inner, &key, out),
            leaf => {
                out.insert(key, leaf.clone());
            }
        }
    }
}

/// Collects the 1-based line number of every leaf key into `out`.
fn find_lines(table: &DeTable<'_>, text: &str, prefix: &str, out: &mut BTreeMap<String, usize>) {
    for (name, value) in table {
        let key = if prefix.is_empty() { name.get_ref().to_string() } else { format!("{prefix}.{}", name.get_ref()) };
        if let DeValue::Table(inner) = value.get_ref() {
            find_lines(inner, text, &key, out);
        } else {
            let before = text.get(..name.span().start).unwrap_or_default();
            out.insert(key, before.matches('\n').count() + 1);
        }
    }
}

/// Returns the comment directly above the 1-based `line`, joined into one line.
fn comment_above(text: &str, line: usize) -> String {
    let before: Vec<_> = text.lines().take(line.saturating_sub(1)).collect();
    let comment = before.iter().rev().map_while(|line| line.trim().strip_prefix('#'));
    let mut lines: Vec<_> = comment.map(str::trim).collect();
    lines.reverse();
    lines.join(" ")
}
