//! Charts with automatic axes and legends, drawn side by side.

mod axis;

use crate::{COLOURS, Figure, Panel};
pub use axis::Axis;

/// The size of a chart in pixels, including its margins but not its legend.
const CELL: (f64, f64) = (400.0, 300.0);
const LEGEND_ROW: f64 = 18.0;
/// The part of a category's width that its bars fill.
const BARS_WIDTH: f64 = 0.8;
/// Half the width of the ends of a whisker, in pixels.
const WHISKER_CAP: f64 = 5.0;
const MAX_DISTRIBUTION_STEPS: usize = 100;

/// The way in which a series is drawn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Style {
    /// Dots that a line joins.
    Line,
    /// A line without dots.
    Curve,
    /// Dots that a dashed line joins, for values that are quoted or calculated instead of measured.
    Reference,
    /// Bars, for an x axis with [categories](Axis::Categories).
    Bars,
}

/// Data points with one legend entry.
#[derive(Clone, Debug)]
pub struct Series {
    label: String,
    style: Style,
    points: Vec<(f64, f64)>,
    /// The two ends of each range.
    ranges: Vec<[(f64, f64); 2]>,
}

impl Series {
    /// Creates a series. Points that are not finite are not drawn.
    pub fn new(label: impl Into<String>, style: Style, points: impl IntoIterator<Item = (f64, f64)>) -> Self {
        Self { label: label.into(), style, points: points.into_iter().collect(), ranges: Vec::new() }
    }

    /// Adds a vertical whisker for each `(x, minimum, maximum)`.
    #[must_use]
    pub fn with_ranges(self, ranges: impl IntoIterator<Item = (f64, f64, f64)>) -> Self {
        Self { ranges: ranges.into_iter().map(|(x, min, max)| [(x, min), (x, max)]).collect(), ..self }
    }

    /// Creates the cumulative distribution of `values`, in percent.
    pub fn distribution(label: impl Into<String>, values: impl IntoIterator<Item = f64>) -> Self {
        let mut values = Vec::from_iter(values);
        values.sort_by(f64::total_cmp);
        let steps = values.len().min(MAX_DISTRIBUTION_STEPS);
        let step = |step: usize| {
            let value = values[step * values.len() / steps - 1];
            [step - 1, step].map(|height| (value, 100.0 * height as f64 / steps as f64))
        };
        Self::new(label, Style::Curve, (1..=steps).flat_map(step))
    }
}

/// One pair of axes with its data.
#[derive(Clone, Default, Debug)]
pub struct Chart {
    /// The quantity and unit of the y axis, in at most 45 characters.
    pub title: String,
    /// The quantity and unit of the x axis.
    pub x_label: String,
    /// The x axis.
    pub x: Axis,
    /// The y axis.
    pub y: Axis,
    /// The data. Colours repeat after six series.
    pub series: Vec<Series>,
}

impl Chart {
    /// Creates a chart with linear axes.
    pub fn new(title: impl Into<String>, x_label: impl Into<String>, series: impl IntoIterator<Item = Series>) -> Self {
        Self { title: title.into(), x_label: x_label.into(), series: series.into_iter().collect(), ..Self::default() }
    }

    fn positions(&self, points: &[(f64, f64)]) -> Vec<(f64, f64)> {
        let positions = points.iter().map(|(x, y)| (self.x.position(*x), self.y.position(*y)));
        positions.filter(|(x, y)| x.is_finite() && y.is_finite()).collect()
    }

    fn draw(&self, figure: &mut Figure, left: f64) {
        let all = self.series.iter().flat_map(|series| [series.points.as_slice(), series.ranges.as_flattened()]);
        let all: Vec<_> = all.flat_map(|points| self.positions(points)).collect();
        let (x, x_ticks) = self.x.layout(all.iter().map(|point| point.0));
        let (y, y_ticks) = self.y.layout(all.iter().map(|point| point.1));
        let (title, x_label, width, height) = (&self.title, &self.x_label, CELL.0 - 80.0, CELL.1 - 100.0);
        let panel = Panel { left: left + 60.0, top: 40.0, width, height, title, x_label, x, y };
        y_ticks.iter().for_each(|(at, label)| panel.y_tick(figure, *at, label));
        x_ticks.iter().for_each(|(at, label)| panel.x_tick(figure, *at, label));
        let legend = Panel { top: CELL.1 - 14.0, left: left + 46.0, ..panel };
        let bars = |series: &[Series]| series.iter().filter(|series| series.style == Style::Bars).count() as f64;
        for (row, (series, colour)) in self.series.iter().zip(COLOURS.iter().cycle()).enumerate() {
            let (points, dashes) =
                (self.positions(&series.points), if series.style == Style::Reference { "4" } else { "0" });
            figure.out += &format!("<g stroke-dasharray=\"{dashes}\">\n");
            legend.legend(figure, row, colour, &series.label);
            if series.style == Style::Bars {
                let bar = BARS_WIDTH / bars(&self.series);
                let offset = (bars(&self.series[..row]) + 0.5) * bar - BARS_WIDTH / 2.0;
                for (at, top) in &points {
                    let ends = [y.0, *top].map(|end| panel.to_pixels(at + offset, end));
                    figure.line(&ends, colour, (bar * width / (x.1 - x.0)).floor());
                }
            } else {
                panel.curve(figure, &points, colour);
            }
            if matches!(series.style, Style::Line | Style::Reference) {
                panel.dots(figure, &points, colour);
            }
            for range in &series.ranges {
                let ends = self.positions(range).into_iter().map(|(x, y)| panel.to_pixels(x, y));
                let whisker = ends.flat_map(|(x, y)| [0.0, -WHISKER_CAP, WHISKER_CAP, 0.0].map(|side| (x + side, y)));
                figure.line(&Vec::from_iter(whisker), colour, 1.0);
            }
            figure.out += "</g>\n";
        }
        panel.frame(figure);
    }
}

/// Returns an SVG image with the charts in one row.
#[must_use]
pub fn render(charts: &[Chart]) -> String {
    let rows = charts.iter().map(|chart| chart.series.len()).max().unwrap_or(0);
    // Viewers scale an image to the width of the page, so a single chart would be too large without padding.
    let mut figure = Figure::new(CELL.0 * charts.len().max(2) as f64, CELL.1 + LEGEND_ROW * rows as f64);
    for (column, chart) in charts.iter().enumerate() {
        chart.draw(&mut figure, CELL.0 * column as f64);
    }
    figure.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distribution_rises_in_steps_to_the_maximum() {
        assert_eq!(Series::distribution("", [3.0, 1.0]).points, [(1.0, 0.0), (1.0, 50.0), (3.0, 50.0), (3.0, 100.0)]);
        let points = Series::distribution("", (1..=1_234).map(f64::from)).points;
        assert_eq!((points.len(), points[99], points[199]), (200, (617.0, 50.0), (1_234.0, 100.0)));
        assert!(Series::distribution("", []).points.is_empty());
    }

    #[test]
    fn ranges_are_drawn_within_the_axes() {
        let series = Series::new("", Style::Line, [(10.0, 1.0)]).with_ranges([(10.0, 0.0, 100.0)]);
        let svg = render(&[Chart::new("", "", [series])]);
        assert!(svg.contains("385.0,240.0 380.0,240.0 380.0,40.0 375.0,40.0"), "{svg}");
    }

    #[test]
    fn points_without_a_position_are_left_out() {
        let series = Series::new("loss", Style::Line, [(1.0, 0.0), (2.0, f64::NAN), (3.0, 0.5)]);
        let svg = render(&[Chart { y: Axis::Log, ..Chart::new("", "", [series]) }, Chart::default()]);
        assert_eq!(svg.matches("<circle").count(), 1);
        assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
    }
}
