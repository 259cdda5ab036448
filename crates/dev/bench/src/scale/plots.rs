//! Plots the request rate against the node count and against time, with one panel for each workload. Invalid stages are
//! left out.

use scatter_figure::{COLOURS, Figure, Panel, with_commas};

use super::analysis;
use super::results::{Case, GROWTH, Part, Results, Run, Stage};

const PANEL_WIDTH: f64 = 330.0;
const HEIGHT: f64 = 330.0;
const SCATTER: &str = COLOURS[0];
const ETCD: &str = COLOURS[1];
const CONTROL: &str = "#888";
/// Number of samples that are averaged into one point in the plot of rate over time.
const SMOOTHING: usize = 5;

pub(super) struct Plot {
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    pub(super) svg: String,
}

/// Returns both plots, or none if no growth run has a valid stage.
pub(super) fn draw(results: &Results) -> Vec<Plot> {
    // For each workload, plot the run with the most connections. In a tie, prefer the run with the most growth stages.
    let mut runs: Vec<&Run> =
        results.of(&GROWTH).filter(|run| run.steps().iter().any(|stage| stage.rate().is_some())).collect();
    runs.sort_by_key(|run| (run.case.load.work, std::cmp::Reverse((run.case.load.connections, run.steps().len()))));
    runs.dedup_by_key(|run| run.case.load.work);
    if runs.is_empty() {
        return Vec::new();
    }
    let plot = |name, description, panel: fn(&mut Figure, usize, &Run, &Results)| {
        let mut figure = Figure::new(PANEL_WIDTH * runs.len() as f64, HEIGHT);
        runs.iter().enumerate().for_each(|(column, run)| panel(&mut figure, column, run, results));
        Plot { name, description, svg: figure.finish() }
    };
    vec![
        plot("growth-nodes", "Rate over nodes, beside the control and etcd", over_nodes),
        plot("growth-time", "Rate over time while nodes join", over_time),
    ]
}

/// Returns a tick distance of 1, 2 or 5 times a power of ten, which covers `max` with at most five ticks.
fn tick_distance(max: f64) -> f64 {
    let min = (max / 5.0).max(1.0);
    let power = 10_f64.powf(min.log10().floor());
    [1.0, 2.0, 5.0].map(|factor| factor * power).into_iter().find(|distance| *distance >= min).unwrap_or(10.0 * power)
}

fn ticks(max: f64) -> impl Iterator<Item = f64> {
    let distance = tick_distance(max);
    (0..).map(move |tick| f64::from(tick) * distance).take_while(move |value| *value <= max)
}

/// Draws the axes of a panel, with room above `highest` for labels.
fn axes(
    figure: &mut Figure,
    column: usize,
    run: &Run,
    x_label: &'static str,
    x: (f64, f64),
    highest: f64,
) -> Panel<'static> {
    let left = PANEL_WIDTH * column as f64 + 60.0;
    let y = (0.0, highest.max(1.0) * 1.25);
    let panel = Panel { left, top: 50.0, width: PANEL_WIDTH - 80.0, height: HEIGHT - 102.0, title: "", x_label, x, y };
    ticks(y.1).for_each(|value| panel.y_tick(figure, value, &with_commas(value)));
    panel.frame(figure);
    figure.text((left, 22.0), "start", 14, &format!("{}, operations per second", run.case.load.work.title()));
    figure.text((left, 38.0), "start", 11, &format!("each node has {} % of a core", run.case.load.quota));
    panel
}

fn over_nodes(figure: &mut Figure, column: usize, run: &Run, results: &Results) {
    let points = |stages: &[Stage]| -> Vec<(f64, f64)> {
        stages.iter().filter_map(|stage| Some((stage.nodes() as f64, stage.rate()?))).collect()
    };
    let reference = |part| {
        let same = |other: &&Run| {
            other.case.part == part && other.case.load == run.case.load && other.case.nodes <= run.case.nodes
        };
        results.runs.iter().filter(same).flat_map(|other| points(&other.stages)).collect()
    };
    let series: [(_, _, Vec<_>); 3] = [
        ("Scatter", SCATTER, points(run.steps())),
        ("separate 3-node clusters", CONTROL, reference(Part::Control)),
        ("etcd", ETCD, reference(Part::Etcd)),
    ];
    let highest = series.iter().flat_map(|(_, _, points)| points).map(|(_, rate)| *rate).fold(0.0, f64::max);
    let panel = axes(figure, column, run, "nodes", (2.0, run.case.nodes as f64 + 1.0), highest);
    run.steps().iter().for_each(|stage| panel.x_tick(figure, stage.nodes() as f64, &stage.nodes().to_string()));
    for (row, (label, colour, _)) in series.iter().filter(|(_, _, points)| !points.is_empty()).enumerate() {
        panel.legend(figure, row, colour, label);
    }
    for (_, colour, points) in series.iter().rev() {
        panel.curve(figure, points, colour);
        panel.dots(figure, points, colour);
    }
}

fn over_time(figure: &mut Figure, column: usize, run: &Run, results: &Results) {
    let (mut start, mut stages) = (0.0, Vec::new());
    for stage in run.steps() {
        let (mut at, mut curve) = (start, Vec::new());
        for chunk in stage.samples.chunks(SMOOTHING) {
            at += analysis::seconds(chunk);
            curve.extend(stage.rate().map(|_| (at, analysis::rate(chunk))));
        }
        let control = results.rate(Case { part: Part::Control, nodes: stage.nodes(), ..run.case });
        stages.push((stage, (start, at), curve, control));
        start = at;
    }
    let rates = stages.iter().flat_map(|(_, _, curve, control)| curve.iter().map(|(_, rate)| *rate).chain(*control));
    let panel =
        axes(figure, column, run, "seconds (grey: separate 3-node clusters)", (0.0, start), rates.fold(0.0, f64::max));
    ticks(start).for_each(|value| panel.x_tick(figure, value, &with_commas(value)));
    let mut joint = None;
    for (stage, (from, to), curve, control) in stages {
        panel.mark(figure, from, (0.0, 1.0), "#bbb");
        let label = if curve.is_empty() { "invalid" } else { "nodes" };
        let (x, y) = panel.to_pixels((from + to) / 2.0, panel.y.1);
        figure.text((x, y + 12.0), "middle", 11, &stage.nodes().to_string());
        figure.text((x, y + 24.0), "middle", 9, label);
        if let Some(rate) = control {
            panel.curve(figure, &[(from, rate), (to, rate)], CONTROL);
        }
        panel.curve(figure, &joint.into_iter().chain(curve.iter().copied()).collect::<Vec<_>>(), SCATTER);
        joint = curve.last().copied();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scale::tables::tests::run;

    #[test]
    fn only_valid_stages_are_drawn() {
        let mut results = Results { runs: vec![run(Part::Steps, &[(3, 1_000), (6, 1_900), (9, 2_700)])] };
        let mut dots_without = |stage: usize| {
            results.runs[0].stages[stage].samples.iter_mut().for_each(|sample| sample.idle = 0.0);
            draw(&results).first().map(|plot| plot.svg.matches("<circle").count())
        };
        assert_eq!([2, 1, 0].map(&mut dots_without), [Some(2), Some(1), None]);
    }

    #[test]
    fn ticks_are_round_numbers() {
        assert_eq!(ticks(47_000.0).collect::<Vec<_>>(), [0.0, 10_000.0, 20_000.0, 30_000.0, 40_000.0]);
        assert_eq!([0.0, 60.0, 240.0].map(tick_distance), [1.0, 20.0, 50.0]);
    }
}
