//! Figure 9: the latency of single reads and writes, by group size and by the leader's site.

use std::time::Duration;

use scatter_figure::chart::{Axis, Chart, Series, Style};

use super::cases::{at_once, median, number, salvage};
use super::deployment::{Blueprint, Deployment, SITES};
use super::requests::{fill, times, traffic};
use crate::cluster::System;
use crate::error::BoxError;
use crate::load::{self, Plan, Target};
use crate::paper::{Context, Findings};
use crate::table::Table;

const SIZES: [usize; 4] = [3, 5, 9, 15];
const SYSTEMS: [System; 3] = [System::ScatterLease, System::Scatter, System::Etcd];
/// The paper's rounds on a local network, by group size, as read off its plot.
const PAPER_LOCAL: [(usize, f64); 2] = [(3, 0.3), (15, 0.8)];
/// The paper's rounds by the leader's site.
const PAPER_WIDE: [f64; 3] = [38.0, 38.0, 80.0];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Request {
    LeaderRead,
    MemberRead,
    Write,
}

const COLUMNS: [(&str, System, Request); 7] = [
    ("lease read", System::ScatterLease, Request::LeaderRead),
    ("leader read", System::Scatter, Request::LeaderRead),
    ("member read", System::Scatter, Request::MemberRead),
    ("write", System::Scatter, Request::Write),
    ("etcd write", System::Etcd, Request::Write),
    ("etcd member read", System::Etcd, Request::MemberRead),
    ("etcd leader read", System::Etcd, Request::LeaderRead),
];
/// A chart has only this many colours.
const PLOTTED_COLUMNS: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Row {
    Size(usize),
    LeaderAt(usize),
}

#[derive(Clone)]
struct Cell {
    row: Row,
    column: &'static str,
    median: f64,
}

pub(in crate::paper) fn run(context: Context<'_>) -> Result<Findings, BoxError> {
    let (sizes, sites) = if context.options.smoke { (&SIZES[..1], 1) } else { (&SIZES[..], SITES.len()) };
    let local: Vec<Row> = sizes.iter().copied().map(Row::Size).collect();
    let wide: Vec<Row> = (0..sites).map(Row::LeaderAt).collect();
    let mut cases = Vec::from_iter(at_once(SYSTEMS, |system| {
        Blueprint { system, ..Blueprint::default() }.run(context, &format!("{system} across sites"), |deployment| {
            let rows = wide.iter().map(|row| measure(context, deployment, system, *row));
            Ok(rows.collect::<Result<Vec<_>, _>>()?.concat())
        })
    }));
    // The local cases are bound by the processor, so they run one at a time.
    for &founders in sizes {
        cases.extend(SYSTEMS.map(|system| {
            let blueprint = Blueprint { system, founders, is_local: true, ..Blueprint::default() };
            let name = format!("{system} with {founders} members");
            blueprint.run(context, &name, |deployment| measure(context, deployment, system, Row::Size(founders)))
        }));
    }
    let cells = salvage(context, cases)?;
    let cells = cells.concat();
    Ok(Findings {
        text: table(&cells, local.iter().chain(&wide)),
        charts: vec![chart(&cells, &local, "members, on loopback"), chart(&cells, &wide, "the leader's site")],
    })
}

/// Measures the columns of `system` in one row.
fn measure(context: Context<'_>, deployment: &Deployment<'_>, system: System, row: Row) -> Result<Vec<Cell>, BoxError> {
    let (leader, member, duration) = match row {
        Row::Size(size) => {
            let leader = deployment.cluster.leader()?;
            (leader, (leader + 1) % size, context.duration(2) / 4)
        }
        Row::LeaderAt(leader) => {
            deployment.lead_from(leader)?;
            let others = (0..SITES.len()).filter(|site| *site != leader);
            let nearest = others.min_by_key(|site| deployment.distance(*site, leader)).unwrap_or(leader);
            (leader, nearest, context.duration(8) / 4)
        }
    };
    fill(&plan(deployment, leader, Request::Write, duration))?;
    let mut cells = Vec::new();
    for (column, _, request) in COLUMNS.into_iter().filter(|column| column.1 == system) {
        let node = if request == Request::MemberRead { member } else { leader };
        let tally = load::start(plan(deployment, node, request, duration))?.finish()?;
        if tally.failures() > 0 {
            return Err(format!("{column} failed: {:?}", tally.summary(duration).errors).into());
        }
        cells.push(Cell { row, column, median: median(&times(&tally)) });
    }
    deployment.check_leader(context, leader)?;
    Ok(cells)
}

fn plan(deployment: &Deployment<'_>, node: usize, request: Request, duration: Duration) -> Plan {
    let endpoint = deployment.cluster.nodes[node].http;
    let mut plan = traffic(endpoint, 1, if request == Request::Write { 100 } else { 0 }, duration);
    if deployment.cluster.system == System::Etcd {
        plan.target = Target::Etcd { endpoints: vec![endpoint], channels: 1 };
    }
    plan
}

fn find<'a>(cells: &'a [Cell], row: Row, column: &str) -> Option<&'a Cell> {
    cells.iter().find(|cell| cell.row == row && cell.column == column)
}

fn table<'a>(cells: &[Cell], rows: impl Iterator<Item = &'a Row>) -> String {
    const LABELS: [&str; 2] = ["median, ms", "the paper's round"];
    let mut table = Table::new(&[&LABELS[..], &COLUMNS.map(|column| column.0)].concat());
    for &row in rows {
        let (name, paper) = match row {
            Row::Size(size) => {
                let quoted = PAPER_LOCAL.iter().find(|quoted| quoted.0 == size);
                (format!("{size} members"), quoted.map(|quoted| format!("about {}", quoted.1)).unwrap_or_default())
            }
            Row::LeaderAt(site) => (format!("leader at {}", SITES[site]), PAPER_WIDE[site].to_string()),
        };
        let medians = COLUMNS.map(|(column, ..)| number(find(cells, row, column).map_or(f64::NAN, |cell| cell.median)));
        let mut texts = [name, paper].into_iter().chain(medians);
        table.row([(); LABELS.len() + COLUMNS.len()].map(|()| texts.next().unwrap_or_default()));
    }
    table.text()
}

fn chart(cells: &[Cell], rows: &[Row], x_label: &str) -> Chart {
    let series = COLUMNS[..PLOTTED_COLUMNS].iter().map(|(column, ..)| {
        let points = (0..).zip(rows).filter_map(|(x, row)| Some((f64::from(x), find(cells, *row, column)?.median)));
        Series::new(*column, Style::Bars, points)
    });
    let names = rows.iter().map(|row| match row {
        Row::Size(size) => size.to_string(),
        Row::LeaderAt(site) => SITES[*site].to_owned(),
    });
    Chart { x: Axis::Categories(names.collect()), ..Chart::new("median latency, ms", x_label, series) }
}
