//! The tables and charts of `scatter-scale loss`.

use super::trials::{MEDIAN_SECONDS, MIN_LOSSES, Results, SIZES};
use scatter_figure::chart::{Axis, Chart, Series, Style};
use scatter_figure::with_commas;

/// The median lifetime, group size and chance of loss with Pareto lifetimes, as read off the paper's Figure 7.
const PAPER: [(f64, usize, f64); 2] = [(100.0, 3, 1e-3), (100.0, 9, 1e-6)];

fn paper(median: f64, size: usize) -> Option<f64> {
    PAPER.iter().find(|quoted| (quoted.0, quoted.1) == (median, size)).map(|quoted| quoted.2)
}

pub(super) fn describe_measured(repairs: &[f64]) -> String {
    let mean = repairs.iter().sum::<f64>() / repairs.len() as f64;
    let longest = repairs.iter().copied().fold(0.0, f64::max);
    format!("{} measured: mean {mean:.1} s, longest {longest:.1} s", repairs.len())
}

pub(super) fn tables(results: &Results, repair_times: &str) -> String {
    let drawn = |losses| match losses {
        0 => "none seen".to_owned(),
        1..MIN_LOSSES => format!("{:.0e} ({losses} seen)", results.chance(losses)),
        _ => format!("{:.1e}", results.chance(losses)),
    };
    let mut text = "| median lifetime | members | the paper, Pareto | Pareto | exponential | formula |\n\
                    | ---: | ---: | ---: | ---: | ---: | ---: |\n"
        .to_owned();
    for (row, median) in MEDIAN_SECONDS.into_iter().enumerate() {
        for (column, size) in SIZES.into_iter().enumerate() {
            let quoted = paper(median, size).map_or_else(String::new, |chance| format!("about {chance:e}"));
            let (pareto, exponential) = (drawn(results.pareto[row][column]), drawn(results.exponential[row][column]));
            let formula = results.formula[row][column];
            text += &format!("| {median} s | {size} | {quoted} | {pareto} | {exponential} | {formula:.1e} |\n");
        }
    }
    let factor = results.worst_factor().map_or_else(|| "unknown".to_owned(), |factor| format!("{factor:.2}"));
    format!(
        "{text}\nRepair times: {repair_times}. Trials: {}.\n\
         Largest factor between the exponential trials and the formula, given {MIN_LOSSES} losses: {factor}.\n",
        with_commas(results.trials.into())
    )
}

pub(super) fn charts(results: &Results) -> Vec<Chart> {
    let series =
        |label, style, chances: [f64; SIZES.len()]| Series::new(label, style, (0..).map(f64::from).zip(chances));
    let chart = |(row, median): (usize, f64)| {
        let mut all = vec![
            series("Pareto", Style::Line, results.pareto[row].map(|losses| results.chance(losses))),
            series("exponential", Style::Line, results.exponential[row].map(|losses| results.chance(losses))),
            series("formula, exponential", Style::Reference, results.formula[row]),
        ];
        let quoted = SIZES.map(|size| paper(median, size));
        if quoted.iter().any(Option::is_some) {
            all.push(series("the paper, Pareto", Style::Reference, quoted.map(|chance| chance.unwrap_or(f64::NAN))));
        }
        Chart {
            x: Axis::Categories(SIZES.iter().map(usize::to_string).collect()),
            y: Axis::Log,
            ..Chart::new(format!("Chance of loss, median lifetime {median} s"), "members", all)
        }
    };
    MEDIAN_SECONDS.into_iter().enumerate().map(chart).collect()
}
