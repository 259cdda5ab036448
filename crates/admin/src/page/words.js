const code = (text) => make("code", null, text);
// Links and descriptions for nodes, groups, operations and events. A description is an array of strings and elements.
const groupLink = (id) => make("a", { href: "#group/" + id, title: "Group " + id }, make("code", null, id.slice(0, 8)));
// Links to a node by host name and zone. The tooltip shows the node ID.
function nodeLink(id, isShort) {
  const node = known.node.get(id);
  if (!node) return make("a", { href: "#node/" + id }, make("code", null, id));
  return make(
    "a",
    { href: "#node/" + id, title: "Node " + id },
    node.name,
    !isShort && node.zone && make("small", null, " zone " + node.zone),
  );
}
const nodeText = (id) => {
  const node = known.node.get(id);
  return node ? node.name + (node.zone ? " (zone " + node.zone + ")" : "") : "node " + id;
};
// Joins items as "a, b and c", or as "a, b and 7 others" if there are too many.
function listed(items, most, others) {
  const first = items.length > most + 1 ? items.slice(0, most) : items;
  const more = items.length - first.length;
  return first
    .flatMap((item, index) => [index === 0 ? "" : !more && index === first.length - 1 ? " and " : ", ", item])
    .concat(more ? [" and " + count(more) + " " + (others || "others")] : []);
}
const nodeList = (ids, most = 3, isShort = false) =>
  listed(
    ids.map((id) => nodeLink(id, isShort)),
    most,
  );
const groupList = (ids, most = 3) => listed(ids.map(groupLink), most);

// Replaces the node and group IDs in a server message with links.
function named(text) {
  return String(text || "")
    .split(/\b((?:(?:node|group) )?[0-9a-f]{16})\b/i)
    .map((part, index) => {
      if (index % 2 === 0) return part;
      const id = part.slice(-16);
      if (known.node.has(id)) return nodeLink(id);
      return known.group.has(id) ? [part.slice(0, -16), groupLink(id)] : part;
    });
}

// Formats a position as the key that it contains, or as its leading digits if it contains no printable key.
function spot(hex, edge) {
  if (hex === "") return edge || "the start of the ring";
  try {
    const tail = (hex.slice(16).match(/../g) || []).map((pair) => "%" + pair).join("");
    const key = decodeURIComponent(tail);
    if (key && !/[\u0000-\u001f\u007f]/.test(key)) return key.length > 40 ? key.slice(0, 39) + "…" : key;
  } catch {
    /* it is no text */
  }
  return hex.slice(0, 8);
}
const rangeText = (range) => (range.start === range.end ? "the whole ring" : spot(range.start, "start") + " – " + spot(range.end, "end"));

// The display name of each operation kind.
const ORDERS = {
  split: "Split",
  merge: "Merge",
  repartition: "Moving the boundary",
  members: "Change of members",
  "transfer-leader": "Change of the leader",
  drain: "Drain",
  undrain: "End of the drain",
  remove: "Removal",
  recover: "Recovery",
  nothing: "Something is due",
};
const OUTCOMES = {
  running: ["moving", "is under way"],
  done: ["well", "is done"],
  refused: ["weak", "was refused"],
  aborted: ["weak", "was undone"],
  unknown: ["weak", "ended, nobody knows how"],
  waiting: ["note", "and cannot be done yet"],
};
// The description of each operation kind after successful completion.
const DONE = {
  split: (group, part) => ["Group ", groupLink(group), " was split", part.child && ["; the new one is ", groupLink(part.child)]],
  merge: (group, part) => [
    "Group ",
    groupLink(group),
    " took over ",
    part.loser ? ["all of ", code(part.loser.slice(0, 8))] : "its neighbour",
  ],
  repartition: (group) => ["A boundary of group ", groupLink(group), " was moved"],
  members: (group, { add = [], remove = [] }) =>
    add.length
      ? [nodeList(add), " came into group ", groupLink(group), remove.length > 0 && [" for ", nodeList(remove)]]
      : [nodeList(remove), " left group ", groupLink(group)],
  "transfer-leader": (group, part) => [part.to ? nodeLink(part.to) : "Another member", " leads group ", groupLink(group)],
  drain: (group, part) => [nodeLink(part.node), " is to be emptied"],
  undrain: (group, part) => [nodeLink(part.node), " is to be used again"],
  remove: (group, part) => [nodeLink(part.node), " was removed"],
};
const BY = { policy: "by itself", operator: "ordered" };
function operationWords(entry) {
  const detail = entry.detail || {},
    part = { ...detail.result, ...detail, ...detail.action },
    [sign, outcome] = OUTCOMES[entry.state] || ["note", entry.state];
  const said =
    entry.state === "done" && DONE[entry.kind]
      ? DONE[entry.kind](entry.group, part)
      : [
          ORDERS[entry.kind] || entry.kind,
          entry.group ? [" of group ", groupLink(entry.group)] : part.node ? [" of ", nodeLink(part.node)] : "",
          " " + outcome,
        ];
  return [sign, said, [BY[entry.by] || "", BY[entry.by] && entry.reason ? ": " : "", named(entry.reason)]];
}
const PROBLEMS = {
  gap: "A part of the ring that nobody owns",
  overlap: "Two groups claim the same keys",
  no_majority: "No majority",
  no_leader: "No leader",
  under_replicated: "A member is missing",
  stuck: "An operation hangs",
  lagging: "A member is far behind",
  unreachable: "No answer",
  no_ring: "No node knows a group",
  incomplete: "Not every node could be asked",
};
const about = (event) => (event.node ? [": ", nodeLink(event.node)] : event.group ? [": ", groupLink(event.group)] : []);
const EVENTS = {
  group_came: (event) => ["note", ["Group ", groupLink(event.group), " came"]],
  group_went: (event) => ["weak", ["Group ", groupLink(event.group), " is gone"]],
  group_split: (event) => [
    "note",
    ["Group ", groupLink(event.group), " was split: ", groupLink(event.child), " begins at " + spot(event.range.start)],
  ],
  group_merged: (event) => ["note", ["Group ", groupLink(event.group), " took over all of ", make("code", null, event.merged.slice(0, 8))]],
  range_changed: (event) => ["note", ["Group ", groupLink(event.group), " now has " + rangeText(event.range)]],
  leader_changed: (event) =>
    event.to
      ? ["note", [nodeLink(event.to), " leads ", groupLink(event.group), event.from ? [" instead of ", nodeLink(event.from, true)] : ""]]
      : ["down", ["Nobody leads ", groupLink(event.group), event.from ? [", it was ", nodeLink(event.from, true)] : ""]],
  members_changed: (event) => ["note", ["Members of ", groupLink(event.group), " are ", nodeList(event.members, 5)]],
  node_state_changed: (event) => {
    if (!event.to) return ["note", ["Node ", nodeLink(event.node), " is forgotten"]];
    const [sign, word] = nodeState({ state: event.to });
    return [
      sign,
      [
        nodeLink(event.node),
        event.to === "unreachable" ? " does not answer" : " is " + (event.from && event.to === "alive" ? "alive again" : word),
      ],
    ];
  },
  operation_started: operationWords,
  operation_ended: operationWords,
  problem_began: (event) => [(CONDITIONS[event.problem] || ["weak"])[0], [PROBLEMS[event.problem] || event.problem, about(event)]],
  problem_ended: (event) => ["well", ["Over: " + (PROBLEMS[event.problem] || event.problem).toLowerCase(), about(event)]],
  reset: () => ["note", ["What came before is not known any more"]],
};
// Summaries that combine simultaneous events of one type into a single line.
const TOGETHER = {
  leader_changed: (list) => [
    list[0].to ? "note" : "down",
    [
      many(list.length, "group") + (list[0].to ? " have other leaders: " : " have no leader: "),
      groupList(list.map((event) => event.group)),
    ],
  ],
  node_state_changed: (list) => {
    const [sign, word] = nodeState({ state: list[0].to });
    const is = !list[0].to ? "are forgotten" : list[0].to === "unreachable" ? "do not answer" : "are " + word;
    return [sign, [many(list.length, "node") + " " + is + ": ", nodeList(list.map((event) => event.node))]];
  },
  problem_began: (list) => [
    (CONDITIONS[list[0].problem] || ["weak"])[0],
    [
      (PROBLEMS[list[0].problem] || list[0].problem) + " in " + many(list.length, "case") + ": ",
      listed(
        list.map((event) => (event.node ? nodeLink(event.node) : event.group ? groupLink(event.group) : "the ring")),
        3,
      ),
    ],
  ],
  problem_ended: (list) => [
    "well",
    ["Over in " + many(list.length, "case") + ": " + (PROBLEMS[list[0].problem] || list[0].problem).toLowerCase()],
  ],
  members_changed: (list) => ["note", [many(list.length, "group") + " have other members: ", groupList(list.map((event) => event.group))]],
  range_changed: (list) => ["note", [many(list.length, "group") + " have other ranges: ", groupList(list.map((event) => event.group))]],
};
