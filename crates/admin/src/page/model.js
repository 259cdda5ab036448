// The page's model of the cluster: indexed API responses and values derived from them.
const model = {
  ring: null,
  groups: [],
  group: new Map(),
  nodes: [],
  node: new Map(),
  health: new Map(),
  problems: [],
  teams: [],
  at: 0,
  scale: 1,
};
// The offset of the admin server's clock from the browser's clock. All displayed times use the server's clock.
let clockOffset = 0;
const now = () => Date.now() + clockOffset;

// Converts a hexadecimal position to a fraction of the ring, using its leading digits.
const share = (hex) => parseInt((hex + "0000000000000").slice(0, 13), 16) / 16 ** 13;
// The width assigned to a range within one partition, whose real width rounds to zero.
const MIN_WIDTH = 1e-9;
const width = (range) => (range.start === range.end ? 1 : (share(range.end) - share(range.start) + 1) % 1 || MIN_WIDTH);

// The severity class and the label of a group for each problem kind, most severe first.
const CONDITIONS = {
  no_majority: ["down", "no majority"],
  no_leader: ["down", "no leader"],
  overlap: ["down", "overlap"],
  stuck: ["warn", "stuck"],
  under_replicated: ["warn", "under-replicated"],
  stalled: ["warn", "stalled"],
  lagging: ["warn", "lagging"],
};
const SEVERITY = ["gap", "down", "warn", "moving", "note", "ok"];
const KINDS = Object.keys(CONDITIONS);

function updateModel(ring, nodes) {
  // If no node replied, keep showing the last known groups.
  const noContact = ring.groups.length === 0 && model.groups.length > 0;
  const members = noContact ? model.ring.groups : ring.groups;
  const of = new Map();
  for (const problem of ring.problems) {
    if (!problem.group) continue;
    if (of.has(problem.group)) of.get(problem.group).push(problem);
    else of.set(problem.group, [problem]);
  }
  model.noContact = noContact;
  model.ring = { ...ring, groups: members };
  model.problems = ring.problems;
  // Keep a node's last known addresses and zone if no reachable node reports them.
  for (const node of nodes) {
    const before = model.node.get(node.id);
    if (before && !node.peer) [node.peer, node.http, node.zone] = [before.peer, before.http, before.zone];
  }
  model.nodes = noContact && nodes.length === 0 ? model.nodes : nodes;
  model.node = new Map(model.nodes.map((node) => [node.id, node]));
  const copies = model.nodes.flatMap((node) => node.replicas.filter((replica) => replica.copy)),
    copying = new Set(copies.map((replica) => replica.group));
  const hosts = new Map();
  for (const node of model.nodes) {
    node.host = node.peer.replace(/:\d+$/, "");
    hosts.set(node.host, (hosts.get(node.host) || 0) + 1);
    node.leads = node.holds = node.bytes = 0;
  }
  for (const node of model.nodes) {
    // Include the port in the name if several nodes share a host.
    node.name = (hosts.get(node.host) > 1 ? node.peer : node.host) || node.id;
  }
  model.names = model.nodes.map((node) => node.name + node.zone).join();
  model.groups = members.map((group, index) => {
    group.index = index;
    // Keep the last known size of a group whose members are all unreachable.
    const before = model.group.get(group.id);
    if (before && !group.members.some((member) => member.reachable))
      [group.keys, group.bytes] = [before.keys, before.bytes];
    group.problems = of.get(group.id) || [];
    group.isMoving = Boolean(group.pending) || copying.has(group.id);
    group.from = share(group.range.start);
    group.width = width(group.range);
    const kind = group.problems.length && KINDS.find((kind) => group.problems.some((problem) => problem.kind === kind));
    [group.state, group.word] = noContact
      ? ["note", "unknown"]
      : kind
        ? CONDITIONS[kind]
        : group.isMoving
          ? ["moving", group.pending ? "moving" : "copying"]
          : ["ok", "healthy"];
    for (const member of group.members) {
      const node = model.node.get(member.node);
      if (!node) continue;
      node.holds += 1;
      node.bytes += group.bytes;
      if (member.node === group.leader) node.leads += 1;
    }
    return group;
  });
  model.group = new Map(model.groups.map((group) => [group.id, group]));
  layOut(model.groups);
}
// A group is drawn at least this fraction as wide as its share of the data, because a large partition has no width.
const DATA_WIDTH = 0.25;
// Sets each group's place in the ring diagram. Widened groups shrink all others by the factor `model.scale`.
/** @type {(groups: {from: number, width: number, bytes: number, drawn?: object}[]) => void} */
function layOut(groups) {
  const total = groups.reduce((sum, group) => sum + group.bytes, 0) || 1,
    extras = groups.map((group) => Math.max(0, (DATA_WIDTH * group.bytes) / total - group.width));
  model.scale = 1 / extras.reduce((sum, extra) => sum + extra, 1);
  let shift = 0;
  for (const [index, group] of groups.entries()) {
    group.drawn = { from: (group.from + shift) * model.scale, width: (group.width + extras[index]) * model.scale };
    shift += extras[index];
  }
}

const neighbour = (group, step) => model.groups[(group.index + step + model.groups.length) % model.groups.length];
const NODE_STATES = {
  alive: ["ok", "alive"],
  joining: ["note", "joining"],
  draining: ["moving", "draining"],
  drained: ["note", "drained"],
  suspect: ["warn", "suspect"],
  unreachable: ["warn", "unreachable"],
  dead: ["down", "dead"],
};
const nodeState = (node) =>
  node.degraded && node.state === "alive" ? ["warn", "degraded"] : NODE_STATES[node.state] || ["note", node.state];
