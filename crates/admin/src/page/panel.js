// The detail panel for a group, a node or a ring segment. The selection is stored in the URL fragment, so Back closes
// the panel and the URL can be shared.
let opened = "",
  opener = null,
  detail = null;
const section = (title, ...content) => make("section", null, make("h3", null, title), ...content);

// Filters the group table by a search term.
function find(word) {
  const input = by("groups").querySelector("input");
  TABLES.groups.search = input.value = word;
  showTable("groups");
  by("groups").scrollIntoView();
  input.focus({ preventScroll: true });
}
function route() {
  const [kind, id = ""] = location.hash.slice(1).split("/").map(decodeURIComponent);
  const wanted = ["group", "node", "arc"].includes(kind) && id ? kind + "/" + id : "";
  if (kind === "find") opener = null;
  if (wanted === opened) return kind === "find" ? find(id) : showPanel();
  if (!opened) opener = document.activeElement;
  opened = wanted;
  detail = null;
  by("panel").hidden = !opened;
  document.body.classList.toggle("beside", Boolean(opened));
  by("panel-body").replaceChildren(
    ...["top", "actions", "history"].map((part) => make("div", { id: "panel-" + part })),
  );
  if (kind === "find") return find(id);
  if (!opened) return opener && opener.isConnected && opener.focus({ preventScroll: true });
  showPanel();
  by("panel").scrollTop = 0;
  by("panel-title").focus({ preventScroll: true });
  return fetchDetail();
}
// Fetches the replicas of the open group, which /v1/ring does not include.
async function fetchDetail() {
  const [kind, id] = opened.split("/");
  if (kind !== "group") return;
  try {
    const answer = await api("/v1/groups/" + id);
    if (opened !== kind + "/" + id) return;
    detail = answer;
    showPanel();
  } catch {
    // The next refresh shows whether the group is deleted or unreachable.
  }
}

// Preserves the user's input while the forms are rebuilt.
function keepChoices(remake) {
  const fields = () => [...by("panel-actions").querySelectorAll("form [name]")],
    before = new Map(fields().map((one) => [one.form.dataset.action + one.name, one]));
  remake();
  for (const one of fields()) {
    const old = before.get(one.form.dataset.action + one.name);
    if (!old || old === one) continue;
    if (
      !one.options ||
      [...one.options].some((option) => option.value === old.value && !old.selectedOptions[0].defaultSelected)
    )
      one.value = old.value;
    one.checked = old.checked;
  }
}

function showPanel() {
  if (!opened || !model.ring) return;
  const [kind, id] = opened.split("/");
  if (kind === "arc") return showArc(id);
  const target = kind === "group" ? model.group.get(id) : model.node.get(id);
  put(by("panel-title"), kind === "group" ? "Group " + id.slice(0, 8) : target ? target.name : "Node " + id);
  const history = lines(id),
    isGroup = kind === "group";
  if (!target) {
    showOne(by("panel-top"), "gone", () => make("p", null, "Not found on any reachable node."));
    show(by("panel-actions"), []);
  } else {
    const content = isGroup ? groupFacts(target) : nodeFacts(target);
    showOne(
      by("panel-top"),
      content.map((part) => part.outerHTML || part),
      () => content,
    );
    // Rebuild the forms only when the available choices change.
    const choices = isGroup
      ? [target.members, target.range, target.leader, model.groups.length, usableNodes().map((node) => node.id)]
      : [target.state, target.holds === 0];
    const orders = isGroup ? GROUP_ACTIONS : NODE_ACTIONS,
      path = isGroup ? "/v1/groups/" : "/v1/nodes/",
      hint = Object.keys(orders).some(mayRun)
        ? "You can review each plan before it runs."
        : "Your roles permit no operations here.";
    // A closed dialog returns the focus to its button, which must not freeze the forms.
    if (!by("panel-actions").querySelector(":focus:not(button)"))
      keepChoices(() =>
        showOne(by("panel-actions"), [choices, user && user.orders], () =>
          section(
            "Operations",
            isGroup && isLost(target)
              ? recoveryHint(target)
              : [make("p", { class: "faint" }, hint), actionForms(orders, path + id + "/", target)],
          ),
        ),
      );
  }
  if (!by("panel-line"))
    by("panel-history").append(section("History", make("ol", { id: "panel-line", class: "timeline" })));
  by("panel-history").hidden = history.length === 0;
  show(by("panel-line"), history);
}

// A group without a majority cannot run any operation.
const isLost = (group) => group.problems.some((problem) => problem.kind === "no_majority");
const recoveryHint = (group) => [
  make(
    "p",
    null,
    "Operations need a reachable majority. Start ",
    nodeList(missingOf([group.id]), 5),
    " with their data.",
  ),
  make(
    "p",
    null,
    "If the nodes are permanently lost, preview an unsafe recovery: ",
    code("scatterctl recover " + group.id + " --dry-run"),
  ),
];

function problemsOf(problems) {
  const items = problems.map((problem) =>
    make(
      "li",
      null,
      linkify(capital(problem.text)),
      problem.since_ms ? make("small", null, " since " + timeText(problem.since_ms)) : "",
    ),
  );
  return items.length ? [make("ul", { class: "alerts" }, items)] : [];
}
// Each column is [title, field, format].
const SHARES = [
    ["Reads", "read_permille", permille],
    ["Writes", "write_permille", permille],
  ],
  CONFLICTS = [
    ["False conditions", "false_conditions", count],
    ["Lock waits", "lock_waits", count],
  ];
// Lists a group's hot or contended names. The server omits the keys that the user may not read.
/** @type {(title: string, columns: typeof SHARES, rows?: {name: string}[]) => Element[]} */
function ranking(title, columns, rows = []) {
  const cells = (tag, text) => columns.map((column) => make(tag, { class: "number" }, text(...column)));
  const head = make("tr", null, make("th", null, "Name"), cells("th", String));
  const values = (row) => cells("td", (_, field, format) => format(row[field]));
  const body = rows.map((row) => make("tr", null, make("td", null, code(row.name)), values(row)));
  const table = make("table", null, make("thead", null, head), make("tbody", null, body));
  return rows.length ? [section(title, table)] : [];
}
function groupFacts(group) {
  const replicas = new Map(((detail && detail.replicas) || []).map((replica) => [replica.node, replica]));
  const furthest = Math.max(0, ...[...replicas.values()].map((replica) => replica.decided));
  const lag = (member) => {
    const replica = replicas.get(member.node);
    if (!member.reachable) return make("span", { class: "badge warn" }, icon("warn"), "unreachable");
    const copy = model.node.get(member.node)?.replicas.find((one) => one.group === group.id)?.copy;
    if (copy) {
      // The total can be an estimate.
      const total = Math.max(copy.total_bytes, copy.copied_bytes, 1);
      return `${percent(copy.copied_bytes / total)} copied: ${bytes(copy.copied_bytes)} of ${bytes(total)}`;
    }
    if (!replica) return "–";
    // Tolerate a small lag, because a busy group advances between the replies of two nodes.
    return furthest - replica.applied > Math.max(100, group.ops_per_second * 2)
      ? plural(furthest - replica.applied, "entry", "entries") + " behind"
      : "up to date";
  };
  return [
    make("p", null, badge(group.state, group.word), " · ", code(group.id)),
    ...problemsOf(group.problems),
    ...(group.pending ? [make("p", null, linkify(group.pending))] : []),
    make(
      "dl",
      { class: "facts" },
      fact("Range", rangeText(group.range)),
      fact("Share", percent(group.width) + " of the ring"),
      fact("Data", size(group)),
      fact("Load", count(group.ops_per_second) + " operations/s"),
      fact(
        "Neighbours",
        group.width < 1 ? [groupLink(neighbour(group, -1).id), ", ", groupLink(neighbour(group, 1).id)] : "–",
      ),
      fact("Versions", "configuration " + group.epoch.configuration + ", range " + group.epoch.range),
    ),
    ...ranking("Hottest partitions", SHARES, detail?.hot?.partitions),
    ...ranking("Hottest keys", SHARES, detail?.hot?.keys),
    ...ranking("Contended keys, last minute", CONFLICTS, detail?.hot?.contended),
    section(
      "Members",
      make(
        "table",
        null,
        make(
          "thead",
          null,
          make(
            "tr",
            null,
            ["Node", "Role", "Lag"].map((name) => make("th", { scope: "col" }, name)),
          ),
        ),
        make(
          "tbody",
          null,
          group.members.map((member) =>
            make(
              "tr",
              null,
              make("td", null, nodeLink(member.node)),
              make("td", null, member.role),
              make("td", null, lag(member)),
            ),
          ),
        ),
      ),
    ),
  ];
}
function nodeFacts(node) {
  const health = model.health.get(node.id) || {},
    groups = model.groups.filter((group) => group.members.some((member) => member.node === node.id));
  const down = groups.filter((group) => group.state === "down").length,
    first = [...groups].sort((a, b) => SEVERITY.indexOf(a.state) - SEVERITY.indexOf(b.state)).slice(0, 24);
  return [
    make("p", null, badge(...nodeState(node)), (node.zone ? " · zone " + node.zone : "") + " · ", code(node.id)),
    ...problemsOf(model.problems.filter((problem) => problem.node === node.id)),
    make(
      "dl",
      { class: "facts" },
      fact("Peer address", code(node.peer || "–")),
      fact("HTTP address", code(node.http || "–")),
      fact(
        "Disk",
        health.disk
          ? bytes(health.disk.available_bytes) +
              " free of " +
              bytes(health.disk.bytes) +
              (health.disk_full ? ", full" : "")
          : "–",
      ),
      fact("Load", loadText(node)),
      node.degraded && fact("Degraded", degradedText(node.degraded)),
      node.load && fact("CPU", permille(node.load.cpu_permille) + " of " + node.load.cpu_millicores / 1000 + " cores"),
      node.load && fact("Disk time", permille(node.load.disk_time_permille)),
      fact("Version", releaseOf(node)),
      fact(
        "Clock",
        health.clock
          ? Math.abs(health.clock.ahead_ms) <= health.clock.within_ms + 100
            ? "in sync"
            : span(Math.abs(health.clock.ahead_ms)) + (health.clock.ahead_ms > 0 ? " ahead" : " behind")
          : "–",
      ),
      fact("Hosts", plural(groups.length, "group") + ", " + bytes(node.bytes) + "; leads " + count(node.leads)),
    ),
    ...(groups.length
      ? [
          section(
            "Groups",
            down ? make("p", null, plural(down, "group is", "groups are") + " unavailable.") : "",
            make(
              "p",
              { class: "chips" },
              first.map((group) => {
                const link = groupLink(group.id);
                if (group.state !== "ok") link.prepend(icon(group.state));
                return [link, " "];
              }),
              groups.length > first.length && make("a", { href: "#find/" + node.id }, "all " + count(groups.length)),
            ),
          ),
        ]
      : []),
  ];
}
// Lists the groups that are drawn as one segment of the ring.
function showArc(name) {
  const [from, until] = name.split("-").map(Number),
    found = arcs().find((arc) => arc.from === from) || { parts: [] };
  const parts = found.parts,
    holes = parts.filter((part) => part.state === "gap");
  put(
    by("panel-title"),
    holes.length && parts.length === 1 ? "Gap" : plural(parts.length - holes.length, "adjacent group"),
  );
  showOne(by("panel-top"), [parts.map((part) => [part.id, part.state, part.leader]), until], () =>
    [
      parts.length > 1 &&
        make(
          "p",
          { class: "faint" },
          `Too small to draw separately: ${percent(parts.reduce((sum, part) => sum + part.width, 0))} of the ring.`,
        ),
      holes.length > 0 &&
        make(
          "p",
          null,
          badge(
            "gap",
            "No group owns " + percent(holes.reduce((sum, part) => sum + part.width, 0)) + " of the ring here.",
          ),
          " These keys are unavailable. Start the unreachable nodes, which may host the owner.",
        ),
      make(
        "ul",
        { class: "rows" },
        parts
          .filter((part) => part.state !== "gap")
          .sort((a, b) => SEVERITY.indexOf(a.state) - SEVERITY.indexOf(b.state))
          .map((group) =>
            make(
              "li",
              null,
              groupLink(group.id),
              badge(group.state, group.word),
              make("small", null, group.leader ? nodeLink(group.leader) : "no leader"),
            ),
          ),
      ),
    ].filter(Boolean),
  );
}
// Closes the panel. The fragment is removed entirely, because an empty `#` would scroll to the top of the page.
function closePanel() {
  history.pushState(null, "", location.pathname + location.search);
  route();
}
addEventListener("hashchange", route);
addEventListener("popstate", route);
addEventListener("keydown", (event) => {
  if (event.key === "Escape" && opened && !dialog.open) closePanel();
});
by("close").addEventListener("click", (event) => {
  event.preventDefault();
  closePanel();
});
