//! Deterministic SVG plots: panels with axes, curves and marks.
//!
//! [`chart`] lays out whole charts, and [`document`] writes plots and generated text into the documentation.
//! [`publication`] checks beforehand that the results can be repeated from a commit.

pub mod chart;
pub mod document;
pub mod publication;

use std::fmt::Write;

/// Colours that are distinguishable in print and by most readers.
pub const COLOURS: [&str; 6] = ["#1b6ca8", "#d1495b", "#2e8b57", "#8a6d3b", "#7b4fa3", "#e08a00"];

/// Builder of an SVG image.
#[derive(Clone, Debug)]
pub struct Figure {
    out: String,
}

impl Figure {
    /// Creates an empty image. The size is in pixels.
    #[must_use]
    pub fn new(width: f64, height: f64) -> Self {
        let out = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" font-family=\"sans-serif\">\n\
             <rect width=\"{width}\" height=\"{height}\" fill=\"white\"/>\n"
        );
        Self { out }
    }

    /// Returns the complete SVG document.
    #[must_use]
    pub fn finish(mut self) -> String {
        self.out.push_str("</svg>\n");
        self.out
    }

    /// Draws a line through `points`, which are in pixels.
    pub fn line(&mut self, points: &[(f64, f64)], colour: &str, width: f64) {
        let points: Vec<_> = points.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
        let _ = writeln!(
            self.out,
            r#"<polyline points="{}" fill="none" stroke="{colour}" stroke-width="{width}"/>"#,
            points.join(" ")
        );
    }

    /// Draws a label at a pixel position. `anchor` is `start`, `middle` or `end`.
    pub fn text(&mut self, (x, y): (f64, f64), anchor: &str, size: u32, label: &str) {
        let label = label.replace('&', "&amp;").replace('<', "&lt;");
        let _ = writeln!(
            self.out,
            r##"<text x="{x:.1}" y="{y:.1}" text-anchor="{anchor}" font-size="{size}" fill="#222">{label}</text>"##
        );
    }
}

/// A pair of axes, with their position in the image and their value ranges.
#[derive(Clone, Copy, Debug)]
pub struct Panel<'a> {
    /// Distance from the left edge of the image to the y axis, in pixels.
    pub left: f64,
    /// Distance from the top of the image, in pixels.
    pub top: f64,
    /// Length of the x axis, in pixels.
    pub width: f64,
    /// Length of the y axis, in pixels.
    pub height: f64,
    /// Title above the panel.
    pub title: &'a str,
    /// Label of the x axis.
    pub x_label: &'a str,
    /// Value range of the x axis.
    pub x: (f64, f64),
    /// Value range of the y axis.
    pub y: (f64, f64),
}

impl Panel<'_> {
    /// Converts a data point to a pixel position.
    #[must_use]
    pub fn to_pixels(&self, x: f64, y: f64) -> (f64, f64) {
        let part = |value: f64, (from, to): (f64, f64)| (value - from) / (to - from);
        (self.left + part(x, self.x) * self.width, self.top + (1.0 - part(y, self.y)) * self.height)
    }

    /// Draws the axes, the title and the axis label.
    pub fn frame(&self, figure: &mut Figure) {
        let bottom = self.top + self.height;
        figure.text((self.left, self.top - 18.0), "start", 14, self.title);
        figure.text((self.left + self.width / 2.0, bottom + 40.0), "middle", 12, self.x_label);
        let right = self.left + self.width;
        figure.line(&[(self.left, self.top), (self.left, bottom), (right, bottom)], "#444", 1.0);
    }

    /// Draws a tick on the x axis.
    pub fn x_tick(&self, figure: &mut Figure, x: f64, label: &str) {
        let (at, bottom) = self.to_pixels(x, self.y.0);
        figure.line(&[(at, bottom), (at, bottom + 5.0)], "#444", 1.0);
        figure.text((at, bottom + 20.0), "middle", 11, label);
    }

    /// Draws a tick on the y axis, with a grid line.
    pub fn y_tick(&self, figure: &mut Figure, y: f64, label: &str) {
        let (left, at) = self.to_pixels(self.x.0, y);
        figure.line(&[(left, at), (left + self.width, at)], "#ddd", 1.0);
        figure.text((left - 6.0, at + 4.0), "end", 11, label);
    }

    /// Draws a line through the data points.
    pub fn curve(&self, figure: &mut Figure, points: &[(f64, f64)], colour: &str) {
        let placed: Vec<_> = points.iter().map(|(x, y)| self.to_pixels(*x, *y)).collect();
        figure.line(&placed, colour, 2.0);
    }

    /// Draws a dot at each data point.
    pub fn dots(&self, figure: &mut Figure, points: &[(f64, f64)], colour: &str) {
        for (x, y) in points.iter().map(|(x, y)| self.to_pixels(*x, *y)) {
            let _ = writeln!(figure.out, r#"<circle cx="{x:.1}" cy="{y:.1}" r="3.5" fill="{colour}"/>"#);
        }
    }

    /// Draws a vertical line at `x`. Its ends are fractions of the panel's height: 0 is the bottom, 1 the top.
    pub fn mark(&self, figure: &mut Figure, x: f64, (from, to): (f64, f64), colour: &str) {
        let (at, _) = self.to_pixels(x, self.y.0);
        let up = |part: f64| self.top + (1.0 - part) * self.height;
        figure.line(&[(at, up(from)), (at, up(to))], colour, 1.0);
    }

    /// Draws a legend entry. `row` counts from the top.
    pub fn legend(&self, figure: &mut Figure, row: usize, colour: &str, label: &str) {
        let (x, y) = (self.left + 14.0, self.top + 14.0 + 18.0 * row as f64);
        figure.line(&[(x, y), (x + 22.0, y)], colour, 2.0);
        figure.text((x + 28.0, y + 4.0), "start", 11, label);
    }
}

/// Rounds a non-negative number and formats it with thousands separators.
#[must_use]
pub fn with_commas(value: f64) -> String {
    let digits = format!("{:.0}", value.max(0.0));
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const PANEL: Panel<'_> = Panel {
        left: 10.0,
        top: 20.0,
        width: 100.0,
        height: 50.0,
        title: "t",
        x_label: "a",
        x: (0.0, 10.0),
        y: (100.0, 200.0),
    };

    #[test]
    fn data_points_map_to_pixels() {
        assert_eq!(PANEL.to_pixels(0.0, 100.0), (10.0, 70.0));
        assert_eq!(PANEL.to_pixels(10.0, 200.0), (110.0, 20.0));
        assert_eq!(PANEL.to_pixels(5.0, 150.0), (60.0, 45.0));
    }

    #[test]
    fn figure_is_a_complete_svg() {
        let mut figure = Figure::new(120.0, 80.0);
        PANEL.frame(&mut figure);
        PANEL.curve(&mut figure, &[(0.0, 100.0), (10.0, 200.0)], COLOURS[0]);
        PANEL.mark(&mut figure, 5.0, (0.0, 0.5), COLOURS[1]);
        figure.text((1.0, 1.0), "start", 9, "p < 1 & more");
        let text = figure.finish();
        assert!(text.starts_with("<svg ") && text.ends_with("</svg>\n"));
        assert!(text.contains(r#"points="10.0,70.0 110.0,20.0""#), "{text}");
        assert!(text.contains(r#"points="60.0,70.0 60.0,45.0""#), "{text}");
        assert!(text.contains("p &lt; 1 &amp; more"), "{text}");
    }

    #[test]
    fn thousands_are_separated() {
        assert_eq!(
            [0.4, 999.0, 1_000.0, 123_456.0, 1_234_567.0].map(with_commas),
            ["0", "999", "1,000", "123,456", "1,234,567"]
        );
    }
}
