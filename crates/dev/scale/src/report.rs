//! Renders the results as Markdown for the benchmarks page.

use crate::distribution::Distribution;
use crate::lookups::{HINTS, Lookups, TABLE};
use crate::memory::Part;
use crate::repair::{self, Repair};
use crate::traffic::{self, Traffic};
use crate::world::{GROUP_BYTES, Shape};
use scatter_core::policy::Settings;
use scatter_figure::document::Section;
use std::collections::BTreeSet;
use std::fmt::Write;

pub(crate) const SECTION: Section = Section { name: "scale" };

/// All results of the model.
#[derive(Clone, Debug)]
pub(crate) struct Results {
    pub(crate) shape: Shape,
    pub(crate) largest: usize,
    pub(crate) lookups: Lookups,
    pub(crate) traffic: Traffic,
    pub(crate) memory: Vec<Part>,
    pub(crate) repair: Repair,
}

pub(crate) fn with_commas(number: usize) -> String {
    scatter_figure::with_commas(number as f64)
}

/// Returns the generated section, without its markers.
pub(crate) fn section(results: &Results) -> String {
    let mut out = String::new();
    let Results { shape, largest, .. } = results;
    let _ = writeln!(
        out,
        "- Command: `make scale ARGS=\"--groups {} --nodes {} --zones {} --size {} --seed {} --largest {largest}\"`\n\n\
         ![Hops by ring size, and repair over time]({})\n",
        shape.groups,
        shape.nodes,
        shape.zones,
        shape.size,
        shape.seed,
        SECTION.figure(),
    );
    lookups(&mut out, &results.lookups);
    traffic(&mut out, &results.traffic);
    memory(&mut out, &results.memory);
    repair(&mut out, results);
    out.trim_end().to_owned()
}

fn cell(counts: &Distribution) -> String {
    format!("{:.2}/{}/{}", counts.mean, counts.p99, counts.max)
}

fn lookups(out: &mut String, lookups: &Lookups) {
    let _ = writeln!(
        out,
        "### Lookups\n\n\
         Hops count the nodes contacted, including the owner's leader, as mean/p99/max of 20,000 random lookups.\n\
         Each lookup starts with an empty routing cache, and a reply suggests at most {HINTS} groups to ask next.\n\
         Nodes know their far links (shortcuts to distant groups), but learn no routes from gossip.\n\
         In the last column, one group in ten has just split.\n\n\
         ### Hops\n\n\
         | groups | far links per group | from a new client | from a node | from a node, stale links |\n\
         | ---: | ---: | ---: | ---: | ---: |"
    );
    for ring in &lookups.rings {
        let _ = writeln!(
            out,
            "| {} | {:.1} | {} | {} | {} |",
            with_commas(ring.groups),
            ring.links_per_group,
            cell(&ring.new_client),
            cell(&ring.node),
            cell(&ring.stale)
        );
    }
    let _ = writeln!(
        out,
        "\nWith a routing cache of at most {} groups:\n\n\
         ### Hops with a cache\n\n\
         | case | hit rate | hops |\n| --- | ---: | ---: |",
        with_commas(TABLE)
    );
    for cached in &lookups.cached {
        let _ = writeln!(out, "| {} | {:.1} % | {} |", cached.name, cached.hit_permille / 10.0, cell(&cached.hops));
    }
}

fn traffic(out: &mut String, found: &Traffic) {
    let _ = writeln!(
        out,
        "\n### Background traffic and memory per node\n\n\
         A descriptor takes {:.0} bytes. The model assumes {} bytes of overhead per message and {} per load report.\n\
         Groups probe their links every {} s and change every {} s.\n\
         Nodes are probed every {} s and report their load every {} s.\n\
         Each node retransmits a report 4 log10(n + 1) times. Descriptors are not gossiped on a large ring.\n\n\
         ### Traffic\n\n\
         | traffic | messages/s | bytes/s |\n| --- | ---: | ---: |",
        found.descriptor_bytes,
        traffic::ENVELOPE_BYTES,
        traffic::HINT_BYTES,
        traffic::LINK_INTERVAL_SECONDS,
        traffic::CHANGE_INTERVAL_SECONDS,
        traffic::PROBE_INTERVAL_SECONDS,
        repair::HINT_TICKS,
    );
    let (mut messages, mut bytes) = (0.0, 0.0);
    for flow in &found.flows {
        messages += flow.messages_per_second;
        bytes += flow.bytes_per_second;
        let _ = writeln!(out, "| {} | {:.2} | {:.0} |", flow.name, flow.messages_per_second, flow.bytes_per_second);
    }
    let _ = writeln!(out, "| total | {messages:.2} | {bytes:.0} |");
}

fn memory(out: &mut String, parts: &[Part]) {
    let _ = writeln!(out, "\n### Memory\n\n| memory | KiB |\n| --- | ---: |");
    for part in parts {
        let _ = writeln!(out, "| {} | {} |", part.name, with_commas(part.bytes / 1024));
    }
    let total: usize = parts.iter().map(|part| part.bytes).sum();
    let _ = writeln!(out, "| total | {} |", with_commas(total / 1024));
}

fn repair(out: &mut String, results: &Results) {
    let (repair, settings) = (&results.repair, Settings::default());
    let all = repair.all_seconds.map_or_else(|| "not within the limit".to_owned(), |at| format!("{at:.0} s"));
    let _ = writeln!(
        out,
        "\n### A tenth of the nodes fail\n\n\
         The policies balance a random placement for {} s. Then {} nodes fail permanently.\n\
         Leaders run the policies every {} s, with hints up to {} s old, and replace a dead member after {} s.\n\
         A node starts at most {} operations in {} s and receives at most {} replicas at once.\n\
         Failure detection takes {} s, a group holds {} MiB, and a node receives {} MiB/s.\n\n\
         ### Repair\n\n\
         | result | value |\n| --- | ---: |\n\
         | under-replicated groups with a majority | {} |\n\
         | earliest possible replacement | {:.0} s |\n\
         | half, 99 % and all of these groups repaired | {:.0} s, {:.0} s, {all} |\n\
         | replicas created during the repair | {} |\n\
         | groups left with two members in one zone | {} |\n\
         | replicas per node (mean/p99/max), before → after | {} → {} |\n\
         | leaders per node, before → after | {} → {} |\n\
         | groups that lost their majority | {} |",
        repair::WARM_UP.as_secs(),
        with_commas(repair.failed),
        repair::DECIDE_TICKS,
        repair::HINT_TICKS,
        settings.replace_dead_after.as_secs(),
        settings.operations_per_node,
        settings.budget_window.as_secs(),
        settings.max_incoming_per_node,
        repair::DETECTION.as_secs(),
        GROUP_BYTES >> 20,
        repair::CATCH_UP_BYTES_PER_SECOND >> 20,
        with_commas(repair.under_replicated),
        (settings.replace_dead_after + repair::DETECTION).as_secs_f64(),
        repair.p50_seconds,
        repair.p99_seconds,
        with_commas(repair.replicas_rebuilt),
        with_commas(repair.zones_shared),
        cell(&repair.initial_placement.0),
        cell(&repair.replicas),
        cell(&repair.initial_placement.1),
        cell(&repair.leaders),
        with_commas(repair.without_majority),
    );
    operations(out, repair);
    let _ = writeln!(
        out,
        "\n### Loss\n\n\
         | group size | majority lost in a random sample | predicted by the policies |\n| ---: | ---: | ---: |"
    );
    for lost in &repair.losses {
        let _ = writeln!(out, "| {} | {:.3} % | {:.3} % |", lost.size, lost.found * 100.0, lost.expected * 100.0);
    }
}

fn operations(out: &mut String, repair: &Repair) {
    let _ = writeln!(
        out,
        "\n### Operations\n\n\
         | operations by reason | before the failure | during repair | next {} s |\n\
             | --- | ---: | ---: | ---: |",
        repair::AFTERMATH.as_secs()
    );
    let names: BTreeSet<&str> = repair.operations.iter().flat_map(|operations| operations.keys().copied()).collect();
    for name in names {
        let counts =
            repair.operations.each_ref().map(|operations| with_commas(operations.get(name).copied().unwrap_or(0)));
        let _ = writeln!(out, "| `{name}` | {} |", counts.join(" | "));
    }
    let rejected = repair.rejected.map(with_commas).join(" | ");
    let _ = writeln!(out, "| rejected by a busy receiver (included above) | {rejected} |");
}
