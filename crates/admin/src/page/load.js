// The load card: a utilization bar for each node, and the key ranges that the node hosts.
const MAX_BARS = 12,
  RESOURCES = { cpu: "CPU", cpu_wait: "CPU wait", disk_time: "disk time", disk_reads: "disk reads" },
  WAIT_ADVICE = {
    cpu_wait: "Threads wait for a core: raise the CPU request, or use a less busy host. ",
    disk_reads: "Writes wait for disk reads: add cache or nodes, or use a faster volume. ",
  };
/** @type {(ms: number) => string} */
const latencyText = (ms) => Number(ms.toFixed(2)) + "\u00a0ms";
/** @type {(degraded: {resource: string, latency_ms: number, peers_latency_ms: number}) => string} */
const degradedText = ({ resource, latency_ms: own, peers_latency_ms: peers }) =>
  `slow ${RESOURCES[resource] || resource} (${latencyText(own)}; its peers: ${latencyText(peers)})`;
const permille = (value) => (Number.isFinite(value) ? Math.round(value / 10) + " %" : "unknown");
const loadOf = (node) => (node.load ? node.load.permille : -1);
const loadText = ({ load }) =>
  load ? permille(load.permille) + " " + (RESOURCES[load.resource] || load.resource) : "unknown";
// Load changes generate no events, so the page polls. Larger rings are polled less often.
const loadIntervalMs = () => Math.max(2000, model.groups.length * 10);

// Draws a horizontal strip. `layers` maps a CSS class to a list of [start, width], in fractions of the strip.
function strip(name, layers) {
  const drawn = shape("svg", { class: name, viewBox: "0 0 1 1", preserveAspectRatio: "none", "aria-hidden": "true" });
  for (const [kind, spans] of Object.entries(layers))
    drawn.append(shape("path", { class: kind, d: spans.map(([x, w]) => `M${x} 0h${w}v1H${x}z`).join("") }));
  return drawn;
}
// Each range is drawn twice because it may wrap around the end of the ring. A small gap separates adjacent ranges.
const spansOf = (groups) =>
  groups.flatMap(({ from, width }) => [from, from - 1].map((x) => [x, Math.max(width - 0.006, width / 2)]));

function loadRow(node) {
  const { load } = node,
    held = model.groups.filter((group) => group.members.some((member) => member.node === node.id)),
    level = load && load.saturated ? "saturated" : loadOf(node) > 700 ? "busy" : "calm",
    hot = node.replicas.find((replica) => replica.hot_spot),
    why = level === "saturated" && [
      "Saturated. ",
      WAIT_ADVICE[load.resource] || "",
      load.blocked
        ? linkify(capital(load.blocked.text))
        : hot && ["Group ", groupLink(hot.group), " has a hot " + hot.hot_spot.kind + "."],
    ];
  return make(
    "li",
    null,
    nodeLink(node.id, true),
    strip("bar", load ? { [level]: [[0, load.permille / 1000]] } : {}),
    make("span", null, loadText(node)),
    strip("held", { follows: spansOf(held), leads: spansOf(held.filter((group) => group.leader === node.id)) }),
    make("small", null, plural(held.length, "group")),
    why && make("p", null, why),
  );
}
// Each balancing node estimates the remainder for the whole cluster, so the highest estimate counts.
function balancingText() {
  const [replicas, size, leaderships] = ["replicas", "bytes", "leaderships"].map((field) =>
    Math.max(0, ...model.nodes.map((node) => node.load?.balancing?.[field] || 0)),
  );
  const parts = [
    replicas && plural(replicas, "replica"),
    size && bytes(size),
    leaderships && plural(leaderships, "leadership"),
  ].filter(Boolean);
  return parts.length ? "Balancing is under way. Left to move: about " + parts.join(", ") + "." : "";
}
function showLoad() {
  put(by("balancing"), balancingText());
  const measured = model.nodes.filter((node) => node.load),
    busiest = [...model.nodes].sort((a, b) => loadOf(b) - loadOf(a)),
    mean = measured.reduce((sum, node) => sum + loadOf(node), 0) / measured.length;
  // Sort by name, so that rows stay in place when the load changes.
  const rows = busiest.slice(0, MAX_BARS).sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  show(
    by("bars"),
    rows.map((node) => {
      const row = loadRow(node);
      return { key: node.id, signature: row.outerHTML, build: () => row };
    }),
  );
  const some =
    busiest.length > MAX_BARS ? "The " + MAX_BARS + " busiest of " + count(busiest.length) + " nodes · " : "";
  put(
    by("load-sum"),
    measured.length
      ? some + "highest " + permille(loadOf(busiest[0])) + ", mean " + permille(mean)
      : "No node reports its load.",
  );
}
