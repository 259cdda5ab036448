// The detail panel for a group, a node or a ring segment. The selection is stored in the URL fragment, so Back closes
// the panel and the URL can be shared.
let opened = "",
  opener = null,
  detail = null;
const fact = (name, ...value) => make("div", null, make("dt", null, name), make("dd", null, ...value));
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
  by("panel-body").replaceChildren(...["top", "orders", "history"].map((part) => make("div", { id: "panel-" + part })));
  if (kind === "find") return find(id);
  if (!opened) return opener && opener.isConnected && opener.focus({ preventScroll: true });
  showPanel();
  by("panel").scrollTop = 0;
  by("panel-title").focus({ preventScroll: true });
  return askDetail();
}
// Fetches the replicas of the open group, which /v1/ring does not include.
async function askDetail() {
  const [kind, id] = opened.split("/");
  if (kind !== "group") return;
  try {
    const answer = await ask("/v1/groups/" + id);
    if (opened !== kind + "/" + id) return;
    detail = answer;
    showPanel();
  } catch {
    /* the ring tells that it is gone, or that nobody answers */
  }
}

// Preserves the user's input while the forms are rebuilt.
function keepChoices(remake) {
  const fields = () => [...by("panel-orders").querySelectorAll("form [name]")],
    before = new Map(fields().map((one) => [one.form.dataset.order + one.name, one]));
  remake();
  for (const one of fields()) {
    const old = before.get(one.form.dataset.order + one.name);
    if (!old || old === one) continue;
    if (!one.options || [...one.options].some((option) => option.value === old.value && !old.selectedOptions[0].defaultSelected))
      one.value = old.value;
    one.checked = old.checked;
  }
}

function showPanel() {
  if (!opened || !known.ring) return;
  const [kind, id] = opened.split("/");
  if (kind === "arc") return showArc(id);
  const target = kind === "group" ? known.group.get(id) : known.node.get(id);
  put(by("panel-title"), kind === "group" ? "Group " + id.slice(0, 8) : target ? target.name : "Node " + id);
  const history = lines(id),
    isGroup = kind === "group";
  if (!target) {
    showOne(by("panel-top"), "gone", () => make("p", null, "It is not there any more, or nobody who answers knows it."));
    show(by("panel-orders"), []);
  } else {
    const content = isGroup ? groupFacts(target) : nodeFacts(target);
    showOne(
      by("panel-top"),
      content.map((part) => part.outerHTML || part),
      () => content,
    );
    // Rebuild the forms only when the available choices change.
    const choices = isGroup
      ? [target.members, target.range, target.leader, known.groups.length, able().map((node) => node.id)]
      : [target.state, target.holds === 0];
    const orders = isGroup ? GROUP_ORDERS : NODE_ORDERS,
      path = isGroup ? "/v1/groups/" : "/v1/nodes/",
      hint = Object.keys(orders).some(mayOrder) ? "Each is explained before it is given." : "Your roles allow none here.";
    if (!by("panel-orders").querySelector(":focus"))
      keepChoices(() =>
        showOne(by("panel-orders"), [choices, caller && caller.orders], () =>
          section(
            "Orders",
            isGroup && isLost(target)
              ? lastResort(target)
              : [make("p", { class: "faint" }, hint), orderForms(orders, path + id + "/", target)],
          ),
        ),
      );
  }
  if (!by("panel-line")) by("panel-history").append(section("History", make("ol", { id: "panel-line", class: "line-of-time" })));
  by("panel-history").hidden = history.length === 0;
  show(by("panel-line"), history);
}

// A group without a majority cannot run any operation.
const isLost = (group) => group.problems.some((problem) => problem.kind === "no_majority");
const lastResort = (group) => [
  make("p", null, "Too few members answer to carry out anything. Start ", nodeList(missingOf([group.id]), 5), " with their data."),
  make(
    "p",
    null,
    "Only if they are gone for good, see what going on without them would lose: ",
    code("scatterctl recover " + group.id + " --dry-run"),
  ),
];

function problemsOf(problems) {
  const told = problems.map((problem) =>
    make("li", null, named(capital(problem.text)), problem.since_ms ? make("small", null, " since " + moment(problem.since_ms)) : ""),
  );
  return told.length ? [make("ul", { class: "said" }, told)] : [];
}
function groupFacts(group) {
  const replicas = new Map(((detail && detail.replicas) || []).map((replica) => [replica.node, replica]));
  const furthest = Math.max(0, ...[...replicas.values()].map((replica) => replica.decided));
  const lag = (member) => {
    const replica = replicas.get(member.node);
    if (!member.reachable) return make("span", { class: "badge weak" }, icon("weak"), "silent");
    if (!replica) return "–";
    // Tolerate a small lag, because a busy group advances between the replies of two nodes.
    return furthest - replica.applied > Math.max(100, group.ops_per_second * 2)
      ? many(furthest - replica.applied, "entry", "entries") + " behind"
      : "up to date";
  };
  return [
    make("p", null, badge(group.state, group.word), " · ", code(group.id)),
    ...problemsOf(group.problems),
    ...(group.pending ? [make("p", null, named(group.pending))] : []),
    make(
      "dl",
      { class: "facts" },
      fact("Range", rangeText(group.range)),
      fact("Share", percent(group.width) + " of the ring"),
      fact("Holds", size(group)),
      fact("Load", count(group.ops_per_second) + " operations/s"),
      fact("Before, after", group.width < 1 ? [groupLink(neighbour(group, -1).id), ", ", groupLink(neighbour(group, 1).id)] : "–"),
      fact("Versions", "members " + group.epoch.configuration + ", range " + group.epoch.range),
    ),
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
            make("tr", null, make("td", null, nodeLink(member.node)), make("td", null, member.role), make("td", null, lag(member))),
          ),
        ),
      ),
    ),
  ];
}
function nodeFacts(node) {
  const health = known.health.get(node.id) || {},
    groups = known.groups.filter((group) => group.members.some((member) => member.node === node.id));
  const ailing = groups.filter((group) => group.state === "down").length,
    first = [...groups].sort((a, b) => WORST.indexOf(a.state) - WORST.indexOf(b.state)).slice(0, 24);
  return [
    make("p", null, badge(...nodeState(node)), (node.zone ? " · zone " + node.zone : "") + " · ", code(node.id)),
    ...problemsOf(known.problems.filter((problem) => problem.node === node.id)),
    make(
      "dl",
      { class: "facts" },
      fact("Peers at", code(node.peer || "–")),
      fact("HTTP at", code(node.http || "–")),
      fact(
        "Disk",
        health.disk
          ? bytes(health.disk.available_bytes) + " free of " + bytes(health.disk.bytes) + (health.disk_full ? ", full" : "")
          : "–",
      ),
      fact("Load", loadText(node)),
      node.load && fact("CPU", permille(node.load.cpu_permille) + " of " + node.load.cpu_millicores / 1000 + " cores"),
      node.load && fact("Disk time", permille(node.load.disk_time_permille)),
      fact("Release", health.version || "–"),
      fact(
        "Clock",
        health.clock
          ? Math.abs(health.clock.ahead_ms) <= health.clock.within_ms + 100
            ? "right"
            : span(Math.abs(health.clock.ahead_ms)) + (health.clock.ahead_ms > 0 ? " ahead" : " behind")
          : "–",
      ),
      fact("Holds", many(groups.length, "group") + ", " + bytes(node.bytes) + "; leads " + count(node.leads)),
    ),
    ...(groups.length
      ? [
          section(
            "Groups",
            ailing ? make("p", null, many(ailing, "of them cannot", "of them cannot") + " be served.") : "",
            make(
              "p",
              { class: "chips" },
              first.map((group) => {
                const link = groupLink(group.id);
                if (group.state !== "well") link.prepend(icon(group.state));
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
    torn = parts.filter((part) => part.state === "gap");
  put(by("panel-title"), torn.length && parts.length === 1 ? "A gap" : many(parts.length - torn.length, "group") + " side by side");
  showOne(by("panel-top"), [parts.map((part) => [part.id, part.state, part.leader]), until], () =>
    [
      parts.length > 1 &&
        make("p", { class: "faint" }, "Too small to be drawn each by itself: " + percent((until - from) / SLOTS) + " of the ring."),
      torn.length > 0 &&
        make(
          "p",
          null,
          badge("gap", "Nobody owns " + percent(torn.reduce((sum, part) => sum + part.width, 0)) + " of the ring here."),
          " These keys can be neither read nor written. A group whose nodes are all away may own them: start the nodes that do not answer.",
        ),
      make(
        "ul",
        { class: "rows" },
        parts
          .filter((part) => part.state !== "gap")
          .sort((a, b) => WORST.indexOf(a.state) - WORST.indexOf(b.state))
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
function shut() {
  history.pushState(null, "", location.pathname + location.search);
  route();
}
addEventListener("hashchange", route);
addEventListener("popstate", route);
addEventListener("keydown", (event) => {
  if (event.key === "Escape" && opened && !dialog.open) shut();
});
by("close").addEventListener("click", (event) => {
  event.preventDefault();
  shut();
});
