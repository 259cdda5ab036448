// The timeline of live events and past operations, newest first.
const MAX_PER_TYPE = 1024,
  MAX_LINES = 80;
// The maximum time between an operation and the events that it causes.
const IMPLIED_MS = 8000;
// The maximum time between two events from the same poll.
const SAME_POLL_MS = 200;
const entries = [];

function note(event, data) {
  const entry = { event, at: now(), ...data, ...(data.at_ms && { at: data.at_ms }) };
  entry.text = JSON.stringify(data);
  // Each operation has a single entry, which is updated with the latest state.
  const before = entry.kind
    ? entries.findIndex((one) => one.kind === entry.kind && one.id === entry.id && one.group === entry.group)
    : -1;
  if (before >= 0) entries[before] = { ...entry, at: entries[before].at };
  else entries.push(entry);
  // The limit applies per event type, so that a burst of leader changes does not evict the event that caused it.
  const alike = entries.length > MAX_PER_TYPE ? entries.filter((one) => one.event === event) : [];
  if (alike.length > MAX_PER_TYPE) entries.splice(entries.indexOf(alike[0]), 1);
}
// Adds the operations from the server's history, which may predate the event stream.
function noteOperations(operations) {
  for (const entry of [...operations].reverse()) note("operation_ended", { ...entry, at_ms: entry.began_ms });
  entries.sort((a, b) => a.at - b.at);
}

// For each event type, the operations whose entry makes the event redundant.
const IMPLIED_BY = {
  group_split: ["split"],
  group_merged: ["merge"],
  members_changed: ["members"],
  leader_changed: ["transfer-leader", "split"],
  range_changed: ["split", "merge", "repartition"],
};
function isImplied(entry, operations) {
  const kinds = IMPLIED_BY[entry.event];
  return (
    kinds &&
    operations.some(
      (one) => kinds.includes(one.kind) && Math.abs(one.at - entry.at) < IMPLIED_MS && one.text.includes(entry.group),
    )
  );
}

// Returns the key by which events of the same type and outcome are combined.
function groupingKey({ event, problem, to }) {
  return [event, problem, event === "node_state_changed" ? to : Boolean(to)].join();
}

// Returns the timeline items for the group or node `id`, or for the whole cluster if `id` is omitted.
function lines(id) {
  const operations = entries.filter((entry) => entry.kind),
    bundles = [];
  // Problems disappear when the last node becomes unreachable. Do not show these problems as resolved.
  const outages = entries.filter((entry) => entry.event === "problem_began" && entry.problem === "no_ring"),
    isUnseen = (entry) =>
      entry.event === "problem_ended" && outages.some((one) => Math.abs(one.at - entry.at) < SAME_POLL_MS);
  const own = entries
    .filter((entry) => (!id || entry.text.includes(id)) && !isImplied(entry, operations) && !isUnseen(entry))
    .sort((a, b) => b.at - a.at);
  // Combine similar events from the same poll, even if other events arrived between them.
  const latest = new Map();
  for (const entry of own) {
    const like = groupingKey(entry),
      alike = SUMMARIES[entry.event] && latest.get(like);
    if (alike && alike[0].at - entry.at < (alike === bundles.at(-1) ? 1500 : SAME_POLL_MS)) alike.push(entry);
    else {
      bundles.push([entry]);
      latest.set(like, bundles.at(-1));
    }
  }
  const single = bundles.flatMap((bundle) => (bundle.length > 2 ? [bundle] : bundle.map((entry) => [entry])));
  return single.slice(0, id ? 12 : MAX_LINES).map((bundle) => {
    const [entry] = bundle;
    return {
      key: [entry.event, entry.at, entry.id || entry.group || entry.node, entry.problem].join(),
      signature: [bundle.length, entry.state, entry.reason].join(),
      build: () => {
        const [sign, message, reason] =
          bundle.length > 1
            ? SUMMARIES[entry.event](bundle)
            : (EVENTS[entry.event] || (() => ["note", [entry.event]]))(entry);
        return make(
          "li",
          null,
          make("time", { datetime: new Date(entry.at).toISOString() }, timeText(entry.at)),
          icon(sign),
          make("div", null, message, reason && make("small", null, reason)),
        );
      },
    };
  });
}
function showTimeline() {
  const all = lines();
  show(
    by("line"),
    all.length ? all : [{ key: "", signature: "", build: () => make("li", { class: "faint" }, "No events yet.") }],
  );
}
