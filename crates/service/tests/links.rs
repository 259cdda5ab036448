//! Checks that every relative link in the Markdown files points to an existing file and heading.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The paths to search for Markdown files, relative to the repository root.
const PLACES: [&str; 5] = ["README.md", "CONTRIBUTING.md", "docs", "crates", "k8s"];

fn documents(place: &Path, found: &mut Vec<PathBuf>) {
    if place.is_dir() {
        for entry in std::fs::read_dir(place).expect("a directory") {
            documents(&entry.expect("an entry").path(), found);
        }
    } else if place.extension().is_some_and(|extension| extension == "md") {
        found.push(place.to_owned());
    }
}

/// Returns the lines of a document without code blocks and inline code.
fn prose(document: &str) -> Vec<String> {
    let mut in_code = false;
    let outside = document.lines().filter(|line| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    });
    outside.map(|line| line.split('`').step_by(2).collect()).collect()
}

/// Returns the anchors that GitHub generates for a document's headings.
fn anchors(document: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut in_code = false;
    for line in document.lines() {
        in_code ^= line.starts_with("```");
        let Some(heading) = line.strip_prefix('#').filter(|_| !in_code) else { continue };
        let heading = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let anchor: String = heading.chars().filter(|it| it.is_alphanumeric() || "-_".contains(*it)).collect();
        let repeats = (1..).map(|number| format!("{anchor}-{number}"));
        let free = std::iter::once(anchor.clone()).chain(repeats).find(|name| !anchors.contains(name));
        anchors.extend(free);
    }
    anchors
}

/// Returns the reason why `link` in the file `from` is broken, or `None` if the link is valid.
fn fault(from: &Path, link: &str) -> Option<&'static str> {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { from.to_owned() } else { from.parent()?.join(path) };
    if !target.exists() {
        return Some("no such file");
    }
    let is_heading = || anchors(&std::fs::read_to_string(&target).unwrap_or_default()).contains(anchor);
    (!anchor.is_empty() && !is_heading()).then_some("no such heading")
}

#[test]
fn every_link_in_the_documents_leads_somewhere() {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut found = Vec::new();
    for place in PLACES {
        documents(&top.join(place), &mut found);
    }
    let (mut faults, mut followed) = (Vec::new(), 0);
    for path in &found {
        let text = prose(&std::fs::read_to_string(path).expect("a document")).join(" ");
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            followed += 1;
            faults.extend(fault(path, link).map(|why| format!("{}: {link}: {why}", path.display())));
        }
    }
    assert!(followed > 100, "only {followed} links in {} documents", found.len());
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn a_heading_is_found_by_its_anchor() {
    let document = "# Watch it\n```sh\n# no heading\n```\n## What's `new`, and why\n## Watch it\n";
    assert_eq!(anchors(document), ["watch-it", "watch-it-1", "whats-new-and-why"].map(str::to_owned).into());
}
