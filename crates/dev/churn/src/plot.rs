//! Plots availability, latency, throughput and cluster size over time, with marks for kills and admin operations.

use crate::timeline::{Bucket, Mark, Statistics};
use scatter_figure::{COLOURS, Figure, Panel};

const WIDTH: f64 = 960.0;
const LEFT: f64 = 70.0;
const PANEL_WIDTH: f64 = 860.0;
const PANEL_HEIGHT: f64 = 150.0;
/// Vertical distance between the tops of adjacent panels.
const STEP: f64 = 215.0;
const TOP: f64 = 60.0;
const KILL: &str = "#d1495b66";
const ADMIN_OP: &str = "#2e8b57";
/// Lower end of the latency axis, as log10 of milliseconds.
const MIN_LOG_MS: f64 = -1.0;
/// Maximum number of points per curve. A point that covers several time buckets shows the worst value among those
/// buckets.
const MAX_POINTS: usize = 600;

/// One of several curves of a panel.
struct Curve {
    label: &'static str,
    colour: &'static str,
    of: fn(&Bucket) -> Option<f64>,
}

const LATENCIES: [Curve; 2] = [
    Curve { label: "99th percentile", colour: COLOURS[1], of: |bucket| log_ms(bucket.p99_us) },
    Curve { label: "median", colour: COLOURS[0], of: |bucket| log_ms(bucket.p50_us) },
];

const COUNTS: [Curve; 2] = [
    Curve { label: "nodes", colour: COLOURS[0], of: |bucket| bucket.nodes.map(|count| count as f64) },
    Curve { label: "groups", colour: COLOURS[2], of: |bucket| bucket.groups.map(|count| count as f64) },
];

/// Renders all panels as one SVG image.
pub(crate) fn draw(stats: &Statistics) -> String {
    // Drop the last bucket, which is incomplete.
    let whole = stats.buckets.len().saturating_sub(1).max(1).min(stats.buckets.len());
    let stats = &Statistics { buckets: stats.buckets[..whole].to_vec(), ..stats.clone() };
    let mut figure = Figure::new(WIDTH, TOP + 4.0 * STEP);
    availability(&mut figure, stats);
    latencies(&mut figure, stats);
    rate(&mut figure, stats);
    counts(&mut figure, stats);
    figure.finish()
}

fn availability(figure: &mut Figure, stats: &Statistics) {
    let min = stats.worst();
    // Zoom in if availability stays near 100 %.
    let from = [99.0, 90.0].into_iter().find(|from| *from < min).unwrap_or(0.0);
    let panel = panel(stats, 0, "Operations answered in time (%)", (from, 100.0));
    ticks(figure, &panel, panel.y);
    frame(figure, &panel, stats);
    curve(figure, &panel, stats, Bucket::percent, f64::min, COLOURS[0]);
    // Place the legend low in the panel, because the availability curve of a healthy run stays near the top.
    panel.legend(figure, 4, KILL, "a node is killed");
    panel.legend(figure, 5, ADMIN_OP, "an admin operation succeeds");
}

fn latencies(figure: &mut Figure, stats: &Statistics) {
    // Extend the logarithmic axis by a factor of ten, to leave space for the legend.
    let max = max(stats, LATENCIES[0].of).ceil().max(1.0) + 1.0;
    let panel = panel(stats, 1, "Latency of successful operations (ms)", (MIN_LOG_MS, max));
    let mut power = panel.y.0;
    while power <= panel.y.1 {
        panel.y_tick(figure, power, &format!("{}", 10_f64.powf(power)));
        power += 1.0;
    }
    frame(figure, &panel, stats);
    curves(figure, &panel, stats, &LATENCIES, f64::max);
}

fn rate(figure: &mut Figure, stats: &Statistics) {
    let length = stats.bucket.as_secs_f64();
    let of = |bucket: &Bucket| Some(bucket.answered as f64 / length);
    let panel = panel(stats, 2, "Operations answered per second", (0.0, round_up(max(stats, of))));
    ticks(figure, &panel, panel.y);
    frame(figure, &panel, stats);
    curve(figure, &panel, stats, of, f64::min, COLOURS[0]);
}

fn counts(figure: &mut Figure, stats: &Statistics) {
    let max = COUNTS.iter().map(|curve| max(stats, curve.of)).fold(0.0, f64::max);
    // Extend the axis by 50 %, to leave space for the legend.
    let panel = panel(stats, 3, "Live nodes and groups", (0.0, round_up(max * 1.5)));
    ticks(figure, &panel, panel.y);
    frame(figure, &panel, stats);
    curves(figure, &panel, stats, &COUNTS, f64::min);
}

/// Returns the maximum of `of` over the buckets, or 0 if there is no value.
fn max(stats: &Statistics, of: impl Fn(&Bucket) -> Option<f64>) -> f64 {
    stats.buckets.iter().filter_map(of).fold(0.0, f64::max)
}

/// Converts microseconds to log10 of milliseconds, clamped at 0.1 ms. Returns `None` for 0, which means no data.
fn log_ms(us: u64) -> Option<f64> {
    (us > 0).then(|| (us as f64 / 1e3).log10().max(MIN_LOG_MS))
}

fn panel<'a>(stats: &Statistics, row: usize, title: &'a str, y: (f64, f64)) -> Panel<'a> {
    let until = stats.seconds(stats.buckets.len().max(1));
    let (left, top, x_label) = (LEFT, TOP + STEP * row as f64, if row == 3 { "seconds" } else { "" });
    Panel { left, top, width: PANEL_WIDTH, height: PANEL_HEIGHT, title, x_label, x: (0.0, until), y }
}

/// Draws the axes, the time ticks and the event marks.
fn frame(figure: &mut Figure, panel: &Panel<'_>, stats: &Statistics) {
    for (at, mark) in stats.marks.iter().filter(|(at, _)| *at <= panel.x.1) {
        match mark {
            Mark::Kill => panel.mark(figure, *at, (0.0, 1.0), KILL),
            Mark::AdminOp => panel.mark(figure, *at, (0.0, 0.06), ADMIN_OP),
            Mark::Start => {}
        }
    }
    panel.frame(figure);
    let step = round_up(panel.x.1 / 2.0) / 4.0;
    let mut at = 0.0;
    while at <= panel.x.1 {
        panel.x_tick(figure, at, &format!("{at}"));
        at += step;
    }
}

fn ticks(figure: &mut Figure, panel: &Panel<'_>, (from, to): (f64, f64)) {
    for part in 0..=4 {
        let at = from + (to - from) * f64::from(part) / 4.0;
        panel.y_tick(figure, at, &format!("{at}"));
    }
}

/// Draws several curves with their legend.
fn curves(figure: &mut Figure, panel: &Panel<'_>, stats: &Statistics, all: &[Curve], worse: fn(f64, f64) -> f64) {
    for (row, Curve { label, colour, of }) in all.iter().enumerate() {
        curve(figure, panel, stats, of, worse, colour);
        panel.legend(figure, row, colour, label);
    }
}

/// Draws the value that `of` returns for each bucket. If one point covers several buckets, `worse` picks its value.
fn curve(
    figure: &mut Figure,
    panel: &Panel<'_>,
    stats: &Statistics,
    of: impl Fn(&Bucket) -> Option<f64>,
    worse: fn(f64, f64) -> f64,
    colour: &str,
) {
    let together = stats.buckets.len().div_ceil(MAX_POINTS).max(1);
    let points: Vec<(f64, f64)> = stats
        .buckets
        .chunks(together)
        .enumerate()
        .filter_map(|(index, chunk)| {
            let middle = stats.seconds(index * together) + stats.seconds(chunk.len()) / 2.0;
            Some((middle, chunk.iter().filter_map(&of).reduce(worse)?))
        })
        .collect();
    panel.curve(figure, &points, colour);
}

/// Rounds `max` up to an axis limit that divides into four steps with round tick labels.
fn round_up(max: f64) -> f64 {
    let power = 10_f64.powf(max.max(1.0).log10().floor());
    let fits = [1.0, 2.0, 4.0, 8.0, 10.0].into_iter().map(|step| step * power).find(|up| *up >= max);
    fits.unwrap_or(10.0 * power).max(4.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timeline::{Kind, Outcome, Timeline};
    use std::time::{Duration, Instant};

    #[test]
    fn a_figure_has_every_panel_and_mark() {
        let timeline = Timeline::new(Duration::from_secs(1));
        timeline.record(Kind::Read, Instant::now(), Outcome::Success);
        timeline.sample(8, Some(4));
        timeline.mark(Mark::Kill);
        timeline.mark(Mark::AdminOp);
        let figure = draw(&timeline.finish());
        for title in
            ["Operations answered in time", "Latency of successful operations", "answered per second", "Live nodes"]
        {
            assert!(figure.contains(title), "{title}");
        }
        // The mark for a killed node appears once in each of the four panels, and once in the legend.
        assert_eq!(figure.matches(KILL).count(), 5);
        assert!(!figure.contains("NaN") && !figure.contains("inf"), "{figure}");
    }

    #[test]
    fn empty_timeline_is_drawn() {
        let figure = draw(&Timeline::new(Duration::from_secs(1)).finish());
        assert!(figure.ends_with("</svg>\n") && !figure.contains("NaN"), "{figure}");
    }

    #[test]
    fn long_run_is_downsampled() {
        let buckets = vec![Bucket { requests: 1, answered: 1, ..Bucket::default() }; 5_000];
        let stats = Statistics { buckets, ..Timeline::new(Duration::from_secs(1)).finish() };
        let figure = draw(&stats);
        let longest = figure.lines().map(|line| line.matches(',').count()).max();
        assert!(longest.is_some_and(|points| points <= MAX_POINTS), "{longest:?}");
    }

    #[test]
    fn axes_end_at_round_numbers() {
        for (max, up) in [(0.5, 4.0), (7.0, 8.0), (9.0, 10.0), (1_234.0, 2_000.0), (400.0, 400.0)] {
            assert_eq!(round_up(max), up, "{max}");
        }
    }
}
