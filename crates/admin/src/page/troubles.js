// The problem list. Problems with the same cause form one finding, with its location, age, impact and suggested action.
// Findings are sorted by severity.
const TROUBLES = {
  silent: {
    grade: "down",
    title: (all) => (all.length > 1 ? "These addresses were asked" : "Nobody who was asked answered"),
    notice: "The admin program cannot tell. If the nodes are down, nothing can be read or written.",
    todo: () => ["Start the nodes. If they run, check ", code("cluster.seeds"), " and ", code("cluster.name"), " of the admin program."],
  },
  gap: {
    grade: "gap",
    title: (all) => (all.length === 1 ? "Nobody owns a part of the ring" : many(all.length, "part") + " of the ring have no owner"),
    notice: "Keys that lie there can be neither read nor written.",
    todo: () => ["A group whose nodes are all away may own it: start the nodes that do not answer."],
  },
  no_majority: {
    grade: "down",
    title: (all, groups) => many(groups.length, "group has", "groups have") + " lost the majority",
    notice: "Their keys can be neither read nor written.",
    todo: (groups, missing) => [
      "Start ",
      missing.length ? nodeList(missing) : "the nodes that are missing",
      " with their data. Only if they are gone for good: ",
      code("scatterctl recover " + groups[0] + " --dry-run"),
    ],
  },
  overlap: {
    grade: "down",
    title: (all) => "Two groups claim the same keys" + (all.length > 1 ? ", in " + many(all.length, "place") : ""),
    notice: "They may answer differently for the same key.",
    todo: () => ["It is over when both have heard of the last operation between them. What happened last is below."],
  },
  no_leader: {
    grade: "down",
    title: (all, groups) => "Nobody leads " + many(groups.length, "group"),
    notice: "Reads and writes of their keys wait until somebody leads, usually for less than a second.",
    todo: () => ["If it lasts, open the group and see how its members stand."],
  },
  disk_full: {
    grade: "down",
    title: (all) => (all.length === 1 ? "A disk is full" : many(all.length, "disk") + " are full"),
    notice: "Writes are refused in groups most of whose members have no room. Reading and deleting work.",
    todo: () => ["Make room there, or drain the node: others then take over what it holds."],
  },
  dead: {
    grade: "weak",
    title: (all) => many(all.length, "node is", "nodes are") + " dead",
    notice: "Nothing, where a majority of each group is left. One more loss may stop groups.",
    todo: () => ["Start them again. One that will not come back: open it and remove it, and another takes its place at once."],
  },
  superseded: {
    grade: "weak",
    title: (all) => many(all.length, "node has", "nodes have") + " another node at the same address",
    notice: "Nothing, where a majority of each group is left. One more loss may stop groups.",
    todo: () => ["After a lost disk the groups replace the old id within seconds. If it stays, open it and remove it."],
  },
  unreachable: {
    grade: "weak",
    title: (all) => many(all.length, "node does", "nodes do") + " not answer",
    notice: "Nothing, where a majority of each group is left. One more loss may stop groups.",
    todo: () => ["Start what is down, or mend the network. Others take the place of what stays away by themselves."],
  },
  stuck: {
    grade: "weak",
    title: (all, groups) => "An operation holds up " + many(groups.length, "group"),
    notice: "Keys that are about to move may answer 503.",
    todo: () => ["It goes on by itself once a majority of both groups answers. Open the group and see who is missing."],
  },
  under_replicated: {
    grade: "weak",
    title: (all, groups) => many(groups.length, "group has", "groups have") + " fewer members than they should",
    notice: "Nothing yet. If more members are lost, their keys can be neither read nor written.",
    todo: () => ["Others come in by themselves. If none does, the time line says what that waits for."],
  },
  disk_low: {
    grade: "weak",
    title: (all) => many(all.length, "disk is", "disks are") + " nearly full",
    notice: "Nothing yet. A node whose disk is full refuses writes.",
    todo: () => ["Enlarge the disk, add nodes, or drain this one."],
  },
  lagging: {
    grade: "weak",
    title: (all) => many(all.length, "member is", "members are") + " far behind",
    notice: "Nothing. It cannot take over from others before it has caught up.",
    todo: () => ["See whether the distance shrinks; if not, its disk or its network is too slow."],
  },
  waiting: {
    grade: "note",
    title: (all) => many(all.length, "node has", "nodes have") + " something to say",
    notice: "Nothing, while others serve what it should.",
    todo: () => ["See to what it waits for."],
  },
  silent_seed: {
    grade: "note",
    title: (all) => many(all.length, "seed does", "seeds do") + " not answer",
    notice: "Nothing. After a restart the admin program may not find the cluster.",
    todo: () => ["Give ", code("cluster.seeds"), " of the admin program peer addresses of nodes that run."],
  },
  incomplete: {
    grade: "weak",
    title: () => "Not every node was asked in time",
    notice: "Nothing; but something may be wrong that is not told here.",
    todo: () => ["If this comes again, give the nodes longer to answer (", code("admin.survey_ms"), ")."],
  },
  certificate: {
    grade: "weak",
    title: (all) => many(all.length, "certificate is", "certificates are") + " to be replaced",
    notice: "Nothing until one ends. From then on its program makes and takes no new connection.",
    todo: () => ["Put a new one in its place, as ", code("scatterctl certs sign"), " makes it. No restart is needed."],
  },
  files_not_taken: {
    grade: "weak",
    title: (all) => (all.length === 1 ? "A file for security is" : count(all.length) + " files for security are") + " not taken",
    notice: "The earlier certificates and callers hold. With these files the program would not start again.",
    todo: () => ["Mend the file. It is read again within ten seconds."],
  },
  unprotected: {
    grade: "weak",
    title: (all) => many(all.length, "program stands", "programs stand") + " open to the network",
    notice: "Anybody who reaches them can read and change all data.",
    todo: () => ["Turn TLS and callers on, one restart at a time, as ", code("docs/how-to/secure.md"), " tells."],
  },
};
const other = {
  grade: "weak",
  title: (all) => all[0].text,
  notice: "This page does not know this kind of problem.",
  todo: () => ["See ", code("scatterctl doctor"), "."],
};

// Returns the kind of finding for a problem, or null if another finding already covers the problem.
function troubleOf(problem) {
  const group = problem.group && known.group.get(problem.group),
    is = (kind) => group.problems.some((one) => one.kind === kind);
  switch (problem.kind) {
    case "no_ring":
      return "silent";
    case "no_leader":
      return group && is("no_majority") ? null : "no_leader";
    // Under-replication caused by an unreachable node is reported under that node.
    case "under_replicated":
      return group && group.members.some((member) => !member.reachable) ? null : "under_replicated";
    case "unreachable": {
      if (known.problems.some((one) => one.kind === "no_ring")) return "silent";
      if (!problem.node) return "silent_seed";
      const node = known.node.get(problem.node);
      const answersThere = (other) => other.peer === node.peer && !["dead", "unreachable"].includes(other.state);
      if (node && node.peer && known.nodes.some(answersThere)) return "superseded";
      return node && node.state === "dead" ? "dead" : "unreachable";
    }
    default:
      return problem.kind;
  }
}
function troubles() {
  const found = new Map();
  const add = (kind, problem) => {
    if (!kind) return;
    if (found.has(kind)) found.get(kind).push(problem);
    else found.set(kind, [problem]);
  };
  for (const problem of known.problems) add(troubleOf(problem), problem);
  for (const [id, told] of known.health) {
    const low = told.disk && told.disk.available_bytes < told.disk.bytes / 10;
    add(told.disk_full ? "disk_full" : low ? "disk_low" : null, { node: id });
    if (told.problem) add("waiting", { node: id, text: told.problem });
  }
  const order = Object.keys(TROUBLES),
    place = (kind) => (order.indexOf(kind) + order.length) % order.length;
  return [...found]
    .sort((a, b) => place(a[0]) - place(b[0]))
    .map(([kind, problems]) => {
      const groups = [...new Set(problems.map((problem) => problem.group).filter(Boolean))];
      const nodes = [...new Set(problems.map((problem) => problem.node).filter(Boolean))];
      const times = problems.map((problem) => problem.since_ms).filter(Boolean);
      return { kind, problems, groups, nodes, since: times.length ? Math.min(...times) : null, ...(TROUBLES[kind] || other) };
    });
}
// Returns the unreachable members of the groups, starting with the node that affects the most groups.
function missingOf(groups) {
  const missing = new Map();
  for (const id of groups) {
    for (const member of (known.group.get(id) || { members: [] }).members)
      if (!member.reachable) missing.set(member.node, (missing.get(member.node) || 0) + 1);
  }
  return [...missing].sort((a, b) => b[1] - a[1]).map(([node]) => node);
}
// Describes the nodes, groups or ranges that a finding affects.
function whereOf(trouble) {
  const { kind, groups, nodes, problems } = trouble,
    part = groups.reduce((sum, id) => sum + (known.group.get(id) || { width: 0 }).width, 0);
  if (kind === "silent") {
    const asked = problems.filter((problem) => problem.kind !== "no_ring").map((problem) => make("li", null, named(capital(problem.text))));
    if (asked.length > 8) asked.splice(6, Infinity, make("li", null, "and " + many(asked.length - 6, "other")));
    return asked.length ? make("ul", null, asked) : "No node that is known, and no seed.";
  }
  if (["certificate", "files_not_taken", "unprotected"].includes(kind))
    return [named(capital(problems[0].text)), problems.length > 1 && " – and " + many(problems.length - 1, "other")];
  if (nodes.length) {
    const touched = known.groups.filter((group) => group.members.some((member) => nodes.includes(member.node))).length;
    const text =
      kind === "waiting" ? [": ", problems[0].text] : touched ? [" – " + many(touched, "group has", "groups have") + " members there"] : [];
    return [nodeList(nodes, 4), text];
  }
  if (groups.length) return [groupList(groups), " – " + percent(part) + " of the ring"];
  return listed(
    problems.map((problem, index) => named(index ? problem.text : capital(problem.text))),
    3,
  );
}

// True if the reachable voters with free disk space are not a majority.
function lacksRoom(group, full) {
  const voters = group.members.filter((member) => member.role !== "learner");
  return voters.filter((member) => member.reachable && !full.includes(member.node)).length * 2 <= voters.length;
}

// Returns the cluster's overall severity and headline.
function headline(all, isGone) {
  const has = (grade) => all.some((one) => one.grade === grade && one.kind !== "disk_full");
  if (isGone) return ["down", "The admin program does not answer"];
  if (all.some((one) => one.kind === "silent"))
    return ["down", known.isBlind ? "No node answers any more" : "No node of this cluster answers"];
  if (has("down") || has("gap")) {
    const lost = [...known.groups.filter((group) => group.state === "down"), ...gaps()].reduce((sum, part) => sum + part.width, 0);
    if (lost > 0.9999) return ["down", "No key can be served"];
    return ["down", "Part of the keys cannot be served" + (lost ? ": " + percent(lost) + " of the ring" : "")];
  }
  const full = all.find((one) => one.kind === "disk_full");
  if (full && known.groups.some((group) => lacksRoom(group, full.nodes))) return ["down", "Writes are refused for lack of room"];
  return full || has("weak") ? ["weak", "All keys are served, but something needs care"] : ["well", "All is well"];
}

// Returns a finding's link target: a node, a group, a ring segment or the filtered group table.
function wayTo({ kind, groups, nodes }) {
  if (nodes.length) return "#node/" + nodes[0];
  if (groups.length > 1) return "#find/" + encodeURIComponent((CONDITIONS[kind] || ["", groups[0]])[1]);
  if (groups.length) return "#group/" + groups[0];
  const torn = kind === "gap" && arcs().find((arc) => arc.parts.some((part) => part.state === "gap"));
  return torn ? "#arc/" + torn.from + "-" + torn.until : null;
}

function showTroubles(isGone) {
  const all = troubles(),
    [sign, words] = headline(all, isGone);
  put(by("state"), words);
  by("verdict").className = "card " + sign;
  showOne(by("sign"), sign, () => icon(sign));
  document.title = { down: "✕ ", weak: "! ", well: "" }[sign] + "Scatter " + known.ring.cluster;
  const zones = new Set(known.nodes.map((node) => node.zone)).size,
    sum = (name) => known.groups.reduce((all, group) => all + group[name], 0);
  const moving = known.groups.filter((group) => group.pending).length;
  document.body.classList.toggle("empty", known.groups.length === 0);
  put(
    by("totals"),
    known.groups.length === 0
      ? "Nothing is known of its groups."
      : [
          many(known.groups.length, "group"),
          many(known.nodes.length, "node") + " in " + many(zones, "zone"),
          bytes(sum("bytes")),
          count(sum("ops_per_second")) + " operations/s",
          moving && many(moving, "group") + " moving",
        ]
          .filter(Boolean)
          .join(" · "),
  );
  show(
    by("troubles"),
    all.map((one) => {
      const missing = one.kind === "no_majority" ? missingOf(one.groups) : [];
      return {
        key: one.kind,
        sign: JSON.stringify([one.problems, missing, one.since && span(now() - one.since), known.groups.length, known.nodes.length]),
        build: () =>
          make(
            "li",
            { class: one.grade },
            make(
              "div",
              { class: "what" },
              icon(one.grade),
              make("a", { href: wayTo(one), class: "title" }, one.title(one.problems, one.groups)),
              make("div", null, whereOf(one)),
              one.groups.length > 4 && make("a", { href: wayTo(one) }, "Show all " + count(one.groups.length)),
            ),
            make(
              "dl",
              null,
              make(
                "div",
                null,
                make("dt", null, "Since"),
                make("dd", null, one.since ? [moment(one.since), make("small", { class: "block" }, span(now() - one.since))] : "not known"),
              ),
              make("div", null, make("dt", null, "Users notice"), make("dd", null, one.notice)),
              make("div", null, make("dt", null, "What to do"), make("dd", null, one.todo(one.groups, missing))),
            ),
          ),
      };
    }),
  );
}
