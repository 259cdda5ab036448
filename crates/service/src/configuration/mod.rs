//! Loads a program's settings.
//!
//! The program's sample file defines every key and its default. The settings file, environment variables and flags
//! override the defaults, in that order. An unknown key is an error, so a typo cannot silently leave a default in
//! effect.

mod error;
mod generate;
mod layers;

pub use error::{BadValue, ConfigurationError, InvalidSetting, Origin};
use layers::{File, Override, PREFIX, Schema};

use crate::check::Probe;
use crate::http::HttpSettings;
use crate::{LogSettings, ModeSetting, Program, TraceSettings};
use clap::{Arg, ArgAction, ArgMatches, Command};
use serde::de::DeserializeOwned;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// The names of the settings sections of all Scatter programs. Several programs may share the same environment
/// variables, so each ignores the variables for other programs' sections. A variable for a section outside this list is
/// an error.
const SECTIONS: &[&str] = &[
    "admin",
    "api",
    "auth",
    "client",
    "cluster",
    "consensus",
    "consul",
    "gossip",
    "http",
    "log",
    "node",
    "peer",
    "policy",
    "storage",
    "tls",
    "trace",
    "ui",
    "watch",
];

/// A program's settings.
pub trait Settings: DeserializeOwned {
    /// The program's sample TOML file, which adds to and overrides [`crate::COMMON_SAMPLE`]. Each key needs a comment
    /// that describes it and its allowed values.
    const SAMPLE: &'static str;

    /// Returns the `[log]` section.
    fn log(&self) -> &LogSettings;

    /// Returns the `[trace]` section, or `None` if the program does not export spans.
    fn trace(&self) -> Option<&TraceSettings> {
        None
    }

    /// Returns the `[http]` section, which `--check` needs to find the running program.
    fn http(&self) -> Option<&HttpSettings> {
        None
    }

    /// Returns the time that in-flight requests get to finish after SIGTERM.
    fn drain(&self) -> Duration;

    /// Returns the keys whose defaults these settings change, with the new defaults.
    fn implied_defaults(&self) -> &'static [(&'static str, u64)] {
        &[]
    }

    /// Receives the security modes that are set. The sections cannot tell, because they read an empty mode as `"off"`.
    fn set_explicit_modes(&mut self, _modes: Vec<ModeSetting>) {}

    /// Validates value ranges and dependencies between keys.
    fn check(&self) -> Result<(), InvalidSetting> {
        Ok(())
    }
}

/// The action that the command line requests.
#[derive(Debug)]
pub enum Invocation<T> {
    /// Run with these settings.
    Run(Box<T>),
    /// Check the health of the program that is running with these settings.
    Check(Box<T>, Probe),
    /// Print this text to standard output and exit with code 0.
    Print(String),
}

/// Loads settings from the sample file, `--config FILE`, the environment and flags. Later sources take precedence.
///
/// The first item of `arguments` is the program's name, as in `std::env::args_os`.
pub fn load<T: Settings>(
    program: &Program,
    arguments: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Invocation<T>, ConfigurationError> {
    let schema = Schema::new(&[crate::COMMON_SAMPLE, T::SAMPLE])?;
    let matches = match command(program, &schema).try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() => return Err(ConfigurationError::Usage(error.to_string())),
        Err(shown) if shown.kind() == clap::error::ErrorKind::DisplayVersion => {
            return Ok(Invocation::Print(format!("{} {} ({})\n", program.name, program.version, crate::commit())));
        }
        Err(shown) => return Ok(Invocation::Print(shown.to_string())),
    };
    if let Some(document) = matches.get_one(generate::FLAG) {
        return Ok(Invocation::Print(generate::generate(*document, command(program, &schema), &schema)));
    }
    let file = matches.get_one::<PathBuf>("config").map(|path| File::read(path)).transpose()?;
    let mut overrides = from_environment(&schema, environment)?;
    overrides.extend(from_flags(program, &matches)?);
    let explicit = layers::merge(&schema, file.as_ref(), &overrides)?;
    for (key, value) in explicit.read::<T>()?.implied_defaults().iter().filter(|(key, _)| !explicit.is_set(key)) {
        overrides.push(Override { key: (*key).to_owned(), value: value.to_string(), origin: Origin::Default });
    }
    let merged = layers::merge(&schema, file.as_ref(), &overrides)?;
    let mut settings: T = merged.read()?;
    settings.set_explicit_modes(ModeSetting::ALL.into_iter().filter(|mode| merged.has_text(mode.key())).collect());
    settings.check().map_err(|invalid| merged.invalid_value(invalid.key, &invalid.problem))?;
    if matches.get_flag("print-config") {
        return Ok(Invocation::Print(merged.print()?));
    }
    let settings = Box::new(settings);
    let probe = matches.get_one::<String>("check").and_then(|name| Probe::from_name(name));
    Ok(match probe {
        Some(probe) => Invocation::Check(settings, probe),
        None => Invocation::Run(settings),
    })
}

/// Checks that a program's sample file is valid, includes all common keys, and has a comment above each key. Each
/// program calls this from a test.
pub fn check_sample<T: Settings>() -> Result<(), ConfigurationError> {
    let schema = Schema::new(&[crate::COMMON_SAMPLE, T::SAMPLE])?;
    let merged = layers::merge(&schema, None, &[])?;
    merged.read::<T>()?.check().map_err(|invalid| merged.invalid_value(invalid.key, &invalid.problem))?;
    let own = Schema::new(&[T::SAMPLE])?;
    for key in schema.keys() {
        if own.description(key).is_none_or(str::is_empty) {
            return Err(ConfigurationError::Sample(format!("the sample lacks `{key}` or a comment right above it")));
        }
    }
    let unlisted = schema.keys().find(|key| !SECTIONS.contains(&section(key)));
    unlisted.map_or(Ok(()), |key| {
        Err(ConfigurationError::Sample(format!("the section of `{key}` is missing from `SECTIONS`")))
    })
}

/// Parses the setting `cluster.id`, which is empty or a complete ID. A shortened ID would name another cluster.
pub fn parse_cluster_id<Id: std::str::FromStr>(text: &str) -> Result<Option<Id>, InvalidSetting> {
    const DIGITS: usize = 32;
    let is_complete = text.len() == DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    match text.parse().ok().filter(|_| is_complete) {
        None if !text.is_empty() => {
            let problem = format!("must be the {DIGITS} hexadecimal digits that `scatterctl doctor` shows");
            Err(InvalidSetting { key: "cluster.id", problem })
        }
        id => Ok(id),
    }
}

fn command(program: &Program, schema: &Schema) -> Command {
    let mut command = Command::new(program.name)
        .about(program.about)
        .version(program.version)
        .arg(
            Arg::new("config")
                .long("config")
                .value_name("FILE")
                .value_parser(clap::value_parser!(PathBuf))
                .help("Reads settings from this TOML file"),
        )
        .arg(
            Arg::new("set")
                .long("set")
                .value_name("SECTION.KEY=VALUE")
                .action(ArgAction::Append)
                .help("Sets one key; lists are separated by commas; may be repeated"),
        )
        .arg(
            Arg::new("print-config")
                .long("print-config")
                .action(ArgAction::SetTrue)
                .help("Prints the effective settings as TOML and exits"),
        )
        .arg(generate::argument())
        .arg(
            Arg::new("check")
                .long("check")
                .value_name("PROBE")
                .value_parser(Probe::NAMES)
                .help("Probes the program running with these settings; exits with 0 if healthy, otherwise 1"),
        );
    for flag in program.flags {
        command = command.arg(
            Arg::new(flag.name).long(flag.name).value_name("VALUE").help(format!("{} (sets {})", flag.help, flag.key)),
        );
    }
    command.after_help(format!(
        "Each key can also be set in the environment, as {PREFIX}<SECTION>__<KEY>; flags override the environment, \
         which overrides the file.\n\nSettings and their defaults:\n{}",
        schema.list()
    ))
}

fn from_flags(program: &Program, matches: &ArgMatches) -> Result<Vec<Override>, ConfigurationError> {
    let mut overrides = Vec::new();
    for flag in program.flags {
        if let Some(value) = matches.get_one::<String>(flag.name) {
            overrides.push(Override {
                key: flag.key.to_owned(),
                value: value.clone(),
                origin: Origin::Flag(format!("--{}", flag.name)),
            });
        }
    }
    for set in matches.get_many::<String>("set").into_iter().flatten() {
        let Some((key, value)) = set.split_once('=') else {
            return Err(ConfigurationError::Usage(format!("error: --set takes section.key=value, not `{set}`\n")));
        };
        overrides.push(Override {
            key: key.trim().to_owned(),
            value: value.to_owned(),
            origin: Origin::Flag(format!("--set {set}")),
        });
    }
    Ok(overrides)
}

/// Collects variables of the form `SCATTER_<SECTION>__<KEY>`, except those for other programs' sections. Variables
/// without `__` are ignored, because Kubernetes creates such variables for a service named `scatter`.
fn from_environment(
    schema: &Schema,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Vec<Override>, ConfigurationError> {
    let mut overrides = Vec::new();
    for (name, value) in environment {
        let Some(name) = name.to_str() else { continue };
        let Some(rest) = name.strip_prefix(PREFIX).filter(|rest| rest.contains("__")) else { continue };
        let key = rest.to_ascii_lowercase().replace("__", ".");
        let is_own = schema.keys().any(|known| section(known) == section(&key));
        if !is_own && SECTIONS.contains(&section(&key)) {
            continue;
        }
        let origin = Origin::Environment(name.to_owned());
        let Ok(value) = value.into_string() else {
            let (value, problem) = ("(not UTF-8)".to_owned(), "the value must be valid UTF-8".to_owned());
            let invalid = BadValue { key, value, origin, problem, description: String::new() };
            return Err(ConfigurationError::BadValue(Box::new(invalid)));
        };
        overrides.push(Override { key, value, origin });
    }
    // Sort so that the reported error does not depend on the order of the environment.
    overrides.sort_by(|one, other| one.key.cmp(&other.key));
    Ok(overrides)
}

fn section(key: &str) -> &str {
    key.split_once('.').map_or(key, |(section, _)| section)
}

#[cfg(test)]
mod tests;
