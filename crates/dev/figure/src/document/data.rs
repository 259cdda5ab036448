//! Divides a generated Markdown report into the text for the page and the data files that this text links to.

/// The most rows, without the header, of a table that stays on the page.
const MAX_ROWS: usize = 16;

/// The most columns of a table that stays on the page.
const MAX_COLUMNS: usize = 10;

/// Returns the directory of a section's data files, relative to the document.
pub(super) fn directory(section: &str) -> String {
    format!("../data/{section}")
}

/// Returns the text for the page, and the name and content of each data file.
///
/// A list at the start of the report describes the run. It becomes `run.txt`. A large table becomes a CSV file, which
/// is named after the `###` heading directly above it. Small tables and all other paragraphs stay on the page, and the
/// links to the files follow them.
pub(super) fn extract(section: &str, report: &str) -> (String, Vec<(String, String)>) {
    let (mut page, mut files, mut links) = (Vec::<&str>::new(), Vec::new(), Vec::new());
    for block in report.split("\n\n").map(str::trim).filter(|block| !block.is_empty()) {
        let (title, name, content) = if page.is_empty() && files.is_empty() && block.starts_with("- ") {
            ("Conditions", "run.txt".to_owned(), format!("{block}\n"))
        } else if block.starts_with('|') && !is_small(block) {
            let heading = page.pop_if(|last| last.starts_with("### "));
            let title = heading.map_or("Results", |heading| heading.trim_start_matches("### "));
            (title, file_name(title), csv(block))
        } else {
            page.push(block);
            continue;
        };
        let is_taken = files.iter().any(|(taken, _)| *taken == name);
        let name = if is_taken { format!("{}-{name}", files.len()) } else { name };
        links.push(format!("[{title}]({}/{name})", directory(section)));
        files.push((name, content));
    }
    let footer = (!links.is_empty()).then(|| format!("Data: {}.", links.join(",\n")));
    page.extend(footer.as_deref());
    (page.join("\n\n"), files)
}

fn is_small(table: &str) -> bool {
    rows(table).skip(1).count() <= MAX_ROWS && rows(table).all(|cells| cells.len() <= MAX_COLUMNS)
}

/// Returns the cells of the header and of each row.
fn rows(table: &str) -> impl Iterator<Item = Vec<&str>> {
    let lines = table.lines().filter(|line| !line.starts_with("| ---"));
    // A separator has a space before it, unlike an escaped pipe.
    lines.map(|line| line.trim_start_matches('|').split_terminator(" |").collect())
}

fn file_name(title: &str) -> String {
    let words = title.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    Vec::from_iter(words).join("-").to_lowercase() + ".csv"
}

fn csv(table: &str) -> String {
    rows(table).map(|cells| Vec::from_iter(cells.into_iter().map(field)).join(",") + "\n").collect()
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

    fn table(rows: usize, columns: usize) -> String {
        let cells = ["a", "---"].into_iter().chain(std::iter::repeat_n("1", rows));
        Vec::from_iter(cells.map(|cell| format!("| {cell} ").repeat(columns) + "|")).join("\n")
    }

    #[test]
    fn links_to_the_conditions_and_large_tables_follow_the_text() {
        let long = table(MAX_ROWS + 1, 1);
        let (page, files) = extract("x", &format!("- Host: h\n\n### Rate, p99\n\n{long}\n\n\n- FAILED\n"));
        assert_eq!(page, "- FAILED\n\nData: [Conditions](../data/x/run.txt),\n[Rate, p99](../data/x/rate-p99.csv).");
        let files = Vec::from_iter(files.iter().map(|(name, content)| (name.as_str(), content.as_str())));
        let records = format!("a\n{}", "1\n".repeat(MAX_ROWS + 1));
        assert_eq!(files, [("run.txt", "- Host: h\n"), ("rate-p99.csv", records.as_str())]);
    }

    #[test]
    fn small_tables_stay_with_their_headings() {
        let report = format!("### A\n\n{}\n\n### B\n\n{}", table(MAX_ROWS, MAX_COLUMNS), table(1, 1));
        assert_eq!(extract("x", &report), (report, Vec::new()));
    }

    #[test]
    fn long_and_wide_tables_get_unique_file_names() {
        let (_, files) = extract("x", &[table(MAX_ROWS + 1, 1), table(1, MAX_COLUMNS + 1)].join("\n\n"));
        assert_eq!(Vec::from_iter(files.iter().map(|(name, _)| name.as_str())), ["results.csv", "1-results.csv"]);
    }

    #[test]
    fn cells_become_csv_fields() {
        assert_eq!(csv("|  | 1,024 | a, \"b\" | `c\\|d` |  |"), ",1024,\"a, \"\"b\"\"\",c|d,\n");
    }
}
