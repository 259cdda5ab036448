use super::*;
use crate::{Address, Flag};
use serde::Deserialize;
use std::io::Write as _;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Sample {
    http: crate::http::HttpSettings,
    log: LogSettings,
    trace: TraceSettings,
    group: Group,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Group {
    lease_ms: u64,
    zone: String,
    quorum: bool,
    seeds: Vec<Address>,
}

impl Settings for Sample {
    const SAMPLE: &'static str = r#"
[group]
# Lease duration in milliseconds, 1 to
# 60000.
lease_ms = 400
# The availability zone.
zone = "a"
# Whether reads ask a majority: true or false.
quorum = false
# Other members.
seeds = ["127.0.0.1:7001"]
"#;

    fn log(&self) -> &LogSettings {
        &self.log
    }

    fn trace(&self) -> Option<&TraceSettings> {
        Some(&self.trace)
    }

    fn http(&self) -> Option<&crate::http::HttpSettings> {
        Some(&self.http)
    }

    fn drain(&self) -> Duration {
        self.http.shutdown_timeout()
    }

    fn check(&self) -> Result<(), InvalidSetting> {
        self.http.check()?;
        InvalidSetting::check_range("group.lease_ms", self.group.lease_ms, 1..=60_000)
    }
}

const PROGRAM: Program = Program {
    name: "scatter-sample",
    about: "A sample.",
    version: "1.2.3",
    flags: &[Flag { name: "listen", key: "http.listen", help: "Where to listen" }],
};

fn load_with(arguments: &[&str], environment: &[(&str, &str)]) -> Result<Invocation<Sample>, ConfigurationError> {
    let arguments = std::iter::once("scatter-sample").chain(arguments.iter().copied()).map(OsString::from);
    let environment = environment.iter().map(|(name, value)| (OsString::from(name), OsString::from(value)));
    load(&PROGRAM, arguments, environment)
}

fn run(arguments: &[&str], environment: &[(&str, &str)]) -> Sample {
    match load_with(arguments, environment).expect("good settings") {
        Invocation::Run(settings) => *settings,
        Invocation::Check(_, probe) => panic!("expected Run, got Check({probe:?})"),
        Invocation::Print(text) => panic!("expected Run, got Print({text})"),
    }
}

fn print(arguments: &[&str], environment: &[(&str, &str)]) -> String {
    match load_with(arguments, environment).expect("good settings") {
        Invocation::Run(settings) | Invocation::Check(settings, _) => panic!("expected Print, got {settings:?}"),
        Invocation::Print(text) => text,
    }
}

#[track_caller]
fn assert_rejected(arguments: &[&str], environment: &[(&str, &str)], parts: &[&str]) {
    let text = load_with(arguments, environment).expect_err("bad settings").to_string();
    for part in parts {
        assert!(text.contains(part), "`{part}` is missing in: {text}");
    }
}

fn file(text: &str) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    file.write_all(text.as_bytes()).expect("written");
    file
}

fn path(file: &tempfile::NamedTempFile) -> &str {
    file.path().to_str().expect("UTF-8")
}

#[test]
fn defaults_come_from_the_sample() {
    let settings = run(&[], &[]);
    assert_eq!(settings.group.lease_ms, 400);
    assert!(!settings.group.quorum);
    assert_eq!(settings.http.listen.to_string(), "127.0.0.1:8080");
    assert_eq!(settings.drain(), Duration::from_secs(5));
}

#[test]
fn flags_win_over_environment_over_file() {
    let file = file("[group]\nlease_ms = 1\nzone = \"file\"\n[http]\nlisten = \"a:1\"\n");
    let environment =
        [("SCATTER_GROUP__ZONE", "007"), ("SCATTER_GROUP__LEASE_MS", "2"), ("SCATTER_HTTP__LISTEN", "b:2")];
    let settings = run(&["--config", path(&file), "--set", "group.lease_ms=3", "--listen", "c:3"], &environment);
    assert_eq!(settings.group.lease_ms, 3);
    assert_eq!(settings.group.zone, "007", "a numeric-looking string must stay unchanged");
    assert_eq!(settings.http.listen.to_string(), "c:3");
}

#[test]
fn lists_are_separated_by_commas() {
    let seeds = |settings: Sample| settings.group.seeds.iter().map(Address::to_string).collect::<Vec<_>>();
    assert_eq!(seeds(run(&[], &[("SCATTER_GROUP__SEEDS", "a:1, b:2,")])), ["a:1", "b:2"]);
    assert!(seeds(run(&["--set", "group.seeds="], &[])).is_empty());
    assert_rejected(&["--set", "group.seeds=a:1,b"], &[], &["`group.seeds`", "a:1,b", "`b` is not a host and port"]);
}

#[test]
fn unknown_key_error_lists_valid_keys() {
    assert_rejected(
        &["--set", "group.leese_ms=3"],
        &[],
        &["unknown setting `group.leese_ms`", "\"3\"", "--set", "lease_ms, quorum"],
    );
    assert_rejected(
        &[],
        &[("SCATTER_GROUP__LEESE_MS", "3")],
        &["`group.leese_ms`", "SCATTER_GROUP__LEESE_MS", "lease_ms"],
    );
    assert_rejected(&[], &[("SCATTER_GRUP__LEASE_MS", "3")], &["`grup.lease_ms`", "the sections are group, http, log"]);
    let file = file("# top\n[group]\nlease_ms = 3\nleese_ms = 4\n");
    let line = format!("{} line 4", path(&file));
    assert_rejected(&["--config", path(&file)], &[], &["`group.leese_ms` = 4", &line, "lease_ms"]);
    assert_rejected(&["--set", "group=3"], &[], &["`group` is a section", "group.lease_ms"]);
}

#[test]
fn ignores_unrelated_variables() {
    let others = [("SCATTER_CACHE", "x"), ("SCATTER_SERVICE_PORT_8080_TCP", "tcp://1"), ("OTHER_GROUP__ZONE", "x")];
    assert_eq!(run(&[], &others).group.zone, "a");
}

#[test]
fn ignores_variables_for_other_programs() {
    let environment = [("SCATTER_POLICY__SPLIT", "false"), ("SCATTER_GROUP__ZONE", "b")];
    assert_eq!(run(&[], &environment).group.zone, "b");
    // Unlike an environment variable, a flag is meant for only one program. A flag for another program's settings
    // section is therefore an error.
    assert_rejected(&["--set", "policy.split=false"], &[], &["unknown setting `policy.split`"]);
}

#[test]
fn bad_value_error_has_key_value_origin_and_description() {
    let description = "Lease duration in milliseconds, 1 to 60000.";
    assert_rejected(
        &["--set", "group.lease_ms=soon"],
        &[],
        &["`group.lease_ms` = \"soon\"", "--set", "integer", description],
    );
    assert_rejected(
        &[],
        &[("SCATTER_GROUP__LEASE_MS", "-1")],
        &["`group.lease_ms` = \"-1\"", "SCATTER_GROUP__LEASE_MS", description],
    );
    assert_rejected(
        &["--set", "group.lease_ms=0"],
        &[],
        &["`group.lease_ms` = \"0\"", "the allowed range is 1 to 60000", description],
    );
    assert_rejected(&["--set", "group.quorum=perhaps"], &[], &["`group.quorum` = \"perhaps\"", "boolean"]);
    assert_rejected(&["--set", "log.level=loud"], &[], &["`log.level` = \"loud\"", "off, error, warn"]);
    assert_rejected(&["--set", "log.format=xml"], &[], &["`log.format` = \"xml\"", "text", "json"]);
    assert_rejected(&["--listen", "nowhere"], &[], &["`http.listen` = \"nowhere\"", "--listen", "host and port"]);
    assert_rejected(&["--set", "http.maximum_head_bytes=1"], &[], &["`http.maximum_head_bytes` = \"1\"", "8192"]);
    let file = file("[group]\nzone = \"b\"\nlease_ms = [1]\n");
    let line = format!("{} line 3", path(&file));
    assert_rejected(&["--config", path(&file)], &[], &["`group.lease_ms` = [1]", &line, description]);
}

#[test]
fn bad_file_is_rejected() {
    assert_rejected(&["--config", "/nowhere/at all.toml"], &[], &["cannot read", "/nowhere/at all.toml"]);
    let bad = file("[group]\nlease_ms = = 3\n");
    assert_rejected(&["--config", path(&bad)], &[], &["not valid TOML", "line 2", path(&bad)]);
    let twice = file("[group]\nlease_ms = 3\nlease_ms = 4\n");
    assert_rejected(&["--config", path(&twice)], &[], &["not valid TOML", "line 3"]);
}

#[test]
fn bad_command_line_is_rejected() {
    assert_rejected(&["--sett", "a=b"], &[], &["--sett"]);
    assert_rejected(&["--set", "a"], &[], &["section.key=value", "`a`"]);
    assert_rejected(&["stray"], &[], &["stray"]);
}

#[test]
fn printed_config_round_trips() {
    let text = print(&["--print-config", "--set", "group.seeds=x:1,y:2"], &[("SCATTER_GROUP__LEASE_MS", "7")]);
    let table: toml::Table = toml::from_str(&text).expect("TOML");
    assert_eq!(table["group"]["lease_ms"].as_integer(), Some(7), "{text}");
    let file = file(&text);
    assert_eq!(print(&["--print-config", "--config", path(&file)], &[]), text);
}

#[test]
fn help_and_version_are_printed() {
    let help = print(&["--help"], &[]);
    for part in [
        "--config",
        "--set",
        "--listen",
        "--print-config",
        "group.lease_ms = 400",
        "SCATTER_",
        "The availability zone.",
    ] {
        assert!(help.contains(part), "`{part}` is missing in: {help}");
    }
    assert_eq!(print(&["--version"], &[]), "scatter-sample 1.2.3 (unknown)\n");
}

#[test]
fn sample_must_be_complete_and_explained() {
    let error = check_sample::<Sample>().expect_err("the sample lacks the common keys").to_string();
    assert!(error.contains("http.") && error.contains("comment"), "{error}");
}
