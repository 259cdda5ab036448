//! Divides a generated Markdown report into the text for the page and the data files that this text links to.

/// The sections whose first table stays on the page.
const WITH_TABLE: [&str; 7] = [
    "compare",
    "paper-balance",
    "paper-churn",
    "paper-elections",
    "paper-operations",
    "paper-primaries",
    "paper-scaling",
];

/// Returns the directory of a section's data files, relative to the document.
pub(super) fn directory(section: &str) -> String {
    format!("../data/{section}")
}

/// Returns the text for the page, and the name and content of each data file.
///
/// A list at the start of the report describes the run, and becomes `run.txt`. A table becomes a CSV file, which is
/// named after the `###` heading directly above it. All other paragraphs stay on the page.
pub(super) fn extract(section: &str, report: &str) -> (String, Vec<(String, String)>) {
    let (mut page, mut files) = (Vec::<String>::new(), Vec::new());
    let mut keep_table = WITH_TABLE.contains(&section);
    for block in report.split("\n\n").map(str::trim).filter(|block| !block.is_empty()) {
        let (title, name, content) = if page.is_empty() && block.starts_with("- ") {
            ("Conditions".to_owned(), "run.txt".to_owned(), format!("{block}\n"))
        } else if block.starts_with('|') && !std::mem::take(&mut keep_table) {
            let heading = page.pop_if(|last| last.starts_with("### "));
            let title = heading.as_deref().map_or("Results", |heading| heading.trim_start_matches("### "));
            (title.to_owned(), file_name(title), csv(block))
        } else {
            page.push(block.to_owned());
            continue;
        };
        let is_taken = files.iter().any(|(taken, _)| *taken == name);
        let name = if is_taken { format!("{}-{name}", files.len()) } else { name };
        let link = format!("- [{title}]({}/{name})", directory(section));
        match page.last_mut().filter(|last| last.starts_with("- ")) {
            Some(list) => list.extend(["\n", link.as_str()]),
            None => page.push(link),
        }
        files.push((name, content));
    }
    (page.join("\n\n"), files)
}

fn file_name(title: &str) -> String {
    let words = title.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    Vec::from_iter(words).join("-").to_lowercase() + ".csv"
}

fn csv(table: &str) -> String {
    let record = |line: &str| {
        // A separator has a space before it, unlike an escaped pipe.
        let cells = line.trim_start_matches('|').split_terminator(" |");
        Vec::from_iter(cells.map(field)).join(",") + "\n"
    };
    table.lines().filter(|line| !line.starts_with("| ---")).map(record).collect()
}

fn field(cell: &str) -> String {
    let text = cell.trim().replace("\\|", "|").replace('`', "");
    if text.chars().all(|letter| letter.is_ascii_digit() || letter == ',') {
        text.replace(',', "")
    } else if text.contains([',', '"']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "| a |\n| --- |\n| 1 |";

    #[test]
    fn links_replace_the_conditions_and_the_tables() {
        let (page, files) = extract("x", &format!("- Host: h\n\n### Rate, p99\n\n{TABLE}\n\n\nFAILED: b\n"));
        assert_eq!(page, "- [Conditions](../data/x/run.txt)\n- [Rate, p99](../data/x/rate-p99.csv)\n\nFAILED: b");
        let files = Vec::from_iter(files.iter().map(|(name, content)| (name.as_str(), content.as_str())));
        assert_eq!(files, [("run.txt", "- Host: h\n"), ("rate-p99.csv", "a\n1\n")]);
    }

    #[test]
    fn only_the_first_table_can_stay_and_file_names_are_unique() {
        let (page, files) = extract(WITH_TABLE[0], &[TABLE; 3].join("\n\n"));
        assert!(page.starts_with(TABLE), "{page}");
        assert_eq!(Vec::from_iter(files.iter().map(|(name, _)| name.as_str())), ["results.csv", "1-results.csv"]);
    }

    #[test]
    fn cells_become_csv_fields() {
        assert_eq!(csv("|  | 1,024 | a, \"b\" | `c\\|d` |  |"), ",1024,\"a, \"\"b\"\"\",c|d,\n");
    }
}
