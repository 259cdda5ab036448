//! Draws two plots: the number of hops per lookup against the ring size, and the share of under-replicated groups over
//! time.

use crate::report::Results;
use scatter_figure::{COLOURS, Figure, Panel};

const WIDTH: f64 = 900.0;
const HEIGHT: f64 = 360.0;

/// Returns a panel that fills half of the image.
fn panel<'a>(left: f64, title: &'a str, x_label: &'a str, x: (f64, f64), y: (f64, f64)) -> Panel<'a> {
    Panel { left, top: 50.0, width: 370.0, height: 250.0, title, x_label, x, y }
}

/// Renders both plots as one SVG image.
pub(crate) fn draw(results: &Results) -> String {
    let mut figure = Figure::new(WIDTH, HEIGHT);
    hops(&mut figure, results);
    repair(&mut figure, results);
    figure.finish()
}

fn hops(figure: &mut Figure, results: &Results) {
    let rings = &results.lookups.rings;
    let log = |groups: usize| (groups as f64).log10();
    let (first, last) = (rings.first().map_or(1, |ring| ring.groups), rings.last().map_or(10, |ring| ring.groups));
    let max = rings.iter().map(|ring| ring.new_client.max.max(ring.stale.max)).max().unwrap_or(1) as f64;
    let x_range = (log(first), log(last).max(log(first) + 1.0));
    let panel =
        panel(60.0, "Hops per cold lookup", "groups on the ring", x_range, (0.0, (max / 5.0).ceil() * 5.0 + 5.0));
    let mut up = 0.0;
    while up <= panel.y.1 {
        panel.y_tick(figure, up, &format!("{up}"));
        up += 5.0;
    }
    panel.frame(figure);
    for ring in rings {
        panel.x_tick(figure, log(ring.groups), &crate::report::with_commas(ring.groups));
    }
    type Of = fn(&crate::lookups::Ring) -> f64;
    let curves: [(&str, Of); 4] = [
        ("new client, 99th percentile", |ring| ring.new_client.p99 as f64),
        ("new client, mean", |ring| ring.new_client.mean),
        ("node, mean", |ring| ring.node.mean),
        ("node with stale links, mean", |ring| ring.stale.mean),
    ];
    for (row, ((label, of), colour)) in curves.into_iter().zip(COLOURS).enumerate() {
        let points: Vec<_> = rings.iter().map(|ring| (log(ring.groups), of(ring))).collect();
        panel.curve(figure, &points, colour);
        panel.legend(figure, row, colour, label);
    }
}

fn repair(figure: &mut Figure, results: &Results) {
    let repair = &results.repair;
    let end = repair.all_seconds.unwrap_or(repair.curve.last().map_or(1.0, |(at, _)| *at));
    let until = (end * 1.1 / 60.0).ceil() * 60.0;
    let title = "Groups awaiting repair after 10 % of nodes fail";
    let panel = panel(510.0, title, "seconds since the failure", (0.0, until), (0.0, 100.0));
    for percent in [0.0, 25.0, 50.0, 75.0, 100.0] {
        panel.y_tick(figure, percent, &format!("{percent} %"));
    }
    panel.frame(figure);
    for part in 0..=4 {
        let at = until * f64::from(part) / 4.0;
        panel.x_tick(figure, at, &format!("{at:.0}"));
    }
    let percent = |left: usize| left as f64 * 100.0 / repair.under_replicated.max(1) as f64;
    let points: Vec<_> =
        repair.curve.iter().filter(|(at, _)| *at <= until).map(|(at, left)| (*at, percent(*left))).collect();
    panel.curve(figure, &points, COLOURS[0]);
}
