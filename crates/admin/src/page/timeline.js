// What happened, the newest first: events as they come, and operations from before.
const MOST_OF_A_KIND = 1024,
  MOST_LINES = 80;
// How far an operation and the events that it leads to may be apart.
const ECHO_MS = 8000;
// How far events of one look at the nodes may be apart.
const ONE_LOOK_MS = 200;
const told = [];

function note(event, data) {
  const entry = { event, at: now(), ...data, ...(data.at_ms && { at: data.at_ms }) };
  entry.text = JSON.stringify(data);
  // An operation has one line, which says how it stands.
  const before = entry.kind ? told.findIndex((one) => one.kind === entry.kind && one.id === entry.id && one.group === entry.group) : -1;
  if (before >= 0) told[before] = { ...entry, at: told[before].at };
  else told.push(entry);
  // Many changes of leaders are not to push out what they came from.
  const alike = told.length > MOST_OF_A_KIND ? told.filter((one) => one.event === event) : [];
  if (alike.length > MOST_OF_A_KIND) told.splice(told.indexOf(alike[0]), 1);
}
// What was done before this page began to listen.
function noteOperations(operations) {
  for (const entry of [...operations].reverse()) note("operation_ended", { ...entry, at_ms: entry.began_ms });
  told.sort((a, b) => a.at - b.at);
}

// Events that only say again what an operation says.
const ECHOES = {
  group_split: ["split"],
  group_merged: ["merge"],
  members_changed: ["members"],
  leader_changed: ["transfer-leader", "split"],
  range_changed: ["split", "merge", "repartition"],
};
function isEcho(entry, operations) {
  const kinds = ECHOES[entry.event];
  return (
    kinds && operations.some((one) => kinds.includes(one.kind) && Math.abs(one.at - entry.at) < ECHO_MS && one.text.includes(entry.group))
  );
}

// Events that may be told together: of one kind, with one outcome.
function likeness({ event, problem, to }) {
  return [event, problem, event === "node_state_changed" ? to : Boolean(to)].join();
}

// Lines for all, or for what concerns one group or node.
function lines(id) {
  const operations = told.filter((entry) => entry.kind),
    bundles = [];
  // What goes out of sight with the last node is not over.
  const blind = told.filter((entry) => entry.event === "problem_began" && entry.problem === "no_ring"),
    isUnseen = (entry) => entry.event === "problem_ended" && blind.some((one) => Math.abs(one.at - entry.at) < ONE_LOOK_MS);
  const own = told
    .filter((entry) => (!id || entry.text.includes(id)) && !isEcho(entry, operations) && !isUnseen(entry))
    .sort((a, b) => b.at - a.at);
  // What one look has found comes mixed, and belongs together all the same.
  const latest = new Map();
  for (const entry of own) {
    const like = likeness(entry),
      alike = TOGETHER[entry.event] && latest.get(like);
    if (alike && alike[0].at - entry.at < (alike === bundles.at(-1) ? 1500 : ONE_LOOK_MS)) alike.push(entry);
    else {
      bundles.push([entry]);
      latest.set(like, bundles.at(-1));
    }
  }
  const single = bundles.flatMap((bundle) => (bundle.length > 2 ? [bundle] : bundle.map((entry) => [entry])));
  return single.slice(0, id ? 12 : MOST_LINES).map((bundle) => {
    const [entry] = bundle;
    return {
      key: [entry.event, entry.at, entry.id || entry.group || entry.node, entry.problem].join(),
      sign: [bundle.length, entry.state, entry.reason].join(),
      build: () => {
        const [sign, said, reason] =
          bundle.length > 1 ? TOGETHER[entry.event](bundle) : (EVENTS[entry.event] || (() => ["note", [entry.event]]))(entry);
        return make(
          "li",
          null,
          make("time", { datetime: new Date(entry.at).toISOString() }, moment(entry.at)),
          icon(sign),
          make("div", null, said, reason && make("small", null, reason)),
        );
      },
    };
  });
}
function showLine() {
  const all = lines();
  show(by("line"), all.length ? all : [{ key: "", sign: "", build: () => make("li", { class: "faint" }, "Nothing yet.") }]);
}
