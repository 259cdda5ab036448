//! Checks the metrics reference in the docs against a program's `/metrics` output.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

/// The prefix of Scatter's own metrics. Standard metrics from libraries are not checked.
const PREFIX: &str = "scatter_";

/// The description of one metric, parsed from either the reference or `/metrics`.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Row {
    labels: String,
    kind: String,
    help: String,
}

impl Row {
    fn text(&self, name: &str) -> String {
        let labels = if self.labels.is_empty() { String::new() } else { format!("{{{}}}", self.labels) };
        format!("| `{name}{labels}` | {} | {} |", self.kind, self.help)
    }
}

/// Compares a program's `/metrics` output with its rows in `document`. The error lists every Scatter metric that
/// differs or is missing on one side.
///
/// A row has the form ``| `name{label,…}` | type | help text |``. A table's header names the programs.
pub fn check_reference(document: &str, program: &str, exported: &str) -> Result<(), String> {
    let exported = exported_rows(exported);
    let documented = documented_rows(document, program);
    let names: BTreeSet<&String> = exported.keys().chain(documented.keys()).collect();
    let mut differences = String::new();
    for name in names {
        let (ours, theirs) = (exported.get(name), documented.get(name));
        if ours == theirs {
            continue;
        }
        let row = |row: Option<&Row>| row.map_or_else(|| "nothing".to_owned(), |row| row.text(name));
        // Writing to a string cannot fail.
        let _ = write!(differences, "\n{program} shows  {}\nthe list has  {}", row(ours), row(theirs));
    }
    if differences.is_empty() { Ok(()) } else { Err(differences) }
}

fn documented_rows(document: &str, program: &str) -> BTreeMap<String, Row> {
    let mut rows = BTreeMap::new();
    let mut programs = "";
    for line in document.lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let ["", metric, kind, help, ""] = cells[..] else { continue };
        programs = metric.strip_prefix("metric of ").unwrap_or(programs);
        let Some(metric) = metric.strip_prefix('`').and_then(|rest| rest.strip_suffix('`')) else { continue };
        if !metric.starts_with(PREFIX) || !programs.split(", ").any(|one| one == program) {
            continue;
        }
        let (name, labels) = metric.split_once('{').unwrap_or((metric, ""));
        let row = Row { labels: labels.trim_end_matches('}').to_owned(), kind: kind.to_owned(), help: help.to_owned() };
        rows.insert(name.to_owned(), row);
    }
    rows
}

fn exported_rows(text: &str) -> BTreeMap<String, Row> {
    let mut rows: BTreeMap<String, Row> = BTreeMap::new();
    let blank = || Row { labels: String::new(), kind: String::new(), help: String::new() };
    for line in text.lines() {
        if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            rows.entry(name.to_owned()).or_insert_with(blank).help = help.to_owned();
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            rows.entry(name.to_owned()).or_insert_with(blank).kind = kind.to_owned();
        } else if let Some((sample, rest)) = line.split_once('{') {
            let parts = ["", "_bucket", "_sum", "_count"];
            let name = parts.iter().filter_map(|part| sample.strip_suffix(part)).find(|name| rows.contains_key(*name));
            // Scatter's label values contain no commas or equals signs, so simple splitting works.
            let labels = rest.split(',').filter_map(|pair| pair.split_once('=')).map(|(label, _)| label);
            let labels: Vec<&str> = labels.filter(|label| *label != "le").collect();
            if let Some(row) = name.and_then(|name| rows.get_mut(name)) {
                row.labels = labels.join(",");
            }
        }
    }
    rows.retain(|name, _| name.starts_with(PREFIX));
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXPORTED: &str = "\
# HELP process_threads Threads.\n# TYPE process_threads gauge\nprocess_threads 3\n\
# HELP scatter_a_total As.\n# TYPE scatter_a_total counter\nscatter_a_total{by=\"x\",of=\"y\"} 1\n\
# HELP scatter_b_seconds Bs.\n# TYPE scatter_b_seconds histogram\nscatter_b_seconds_bucket{le=\"1\"} 1\n";

    const LIST: &str = "\
        | metric of node, gateway | type | meaning |\n| `scatter_a_total{by,of}` | counter | As. |\n\
        | metric of gateway | type | meaning |\n| `scatter_b_seconds` | histogram | Bs. |\n\
        | metric of node | type | meaning |\n| `scatter_c` | gauge | Cs. |\n\
        | `scatter.key` | `1` | A setting. |\n";

    #[test]
    fn matching_reference_passes() {
        assert_eq!(check_reference(LIST, "gateway", EXPORTED), Ok(()));
    }

    #[test]
    fn differences_are_reported() {
        let report = check_reference(LIST, "node", EXPORTED).expect_err("b and c differ");
        assert!(
            report.contains("node shows  | `scatter_b_seconds` | histogram | Bs. |\nthe list has  nothing"),
            "{report}"
        );
        assert!(report.contains("node shows  nothing\nthe list has  | `scatter_c` | gauge | Cs. |"), "{report}");
        assert!(!report.contains("scatter_a_total"), "{report}");
        let report =
            check_reference(&LIST.replace("As.", "Other."), "gateway", EXPORTED).expect_err("the help text differs");
        assert!(report.contains("As.") && report.contains("Other."), "{report}");
    }
}
