// The problem list. Problems with the same cause form one finding, with its location, age, impact and suggested action.
// Findings are sorted by severity.
const REDUCED_REDUNDANCY = "None for groups that still have a majority. Another failure may cause an outage.";
const FINDINGS = {
  no_contact: {
    level: "down",
    title: (all) => (all.length > 1 ? "These addresses are unreachable" : "No node replied"),
    impact: "Unknown. If the nodes are down, all keys are unavailable.",
    action: () => [
      "Start the nodes. If they are running, check ",
      code("cluster.seeds"),
      " and ",
      code("cluster.name"),
      " of the admin server.",
    ],
  },
  gap: {
    level: "gap",
    title: (all) => plural(all.length, "key range has", "key ranges have") + " no owner",
    impact: "The affected keys are unavailable.",
    action: () => ["Start the unreachable nodes, which may host the owner."],
  },
  no_majority: {
    level: "down",
    title: (all, groups) => plural(groups.length, "group has", "groups have") + " lost quorum",
    impact: "The affected keys are unavailable.",
    action: (groups, missing) => [
      "Start ",
      missing.length ? nodeList(missing) : "the missing nodes",
      " with their data. Only if the nodes are permanently lost: ",
      code("scatterctl recover " + groups[0] + " --dry-run"),
    ],
  },
  overlap: {
    level: "down",
    title: (all) => "Two groups claim the same keys" + (all.length > 1 ? ", in " + plural(all.length, "place") : ""),
    impact: "The groups may return different values for a key.",
    action: () => ["Wait until both groups have applied their last operation. See the timeline."],
  },
  no_leader: {
    level: "down",
    title: (all, groups) => "No leader in " + plural(groups.length, "group"),
    impact: "Requests wait for an election, usually for less than a second.",
    action: () => ["If this persists, open the group and check its members."],
  },
  disk_full: {
    level: "down",
    title: (all) => (all.length === 1 ? "A disk is full" : plural(all.length, "disk") + " are full"),
    impact: "A group rejects writes if most of its members are full. Reads and deletes still work.",
    action: () => spaceAdvice("Free disk space, or drain the node to move its replicas."),
  },
  team_full: {
    level: "warn",
    title: (all) => plural(all.length, "team is", "teams are") + " full",
    impact: "Writes that add data get 507. Reads and deletes still work.",
    action: () => ["Delete keys, or raise the quota in the auth file. See ", code("scatterctl usage --all"), "."],
  },
  dead: {
    level: "warn",
    title: (all) => plural(all.length, "node is", "nodes are") + " dead",
    impact: REDUCED_REDUNDANCY,
    action: () => [
      "Restart the nodes. Otherwise spare nodes take over their replicas automatically, after " +
        replacementDelay() +
        ". Remove a permanently lost node to start that now.",
    ],
  },
  superseded: {
    level: "warn",
    title: (all) => plural(all.length, "node has", "nodes have") + " been replaced at the same address",
    impact: REDUCED_REDUNDANCY,
    action: () => ["After a disk loss, groups drop the old node ID within seconds. Otherwise remove the old node."],
  },
  unreachable: {
    level: "warn",
    title: (all) => plural(all.length, "node is", "nodes are") + " unreachable",
    impact: REDUCED_REDUNDANCY,
    action: () => ["Restart the nodes or fix the network. Nodes that stay down are replaced automatically."],
  },
  stuck: {
    level: "warn",
    title: (all, groups) => "An operation is stuck in " + plural(groups.length, "group"),
    impact: "Requests for the moving keys may get 503.",
    action: () => ["The operation resumes when both groups have a majority. Check their members."],
  },
  under_replicated: {
    level: "warn",
    title: (all, groups) => plural(groups.length, "group is", "groups are") + " under-replicated",
    impact: "None yet. Further failures may make the keys unavailable.",
    action: () => ["Members are added automatically. If that is blocked, the timeline shows why."],
  },
  disk_low: {
    level: "warn",
    title: (all) => plural(all.length, "disk is", "disks are") + " nearly full",
    impact: "None yet. A node with a full disk rejects writes.",
    action: () => spaceAdvice("Enlarge the disk, add nodes, or drain the node."),
  },
  degraded: {
    level: "warn",
    title: (all) => plural(all.length, "node is", "nodes are") + " degraded",
    impact: "Other nodes take over the leaderships and reads. If one of them fails, requests become slow.",
    action: () => ["Fix the slow resource, or drain the node. It gets work back after it has recovered."],
  },
  stalled: {
    level: "warn",
    title: (all) => plural(all.length, "node makes", "nodes make") + " no progress",
    impact: "Writes may stop if another node does.",
    action: () => ["Stop no other node. Check this node's disk and network."],
  },
  lagging: {
    level: "warn",
    title: (all) => plural(all.length, "member is", "members are") + " lagging",
    impact: "None, but the member must catch up before it can take over.",
    action: () => ["If the lag does not shrink, check the member's disk and network."],
  },
  restore_point: {
    level: "warn",
    title: () => "The restore point is overdue",
    impact: "A restore would lose all writes since the last restore point.",
    action: () => ["Restart ", code("scatterctl backup follow"), ", or end it with ", code("backup unfollow"), "."],
  },
  waiting: {
    level: "note",
    title: (all) => plural(all.length, "node reports", "nodes report") + " a problem",
    impact: "None while other nodes serve the keys.",
    action: () => ["Fix the reported cause."],
  },
  seed_down: {
    level: "note",
    title: (all) => plural(all.length, "seed is", "seeds are") + " unreachable",
    impact: "None, but the admin server may not find the cluster after a restart.",
    action: () => ["Set ", code("cluster.seeds"), " of the admin server to running nodes."],
  },
  incomplete: {
    level: "warn",
    title: () => "The node poll timed out",
    impact: "None, but this list may be incomplete.",
    action: () => ["If this recurs, increase the timeout (", code("admin.survey_ms"), ")."],
  },
  certificate: {
    level: "warn",
    title: (all) => plural(all.length, "certificate needs", "certificates need") + " renewal",
    impact: "None until expiry. The server then cannot open or accept connections.",
    action: () => ["Issue a new certificate with ", code("scatterctl certs sign"), ". No restart is needed."],
  },
  files_not_taken: {
    level: "warn",
    title: (all) => plural(all.length, "security file") + " failed to reload",
    impact: "The previous certificates and users stay in effect. A restart would fail.",
    action: () => ["Fix the file. It is reloaded within ten seconds."],
  },
  unprotected: {
    level: "warn",
    title: (all) => plural(all.length, "server is", "servers are") + " unprotected",
    impact: "Anyone with network access can read and change all data.",
    action: () => ["Enable TLS and authentication with a rolling restart. See ", code("docs/how-to/secure.md"), "."],
  },
};
/** @type {() => string} */
function replacementDelay() {
  const delay = [...model.health.values()].find((node) => node.settings)?.settings["policy.replace_dead_after_ms"];
  return delay ? span(delay) : "5 min by default";
}
/** @type {(health: {disk?: {bytes: number, available_bytes: number}}) => boolean} */
const isLow = ({ disk }) => Boolean(disk) && disk.available_bytes < disk.bytes / 10;
// A drain needs another node with room.
/** @type {(withRoom: string) => unknown[]} */
const spaceAdvice = (withRoom) => [
  [...model.health.values()].every((node) => node.disk_full || isLow(node))
    ? "Delete keys, enlarge the disks, or add nodes."
    : withRoom,
  " To see who uses the space: ",
  code("scatterctl usage --all"),
];
const UNKNOWN_FINDING = {
  level: "warn",
  title: (all) => all[0].text,
  impact: "Unknown.",
  action: () => ["See ", code("scatterctl doctor"), "."],
};

// Returns the kind of finding for a problem, or null if another finding already covers the problem.
function findingKind(problem) {
  const group = problem.group && model.group.get(problem.group),
    is = (kind) => group.problems.some((one) => one.kind === kind);
  switch (problem.kind) {
    case "no_ring":
      return "no_contact";
    case "no_leader":
      return group && is("no_majority") ? null : "no_leader";
    // Under-replication caused by an unreachable node is reported under that node.
    case "under_replicated":
      return group && group.members.some((member) => !member.reachable) ? null : "under_replicated";
    case "unreachable": {
      if (model.problems.some((one) => one.kind === "no_ring")) return "no_contact";
      if (!problem.node) return "seed_down";
      const node = model.node.get(problem.node);
      const answersThere = (other) => other.peer === node.peer && !["dead", "unreachable"].includes(other.state);
      if (node && node.peer && model.nodes.some(answersThere)) return "superseded";
      return node && node.state === "dead" ? "dead" : "unreachable";
    }
    default:
      return problem.kind;
  }
}
function findings() {
  const found = new Map();
  const add = (kind, problem) => {
    if (!kind) return;
    if (found.has(kind)) found.get(kind).push(problem);
    else found.set(kind, [problem]);
  };
  for (const problem of model.problems) add(findingKind(problem), problem);
  for (const [id, health] of model.health) {
    add(health.disk_full ? "disk_full" : isLow(health) ? "disk_low" : null, { node: id });
    if (health.problem) add("waiting", { node: id, text: health.problem });
  }
  for (const { id, degraded } of model.nodes) if (degraded) add("degraded", { node: id, text: degradedText(degraded) });
  for (const team of model.teams) if (team.used_permille >= 1000) add("team_full", { team: team.team });
  if (isOverdue(model.backups)) {
    const point = model.backups.last_restore_point;
    add("restore_point", { text: "the last one is from " + timeText(point.time_ms), since_ms: point.due_ms });
  }
  const order = Object.keys(FINDINGS),
    place = (kind) => (order.indexOf(kind) + order.length) % order.length;
  return [...found]
    .sort((a, b) => place(a[0]) - place(b[0]))
    .map(([kind, problems]) => {
      const groups = [...new Set(problems.map((problem) => problem.group).filter(Boolean))];
      const nodes = [...new Set(problems.map((problem) => problem.node).filter(Boolean))];
      const times = problems.map((problem) => problem.since_ms).filter(Boolean);
      return {
        kind,
        problems,
        groups,
        nodes,
        since: times.length ? Math.min(...times) : null,
        ...(FINDINGS[kind] || UNKNOWN_FINDING),
      };
    });
}
// Returns the unreachable members of the groups, starting with the node that affects the most groups.
function missingOf(groups) {
  const missing = new Map();
  for (const id of groups) {
    for (const member of (model.group.get(id) || { members: [] }).members)
      if (!member.reachable) missing.set(member.node, (missing.get(member.node) || 0) + 1);
  }
  return [...missing].sort((a, b) => b[1] - a[1]).map(([node]) => node);
}
// Describes the nodes, groups or ranges that a finding affects.
function locationOf(finding) {
  const { kind, groups, nodes, problems } = finding,
    part = groups.reduce((sum, id) => sum + (model.group.get(id) || { width: 0 }).width, 0);
  if (kind === "no_contact") {
    const tried = problems
      .filter((problem) => problem.kind !== "no_ring")
      .map((problem) => make("li", null, linkify(capital(problem.text))));
    if (tried.length > 8) tried.splice(6, Infinity, make("li", null, "and " + plural(tried.length - 6, "other")));
    return tried.length ? make("ul", null, tried) : "No known node or seed replied.";
  }
  if (kind === "team_full")
    return listed(
      problems.map(({ team }) => code(team)),
      8,
    );
  if (kind === "degraded")
    return listed(
      problems.map(({ node, text }) => [nodeLink(node), ": ", text]),
      3,
    );
  if (["certificate", "files_not_taken", "unprotected"].includes(kind))
    return [
      linkify(capital(problems[0].text)),
      problems.length > 1 && " – and " + plural(problems.length - 1, "other"),
    ];
  if (nodes.length) {
    const touched = model.groups.filter((group) => group.members.some((member) => nodes.includes(member.node))).length;
    const text =
      kind === "waiting"
        ? [": ", problems[0].text]
        : touched
          ? [" – " + plural(touched, "group has", "groups have") + " members there"]
          : [];
    return [nodeList(nodes, 4), text];
  }
  if (groups.length) return [groupList(groups), " – " + percent(part) + " of the ring"];
  return listed(
    problems.map((problem, index) => linkify(index ? problem.text : capital(problem.text))),
    3,
  );
}

// True if the reachable voters with free disk space are not a majority.
function lacksSpace(group, full) {
  const voters = group.members.filter((member) => member.role !== "learner");
  return voters.filter((member) => member.reachable && !full.includes(member.node)).length * 2 <= voters.length;
}

// Returns the cluster's overall severity and headline.
function headline(all, isGone) {
  const has = (level) => all.some((one) => one.level === level && one.kind !== "disk_full");
  if (isGone) return ["down", "The admin server is unreachable"];
  if (all.some((one) => one.kind === "no_contact"))
    return ["down", model.noContact ? "Lost contact with all nodes" : "No node of this cluster is reachable"];
  if (has("down") || has("gap")) {
    const lost = [...model.groups.filter((group) => group.state === "down"), ...gaps()].reduce(
      (sum, part) => sum + part.width,
      0,
    );
    if (lost > 0.9999) return ["down", "All keys are unavailable"];
    return ["down", "Some keys are unavailable" + (lost ? ": " + percent(lost) + " of the ring" : "")];
  }
  const full = all.find((one) => one.kind === "disk_full");
  if (full && model.groups.some((group) => lacksSpace(group, full.nodes)))
    return ["down", "Writes are rejected: disks are full"];
  const teams = all.find((one) => one.kind === "team_full")?.problems.map(({ team }) => team);
  if (teams)
    return ["warn", `All keys are available, but ${listed(teams, 2).join("")} ${teams[1] ? "are" : "is"} full`];
  return full || has("warn") ? ["warn", "All keys are available, with warnings"] : ["ok", "The cluster is healthy"];
}

// Returns a finding's link target: a node, a group, a ring segment or the filtered group table.
function linkFor({ kind, groups, nodes }) {
  if (nodes.length) return "#node/" + nodes[0];
  if (groups.length > 1) return "#find/" + encodeURIComponent((CONDITIONS[kind] || ["", groups[0]])[1]);
  if (groups.length) return "#group/" + groups[0];
  const hole = kind === "gap" && arcs().find((arc) => arc.parts.some((part) => part.state === "gap"));
  return hole ? "#arc/" + hole.from + "-" + hole.until : null;
}

/** @type {(report?: {at_ms: number, last_restore_point?: {due_ms: number | null} | null}) => boolean} */
const isOverdue = (report) => report?.at_ms > (report?.last_restore_point?.due_ms ?? Infinity);
// The report is undefined until a node has replied. Restore points are more frequent than reports, so their age is
// that at the time of the report.
function backupText(report = {}) {
  const { last_backup: backup, last_restore_point: point, at_ms } = report;
  const text = backup
    ? `Last backup ${span(now() - backup.time_ms)} ago · ${plural(backup.keys, "key")} · ${bytes(backup.bytes)}`
    : "No backup recorded";
  if (!point) return backup === undefined ? "" : text;
  return `Last restore point ${span(at_ms - point.time_ms)} ago${isOverdue(report) ? " (overdue)" : ""} · ${text}`;
}

function showProblems(isGone) {
  const all = findings(),
    [sign, words] = headline(all, isGone);
  put(by("state"), words);
  by("summary").className = "card " + sign;
  showOne(by("sign"), sign, () => icon(sign));
  document.title = { down: "✕ ", warn: "! ", ok: "" }[sign] + "Scatter " + model.ring.cluster;
  const zones = new Set(model.nodes.map((node) => node.zone)).size,
    sum = (name) => model.groups.reduce((all, group) => all + group[name], 0);
  const moving = model.groups.filter((group) => group.isMoving).length;
  document.body.classList.toggle("empty", model.groups.length === 0);
  put(
    by("totals"),
    model.groups.length === 0
      ? "No groups are known."
      : [
          plural(model.groups.length, "group"),
          plural(model.nodes.length, "node") + " in " + plural(zones, "zone"),
          bytes(sum("bytes")),
          count(sum("ops_per_second")) + " operations/s",
          moving && plural(moving, "group") + " moving",
        ]
          .filter(Boolean)
          .join(" · "),
  );
  put(by("backup"), backupText(model.backups));
  show(
    by("problems"),
    all.map((one) => {
      const missing = one.kind === "no_majority" ? missingOf(one.groups) : [];
      return {
        key: one.kind,
        signature: JSON.stringify([
          one.problems,
          missing,
          one.since && span(now() - one.since),
          model.groups.length,
          model.nodes.length,
          replacementDelay(),
          spaceAdvice("")[0],
        ]),
        build: () =>
          make(
            "li",
            { class: one.level },
            make(
              "div",
              { class: "what" },
              icon(one.level),
              make("a", { href: linkFor(one), class: "title" }, one.title(one.problems, one.groups)),
              make("div", null, locationOf(one)),
              one.groups.length > 4 && make("a", { href: linkFor(one) }, "Show all " + count(one.groups.length)),
            ),
            make(
              "dl",
              null,
              fact(
                "Since",
                one.since
                  ? [timeText(one.since), make("small", { class: "block" }, span(now() - one.since))]
                  : "unknown",
              ),
              fact("Impact", one.impact),
              fact("Action", one.action(one.groups, missing)),
            ),
          ),
      };
    }),
  );
}
