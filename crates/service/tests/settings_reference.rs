//! Checks that `docs/reference/settings.md` and the Helm chart's values schema match the sample files.
//!
//! `make settings` sets `WRITE_SETTINGS`, which makes these tests regenerate both files.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

const DOCUMENT: &str = "docs/reference/settings.md";
const SAMPLES: [(&str, &str); 3] = [
    ("scatter-node", "crates/node/scatter-node.sample.toml"),
    ("scatter-gateway", "crates/gateway/scatter-gateway.sample.toml"),
    ("scatter-admin", "crates/admin/scatter-admin.sample.toml"),
];
/// The settings that a deployment needs. They form the first table of the reference.
const ESSENTIAL: [&str; 12] = [
    "node.data_dir",
    "node.zone",
    "node.memory_bytes",
    "peer.listen",
    "peer.advertise",
    "http.listen",
    "cluster.name",
    "cluster.founders",
    "cluster.seeds",
    "tls.peers",
    "tls.http",
    "auth.mode",
];
/// The heading of each further table, and the programs that have its settings.
const TABLES: [(&str, &str); 5] = [
    ("All programs", "node, gateway, admin"),
    ("Nodes and gateways", "node, gateway"),
    ("scatter-node", "node"),
    ("scatter-gateway", "gateway"),
    ("scatter-admin", "admin"),
];
const BEGIN: &str = "<!-- settings: begin";
const END: &str = "<!-- settings: end -->";
const SCHEMA: &str = "k8s/chart/values.schema.json";
/// The first line of the schema's generated part, which extends to the end of the file.
const DEFINITIONS: &str = "    \"scatter-node\": {";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// One `key = default` line of a sample file.
struct Setting<'a> {
    section: &'a str,
    key: &'a str,
    default: &'a str,
    /// The comment above the key.
    description: String,
}

fn settings(sample: &str) -> Vec<Setting<'_>> {
    let mut out = Vec::new();
    let (mut section, mut comment) = ("", String::new());
    for line in sample.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            section = name;
            comment.clear();
        } else if let Some(text) = line.strip_prefix('#') {
            comment.push_str(text);
        } else if let Some((key, default)) = line.split_once(" = ") {
            out.push(Setting { section, key, default, description: comment.trim().to_owned() });
            comment.clear();
        } else {
            comment.clear();
        }
    }
    out
}

/// Collects the values of equal keys, in the order in which the keys first appear.
fn grouped<T>(pairs: impl Iterator<Item = (String, T)>) -> Vec<(String, Vec<T>)> {
    let mut groups: Vec<(String, Vec<T>)> = Vec::new();
    for (key, value) in pairs {
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, values)) => values.push(value),
            None => groups.push((key, vec![value])),
        }
    }
    groups
}

/// Formats one cell of a setting's row. If the programs have different texts, each text names its programs.
fn cell(uses: &[(&str, Setting<'_>)], text_of: fn(&Setting<'_>) -> String) -> String {
    let texts = grouped(uses.iter().map(|(program, setting)| (text_of(setting), *program)));
    if let [(text, _)] = texts.as_slice() {
        return text.clone();
    }
    let lines: Vec<String> =
        texts.iter().map(|(text, programs)| format!("*{}:* {text}", programs.join(", "))).collect();
    lines.join("<br>")
}

/// Formats the keys of all sample files as Markdown tables, with one row per key.
fn tables() -> String {
    let samples = SAMPLES.map(|(program, path)| (program.trim_start_matches("scatter-"), read(path)));
    let keys = grouped(samples.iter().flat_map(|(program, sample)| {
        settings(sample).into_iter().map(move |one| (format!("{}.{}", one.section, one.key), (*program, one)))
    }));
    assert!(ESSENTIAL.iter().all(|name| keys.iter().any(|(key, _)| key == name)), "ESSENTIAL has an unknown key");
    let mut essential =
        "\n## Essential settings\n\n| key | default | meaning | programs |\n| --- | --- | --- | --- |\n".to_owned();
    let mut others =
        TABLES.map(|(heading, _)| format!("\n## {heading}\n\n| key | default | meaning |\n| --- | --- | --- |\n"));
    for (key, uses) in &keys {
        let programs = uses.iter().map(|(program, _)| *program).collect::<Vec<_>>().join(", ");
        let default = cell(uses, |setting| format!("`{}`", setting.default));
        let meaning = cell(uses, |setting| setting.description.replace('|', "\\|"));
        let row = format!("| `{key}` | {default} | {meaning} |");
        let written = if ESSENTIAL.contains(&key.as_str()) {
            writeln!(essential, "{row} {programs} |")
        } else {
            let table = TABLES.iter().position(|(_, listed)| *listed == programs);
            let table = table.unwrap_or_else(|| panic!("{key} needs an entry for {programs} in TABLES"));
            writeln!(others[table], "{row}")
        };
        written.expect("writing to a string cannot fail");
    }
    format!("{essential}{}\n", others.concat())
}

/// Formats a sample file's keys as a JSON schema that rejects unknown keys.
fn definition(program: &str, sample: &str) -> String {
    let settings = settings(sample);
    let of_section = |section: &[Setting<'_>]| {
        let keys: Vec<String> = section.iter().map(property).collect();
        let name = section.first().map_or("", |setting| setting.section);
        format!(
            "        \"{name}\": {{\"type\": \"object\", \"additionalProperties\": false, \
             \"properties\": {{\n{}\n        }}}}",
            keys.join(",\n")
        )
    };
    let sections: Vec<String> = settings.chunk_by(|one, next| one.section == next.section).map(of_section).collect();
    format!(
        "    \"{program}\": {{\n      \"type\": \"object\",\n      \"additionalProperties\": false,\n      \
         \"properties\": {{\n{}\n      }}\n    }}",
        sections.join(",\n")
    )
}

fn property(setting: &Setting<'_>) -> String {
    let kind = match setting.default.as_bytes().first() {
        Some(b'"') => r#""type": "string""#,
        Some(b'[') => r#""type": "array", "items": {"type": "string"}"#,
        Some(b't' | b'f') => r#""type": "boolean""#,
        Some(b'0'..=b'9') if setting.default.parse::<u64>().is_ok() => r#""type": "integer", "minimum": 0"#,
        Some(b'0'..=b'9') if setting.default.parse::<f64>().is_ok() => r#""type": "number", "minimum": 0"#,
        _ => panic!("{}.{} has a default of no known type: {}", setting.section, setting.key, setting.default),
    };
    let description = serde_json::to_string(&setting.description).expect("a text");
    format!("          \"{}\": {{{kind}, \"description\": {description}}}", setting.key)
}

/// Asserts that `part` of the file equals `wanted`. If `WRITE_SETTINGS` is set, replaces that part instead.
fn check_or_write(path: &str, part: std::ops::Range<usize>, wanted: &str) {
    let document = read(path);
    if std::env::var_os("WRITE_SETTINGS").is_some() {
        let whole = format!("{}{wanted}{}", &document[..part.start], &document[part.end..]);
        std::fs::write(root().join(path), whole).expect("the file can be written");
    } else {
        assert!(document[part] == *wanted, "{path} differs from the sample files; run `make settings`");
    }
}

#[test]
fn reference_lists_every_setting() {
    let document = read(DOCUMENT);
    let begin = document.find(BEGIN).and_then(|at| Some(at + document[at..].find('\n')? + 1)).expect("a start marker");
    let end = document.find(END).expect("an end marker");
    check_or_write(DOCUMENT, begin..end, &tables());
}

#[test]
fn chart_schema_lists_every_setting() {
    let schema = read(SCHEMA);
    let begin = schema.find(DEFINITIONS).expect("a start marker");
    let definitions: Vec<String> = SAMPLES.iter().map(|(program, path)| definition(program, &read(path))).collect();
    let wanted = definitions.join(",\n") + "\n  }\n}\n";
    let whole = format!("{}{wanted}", &schema[..begin]);
    serde_json::from_str::<serde::de::IgnoredAny>(&whole).expect("the schema is JSON");
    check_or_write(SCHEMA, begin..schema.len(), &wanted);
}
