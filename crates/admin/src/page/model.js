// The page's model of the cluster: indexed API responses and values derived from them.
const known = { ring: null, groups: [], group: new Map(), nodes: [], node: new Map(), health: new Map(), problems: [], at: 0 };
// The offset of the admin server's clock from the browser's clock. All displayed times use the server's clock.
let ahead = 0;
const now = () => Date.now() + ahead;

// Converts a hexadecimal position to a fraction of the ring, using its leading digits.
const share = (hex) => parseInt((hex + "0000000000000").slice(0, 13), 16) / 16 ** 13;
// The width assigned to a range within one partition, whose real width rounds to zero.
const LEAST = 1e-9;
const width = (range) => (range.start === range.end ? 1 : (share(range.end) - share(range.start) + 1) % 1 || LEAST);

// The severity class and the label of a group for each problem kind, most severe first.
const CONDITIONS = {
  no_majority: ["down", "no majority"],
  no_leader: ["down", "no leader"],
  overlap: ["down", "claimed twice"],
  stuck: ["weak", "held up"],
  under_replicated: ["weak", "member missing"],
  lagging: ["weak", "lagging"],
};
const WORST = ["gap", "down", "weak", "moving", "note", "well"];
const KINDS = Object.keys(CONDITIONS);

function learn(ring, nodes) {
  // If no node replied, keep showing the last known groups.
  const isBlind = ring.groups.length === 0 && known.groups.length > 0;
  const members = isBlind ? known.ring.groups : ring.groups;
  const of = new Map();
  for (const problem of ring.problems) {
    if (!problem.group) continue;
    if (of.has(problem.group)) of.get(problem.group).push(problem);
    else of.set(problem.group, [problem]);
  }
  known.isBlind = isBlind;
  known.ring = { ...ring, groups: members };
  known.problems = ring.problems;
  // Keep a node's last known addresses and zone if no reachable node reports them.
  for (const node of nodes) {
    const before = known.node.get(node.id);
    if (before && !node.peer) [node.peer, node.http, node.zone] = [before.peer, before.http, before.zone];
  }
  known.nodes = isBlind && nodes.length === 0 ? known.nodes : nodes;
  known.node = new Map(known.nodes.map((node) => [node.id, node]));
  const hosts = new Map();
  for (const node of known.nodes) {
    node.host = node.peer.replace(/:\d+$/, "");
    hosts.set(node.host, (hosts.get(node.host) || 0) + 1);
    node.leads = node.holds = node.bytes = 0;
  }
  for (const node of known.nodes) {
    // Include the port in the name if several nodes share a host.
    node.name = (hosts.get(node.host) > 1 ? node.peer : node.host) || node.id;
  }
  known.names = known.nodes.map((node) => node.name + node.zone).join();
  known.groups = members.map((group, index) => {
    group.index = index;
    // Keep the last known size of a group whose members are all unreachable.
    const before = known.group.get(group.id);
    if (before && !group.members.some((member) => member.reachable)) [group.keys, group.bytes] = [before.keys, before.bytes];
    group.problems = of.get(group.id) || [];
    group.from = share(group.range.start);
    group.width = width(group.range);
    const kind = group.problems.length && KINDS.find((kind) => group.problems.some((problem) => problem.kind === kind));
    [group.state, group.word] = isBlind
      ? ["note", "not known"]
      : kind
        ? CONDITIONS[kind]
        : group.pending
          ? ["moving", "moving"]
          : ["well", "well"];
    for (const member of group.members) {
      const node = known.node.get(member.node);
      if (!node) continue;
      node.holds += 1;
      node.bytes += group.bytes;
      if (member.node === group.leader) node.leads += 1;
    }
    return group;
  });
  known.group = new Map(known.groups.map((group) => [group.id, group]));
}

const neighbour = (group, step) => known.groups[(group.index + step + known.groups.length) % known.groups.length];
const NODE_STATES = {
  alive: ["well", "alive"],
  joining: ["note", "joining"],
  draining: ["moving", "draining"],
  drained: ["note", "drained"],
  suspect: ["weak", "suspected"],
  unreachable: ["weak", "does not answer"],
  dead: ["down", "dead"],
};
const nodeState = (node) => NODE_STATES[node.state] || ["note", node.state];
