// Links and descriptions for nodes, groups, operations and events. A description is an array of strings and elements.
const groupLink = (id) => make("a", { href: "#group/" + id, title: "Group " + id }, make("code", null, id.slice(0, 8)));
// Links to a node by host name and zone. The tooltip shows the node ID.
function nodeLink(id, isShort) {
  const node = model.node.get(id);
  if (!node) return make("a", { href: "#node/" + id }, make("code", null, id));
  return make(
    "a",
    { href: "#node/" + id, title: "Node " + id },
    node.name,
    !isShort && node.zone && make("small", null, " zone " + node.zone),
  );
}
const nodeText = (id) => {
  const node = model.node.get(id);
  return node ? node.name + (node.zone ? " (zone " + node.zone + ")" : "") : "node " + id;
};
// Joins items as "a, b and c", or as "a, b and 7 others" if there are too many.
function listed(items, max, others) {
  const first = items.length > max + 1 ? items.slice(0, max) : items;
  const more = items.length - first.length;
  return first
    .flatMap((item, index) => [index === 0 ? "" : !more && index === first.length - 1 ? " and " : ", ", item])
    .concat(more ? [" and " + count(more) + " " + (others || "others")] : []);
}
const nodeList = (ids, max = 3, isShort = false) =>
  listed(
    ids.map((id) => nodeLink(id, isShort)),
    max,
  );
const groupList = (ids, max = 3) => listed(ids.map(groupLink), max);

// Replaces the node and group IDs in a server message with links.
function linkify(text) {
  return String(text || "")
    .split(/\b((?:(?:node|group) )?[0-9a-f]{16})\b/i)
    .map((part, index) => {
      if (index % 2 === 0) return part;
      const id = part.slice(-16);
      if (model.node.has(id)) return nodeLink(id);
      return model.group.has(id) ? [part.slice(0, -16), groupLink(id)] : part;
    });
}

// Formats a position as the key that it contains, or as its leading digits if it contains no printable key.
function positionText(hex, edge) {
  if (hex === "") return edge || "the start of the ring";
  try {
    const tail = (hex.slice(16).match(/../g) || []).map((pair) => "%" + pair).join("");
    const key = decodeURIComponent(tail);
    if (key && !/[\u0000-\u001f\u007f]/.test(key)) return key.length > 40 ? key.slice(0, 39) + "…" : key;
  } catch {
    // The key is not valid UTF-8.
  }
  return hex.slice(0, 8);
}
const rangeText = (range) =>
  range.start === range.end
    ? "the whole ring"
    : positionText(range.start, "start") + " – " + positionText(range.end, "end");

// The display name of each operation kind.
const OPERATIONS = {
  split: "Split",
  merge: "Merge",
  repartition: "Repartition",
  members: "Membership change",
  "transfer-leader": "Leadership transfer",
  drain: "Drain",
  undrain: "Undrain",
  remove: "Removal",
  recover: "Recovery",
  nothing: "Policy action",
};
const OUTCOMES = {
  running: ["moving", "is in progress"],
  done: ["ok", "is done"],
  refused: ["warn", "was rejected"],
  aborted: ["warn", "was aborted"],
  unknown: ["warn", "has an unknown outcome"],
  waiting: ["note", "is blocked"],
};
// The description of each operation kind after successful completion.
const DONE = {
  split: (group, part) => [
    "Group ",
    groupLink(group),
    " was split",
    part.child && ["; the new group is ", groupLink(part.child)],
  ],
  merge: (group, part) => [
    "Group ",
    groupLink(group),
    " merged with ",
    part.loser ? code(part.loser.slice(0, 8)) : "its neighbour",
  ],
  repartition: (group) => ["A boundary of group ", groupLink(group), " was moved"],
  members: (group, { add = [], remove = [], demote }) =>
    add.length
      ? [nodeList(add), " joined group ", groupLink(group), remove.length > 0 && [", replacing ", nodeList(remove)]]
      : [nodeList(demote ?? remove), demote ? " lost the vote in group " : " left group ", groupLink(group)],
  "transfer-leader": (group, part) => [
    part.to ? nodeLink(part.to) : "Another member",
    " leads group ",
    groupLink(group),
  ],
  drain: (group, part) => [nodeLink(part.node), " started draining"],
  undrain: (group, part) => [nodeLink(part.node), " was undrained"],
  remove: (group, part) => [nodeLink(part.node), " was removed"],
};
const BY = { policy: "automatic", operator: "manual" };
function describeOperation(entry) {
  const detail = entry.detail || {},
    part = { ...detail.result, ...detail, ...detail.action },
    [sign, outcome] = OUTCOMES[entry.state] || ["note", entry.state];
  const message =
    entry.state === "done" && DONE[entry.kind]
      ? DONE[entry.kind](entry.group, part)
      : [
          OPERATIONS[entry.kind] || entry.kind,
          entry.group ? [" of group ", groupLink(entry.group)] : part.node ? [" of ", nodeLink(part.node)] : "",
          " " + outcome,
        ];
  return [sign, message, [BY[entry.by] || "", BY[entry.by] && entry.reason ? ": " : "", linkify(entry.reason)]];
}
const PROBLEMS = {
  gap: "Key range without owner",
  overlap: "Two groups claim the same keys",
  no_majority: "No majority",
  no_leader: "No leader",
  under_replicated: "Under-replicated",
  stuck: "Stuck operation",
  stalled: "Stalled node",
  lagging: "Lagging member",
  unreachable: "Unreachable",
  no_ring: "No node knows a group",
  incomplete: "The node poll timed out",
};
const about = (event) =>
  event.node ? [": ", nodeLink(event.node)] : event.group ? [": ", groupLink(event.group)] : [];
// Each function describes one event type as [icon, description, reason].
const EVENTS = {
  group_came: (event) => ["note", ["Group ", groupLink(event.group), " appeared"]],
  group_went: (event) => ["warn", ["Group ", groupLink(event.group), " disappeared"]],
  group_split: (event) => [
    "note",
    [
      "Group ",
      groupLink(event.group),
      " was split: ",
      groupLink(event.child),
      " begins at " + positionText(event.range.start),
    ],
  ],
  group_merged: (event) => [
    "note",
    ["Group ", groupLink(event.group), " merged with ", make("code", null, event.merged.slice(0, 8))],
  ],
  range_changed: (event) => ["note", ["Group ", groupLink(event.group), " now owns " + rangeText(event.range)]],
  leader_changed: (event) =>
    event.to
      ? [
          "note",
          [
            nodeLink(event.to),
            " leads ",
            groupLink(event.group),
            event.from ? [" instead of ", nodeLink(event.from, true)] : "",
          ],
        ]
      : [
          "down",
          ["No leader in ", groupLink(event.group), event.from ? [", previously ", nodeLink(event.from, true)] : ""],
        ],
  members_changed: (event) => ["note", ["Members of ", groupLink(event.group), " are ", nodeList(event.members, 5)]],
  node_state_changed: (event) => {
    if (!event.to) return ["note", ["Node ", nodeLink(event.node), " left the cluster"]];
    const [sign, word] = nodeState({ state: event.to });
    return [sign, [nodeLink(event.node), " is " + (event.from && event.to === "alive" ? "alive again" : word)]];
  },
  operation_started: describeOperation,
  operation_ended: describeOperation,
  problem_began: (event) => [
    (CONDITIONS[event.problem] || ["warn"])[0],
    [PROBLEMS[event.problem] || event.problem, about(event)],
  ],
  problem_ended: (event) => [
    "ok",
    ["Resolved: " + (PROBLEMS[event.problem] || event.problem).toLowerCase(), about(event)],
  ],
  reset: () => ["note", ["Earlier events are no longer available"]],
};
// Summaries that combine simultaneous events of one type into a single line.
const SUMMARIES = {
  leader_changed: (list) => [
    list[0].to ? "note" : "down",
    [
      plural(list.length, "group") + (list[0].to ? " have new leaders: " : " have no leader: "),
      groupList(list.map((event) => event.group)),
    ],
  ],
  node_state_changed: (list) => {
    const [sign, word] = nodeState({ state: list[0].to });
    const is = !list[0].to ? "left the cluster" : "are " + word;
    return [sign, [plural(list.length, "node") + " " + is + ": ", nodeList(list.map((event) => event.node))]];
  },
  problem_began: (list) => [
    (CONDITIONS[list[0].problem] || ["warn"])[0],
    [
      (PROBLEMS[list[0].problem] || list[0].problem) + " in " + plural(list.length, "case") + ": ",
      listed(
        list.map((event) => (event.node ? nodeLink(event.node) : event.group ? groupLink(event.group) : "the ring")),
        3,
      ),
    ],
  ],
  problem_ended: (list) => [
    "ok",
    [
      "Resolved in " +
        plural(list.length, "case") +
        ": " +
        (PROBLEMS[list[0].problem] || list[0].problem).toLowerCase(),
    ],
  ],
  members_changed: (list) => [
    "note",
    [plural(list.length, "group") + " have new members: ", groupList(list.map((event) => event.group))],
  ],
  range_changed: (list) => [
    "note",
    [plural(list.length, "group") + " have new ranges: ", groupList(list.map((event) => event.group))],
  ],
};
