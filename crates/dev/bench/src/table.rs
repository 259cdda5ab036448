//! Markdown tables, and the summary statistics in their cells.

use std::fmt::Write as _;

use scatter_figure::with_commas;

/// Median and extremes of repeated measurements.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Spread {
    /// The median.
    pub median: f64,
    /// The minimum.
    pub min: f64,
    /// The maximum.
    pub max: f64,
    /// The 99th percentile.
    pub p99: f64,
}

/// Summarises `values`. Returns `None` if the input is empty.
pub fn spread(values: impl IntoIterator<Item = f64>) -> Option<Spread> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let (min, max) = (*values.first()?, *values.last()?);
    let middle = values.len() / 2;
    let median = if values.len() % 2 == 1 { values[middle] } else { f64::midpoint(values[middle - 1], values[middle]) };
    // Nearest-rank percentile.
    let p99 = values[(values.len() * 99).div_ceil(100) - 1];
    Some(Spread { median, min, p99, max })
}

/// Builder of a Markdown table.
pub(crate) struct Table {
    text: String,
}

impl Table {
    pub(crate) fn new(columns: &[&str]) -> Self {
        Self { text: format!("| {} |\n|{}\n", columns.join(" | "), " --- |".repeat(columns.len())) }
    }

    pub(crate) fn row<const COLUMNS: usize>(&mut self, cells: [String; COLUMNS]) {
        let cells = cells.map(|cell| cell.replace('|', "\\|"));
        // Writing to a string cannot fail.
        let _ = writeln!(self.text, "| {} |", cells.join(" | "));
    }

    /// Returns the table, or an empty string if it has no rows.
    pub(crate) fn text_unless_empty(self) -> String {
        if self.text.lines().count() > 2 { self.text } else { String::new() }
    }

    pub(crate) fn text(self) -> String {
        self.text
    }
}

/// Formats a spread as "median (min–max)", or as a dash if nothing was measured.
pub(crate) fn cell(spread: Option<Spread>) -> String {
    spread.map_or_else(|| "–".to_owned(), |Spread { median, min, max, .. }| format!("{median:.2} ({min:.2}–{max:.2})"))
}

/// Formats a spread like [`cell`], but as whole numbers.
pub(crate) fn rate_cell(spread: Option<Spread>) -> String {
    let numbers = spread.map(|Spread { median, min, max, .. }| [median, min, max].map(with_commas));
    numbers.map_or_else(|| "–".to_owned(), |[median, min, max]| format!("{median} ({min}–{max})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_and_extremes() {
        assert_eq!(spread((1..=100).map(f64::from)).map(|found| (found.p99, found.max)), Some((99.0, 100.0)));
        assert_eq!(spread([3.0, 1.0, 2.0]), Some(Spread { median: 2.0, min: 1.0, p99: 3.0, max: 3.0 }));
        assert_eq!(spread([4.0, 1.0]), Some(Spread { median: 2.5, min: 1.0, p99: 4.0, max: 4.0 }));
        assert_eq!(spread([]), None);
    }

    #[test]
    fn pipes_in_cells_are_escaped() {
        let mut table = Table::new(&["name"]);
        table.row(["a|b".to_owned()]);
        assert_eq!(table.text(), "| name |\n| --- |\n| a\\|b |\n");
    }
}
