//! Checks that every relative link in the Markdown files points to an existing file and heading.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The paths to search for Markdown files, relative to the repository root.
const SEARCH_PATHS: [&str; 7] =
    ["README.md", "CHANGELOG.md", "SECURITY.md", "CONTRIBUTING.md", "docs", "crates", "k8s"];

fn documents(path: &Path, found: &mut Vec<PathBuf>) {
    if path.is_dir() {
        for entry in std::fs::read_dir(path).expect("a directory") {
            documents(&entry.expect("an entry").path(), found);
        }
    } else if path.extension().is_some_and(|extension| extension == "md") {
        found.push(path.to_owned());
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
fn link_error(from: &Path, link: &str) -> Option<&'static str> {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { from.to_owned() } else { from.parent()?.join(path) };
    if !target.exists() {
        return Some("no such file");
    }
    let is_heading = || anchors(&std::fs::read_to_string(&target).unwrap_or_default()).contains(anchor);
    (!anchor.is_empty() && !is_heading()).then_some("no such heading")
}

#[test]
fn relative_links_resolve() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut found = Vec::new();
    for path in SEARCH_PATHS {
        documents(&root.join(path), &mut found);
    }
    let (mut errors, mut checked) = (Vec::new(), 0);
    for path in &found {
        let text = prose(&std::fs::read_to_string(path).expect("a document")).join(" ");
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            checked += 1;
            errors.extend(link_error(path, link).map(|why| format!("{}: {link}: {why}", path.display())));
        }
    }
    assert!(checked > 100, "only {checked} links in {} documents", found.len());
    assert!(errors.is_empty(), "\n{}", errors.join("\n"));
}

#[test]
fn anchors_follow_github_rules() {
    let document = "# Watch it\n```sh\n# no heading\n```\n## What's `new`, and why\n## Watch it\n";
    assert_eq!(anchors(document), ["watch-it", "watch-it-1", "whats-new-and-why"].map(str::to_owned).into());
}
