//! What it takes to watch many groups: the admin program's look at all nodes, and a scrape of each program.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::{ASK_LIMIT, GroupsError, Settings, as_ordered, metric, node_ids, operator};
use crate::cluster::{Cluster, Programs};
use crate::report::{Spread, Table, grouped, spread};
use crate::{interrupt, probe};

/// How many looks are measured. The admin program takes one every ten seconds by itself.
const LOOKS: usize = 5;
/// How often each program is scraped.
const SCRAPES: usize = 20;
/// How often it is asked whether there was another look.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// How long a look may be waited for.
const LOOK_LIMIT: Duration = Duration::from_secs(60);
/// The longest that a look at all groups shall take, in seconds.
const LOOK_BAR: f64 = 1.0;

/// The same with one group and with many.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Watching {
    /// With one group.
    pub one: Watched,
    /// With many.
    pub many: Watched,
}

/// A cluster that is watched.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Watched {
    /// How many groups it has.
    pub groups: usize,
    /// How long the admin program's looks at all nodes took, in seconds.
    pub looks: Vec<f64>,
    /// A scrape of each program.
    pub scrapes: Vec<Scrape>,
}

/// What a program answers to Prometheus.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Scrape {
    /// Which program.
    pub program: String,
    /// How many series it has.
    pub series: usize,
    /// How large its answer is.
    pub bytes: usize,
    /// How long each answer took, in milliseconds.
    pub took_ms: Vec<f64>,
}

/// Watches three nodes, a gateway and the admin program while there is one group, and then with all that are wanted.
pub fn watch(settings: &Settings, programs: &Programs, folder: &Path) -> Result<Watching, GroupsError> {
    eprintln!("watching groups: {}", settings.idle_groups);
    let extras = settings.extras(as_ordered(), 0);
    let (cluster, _) = Cluster::start_with(&extras, programs, folder)?;
    let operator = operator(&cluster)?;
    operator.settled(1)?;
    let one = watched(&cluster, 1)?;
    operator.split_evenly(settings.idle_groups, &node_ids(&cluster)?)?;
    let many = watched(&cluster, settings.idle_groups)?;
    Ok(Watching { one, many })
}

fn watched(cluster: &Cluster, groups: usize) -> Result<Watched, GroupsError> {
    let admin = operator(cluster)?.admin;
    let mut looks = Vec::new();
    let mut last = look(admin, 0.0)?;
    for _ in 0..LOOKS {
        last = look(admin, last.0)?;
        looks.push(last.1);
    }
    let seen = metric(admin, "scatter_ring_groups")?;
    if seen != groups as f64 {
        return Err(GroupsError::Failed(format!("the admin program sees {seen} groups, not {groups}")));
    }
    let gateway = cluster.gateway.iter().map(|gateway| ("gateway", gateway.endpoint));
    let programs = [("node", cluster.nodes[0].endpoint)].into_iter().chain(gateway).chain([("admin", admin)]);
    let scrapes = programs.map(|(program, endpoint)| scrape(program, endpoint)).collect::<Result<_, _>>()?;
    Ok(Watched { groups, looks, scrapes })
}

/// Waits for a look later than `before`: when it was taken, and how long it took.
fn look(admin: SocketAddr, before: f64) -> Result<(f64, f64), GroupsError> {
    let patience = Instant::now() + LOOK_LIMIT;
    loop {
        let at = metric(admin, "scatter_ring_look_timestamp_seconds")?;
        if at > before {
            return Ok((at, metric(admin, "scatter_ring_look_seconds")?));
        }
        if Instant::now() >= patience {
            return Err(GroupsError::Failed("the admin program does not look at the nodes".to_owned()));
        }
        interrupt::sleep(ASK_AGAIN)?;
    }
}

fn scrape(program: &str, endpoint: SocketAddr) -> Result<Scrape, GroupsError> {
    let mut found = Scrape { program: program.to_owned(), series: 0, bytes: 0, took_ms: Vec::new() };
    for _ in 0..SCRAPES {
        let began = Instant::now();
        let (_, body) = probe::get(endpoint, "/metrics", ASK_LIMIT)?;
        found.took_ms.push(began.elapsed().as_secs_f64() * 1e3);
        found.bytes = body.len();
        found.series = series(&String::from_utf8_lossy(&body));
    }
    Ok(found)
}

fn series(text: &str) -> usize {
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).count()
}

impl Watching {
    /// All of it as Markdown.
    pub fn markdown(&self) -> String {
        let mut table = Table::new(&["groups", "program", "series", "bytes", "scrape ms: median (max)"]);
        let mut looks = Table::new(&["groups", "look at all nodes, ms: median (max)", "bar", "met"]);
        let told = |found: Option<Spread>, scale: f64| {
            found.map_or_else(String::new, |found| format!("{:.1} ({:.1})", found.median * scale, found.max * scale))
        };
        for watched in [&self.one, &self.many] {
            let groups = grouped(watched.groups as f64);
            let taken = spread(watched.looks.iter().copied());
            let met = taken.is_some_and(|taken| taken.max <= LOOK_BAR);
            let verdict = if met { "yes" } else { "**no**" };
            looks.row([groups.clone(), told(taken, 1e3), format!("≤ {:.0}", LOOK_BAR * 1e3), verdict.to_owned()]);
            for scrape in &watched.scrapes {
                let took = told(spread(scrape.took_ms.iter().copied()), 1.0);
                let bytes = grouped(scrape.bytes as f64);
                table.row([groups.clone(), scrape.program.clone(), scrape.series.to_string(), bytes, took]);
            }
        }
        format!("\n{}\n{}", looks.text(), table.text())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_empty_lines_are_no_series() {
        assert_eq!(series("# HELP a A.\n# TYPE a gauge\na 1\n\na_bucket{le=\"1\"} 2\n"), 2);
    }
}
