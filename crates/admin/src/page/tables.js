// The tables of teams, nodes and groups. Each shows up to 100 rows, unhealthy first. Search and sort cover all rows.
const MAX_ROWS = 100;
const badge = (state, word) => make("span", { class: "badge " + state }, icon(state), word);
const code8 = (id) => make("code", { title: id }, id.slice(0, 8));
const releaseOf = (node) => [node.version, node.commit].join(" ").trim() || "–";
const offlineOf = (group) => group.members.filter((member) => !member.reachable);

// Each column is [title, sort key, cell content, isNumber].
const TABLES = {
  teams: TEAM_TABLE,
  nodes: {
    all: () => model.nodes,
    words: (node) => [node.id, node.peer, "zone " + node.zone, node.zone, nodeState(node)[1], releaseOf(node)],
    signature: (node) => nodeState(node)[1] + releaseOf(node),
    order: (node) => SEVERITY.indexOf(nodeState(node)[0]),
    columns: [
      [
        "Node",
        (node) => node.name,
        (node) => make("a", { href: "#node/" + node.id, title: "Node " + node.id }, node.name),
      ],
      ["State", (node) => nodeState(node)[1], (node) => badge(...nodeState(node))],
      ["Zone", (node) => node.zone, (node) => node.zone || "–"],
      ["Load", (node) => -loadOf(node), loadText, true],
      ["Groups", (node) => -node.holds, (node) => count(node.holds), true],
      ["Leads", (node) => -node.leads, (node) => count(node.leads), true],
      ["Data", (node) => -node.bytes, (node) => bytes(node.bytes), true],
      ["Disk free", (node) => diskOf(node) || 2, (node) => (diskOf(node) === null ? "–" : percent(diskOf(node))), true],
      ["Version", releaseOf, releaseOf],
      ["ID", (node) => node.id, (node) => code8(node.id)],
    ],
  },
  groups: {
    all: () => model.groups,
    words: (group) => [
      group.id,
      group.word,
      group.pending,
      ...group.members.flatMap((member) => {
        const node = model.node.get(member.node);
        return node ? [member.node, node.peer, "zone " + node.zone] : [member.node, member.address];
      }),
    ],
    signature: (group) =>
      [
        group.word,
        group.leader,
        group.range.start,
        group.range.end,
        group.members.map((member) => member.node + member.reachable),
      ].join(),
    order: (group) => SEVERITY.indexOf(group.state),
    columns: [
      ["Group", (group) => group.id, (group) => groupLink(group.id)],
      [
        "State",
        (group) => KINDS.concat("").indexOf(group.problems.length ? group.problems[0].kind : ""),
        (group) => badge(group.state, group.word),
      ],
      [
        "Leader",
        (group) => (group.leader ? nodeText(group.leader) : ""),
        (group) => (group.leader ? nodeLink(group.leader) : "none"),
      ],
      [
        "Members",
        (group) => group.members.length - offlineOf(group).length,
        (group) => {
          const offline = offlineOf(group);
          return offline.length
            ? [
                count(group.members.length - offline.length) + " of " + group.members.length,
                make(
                  "small",
                  null,
                  " missing: ",
                  nodeList(
                    offline.map((member) => member.node),
                    2,
                    true,
                  ),
                ),
              ]
            : String(group.members.length);
        },
      ],
      [
        "Range",
        (group) => group.index,
        (group) => [rangeText(group.range), make("small", null, " " + percent(group.width))],
      ],
      ["Keys", (group) => -group.keys, (group) => count(group.keys), true],
      ["Bytes", (group) => -group.bytes, (group) => bytes(group.bytes), true],
      ["Operations/s", (group) => -group.ops_per_second, (group) => count(group.ops_per_second), true],
    ],
  },
};
function diskOf(node) {
  const health = model.health.get(node.id);
  return health && health.disk ? health.disk.available_bytes / health.disk.bytes : null;
}
const compare = (a, b) => (a < b ? -1 : a > b ? 1 : 0);

function showTable(name) {
  const table = TABLES[name],
    { sorted, reversed, search = "" } = table,
    section = by(name),
    all = table.all();
  const wanted = search.toLowerCase().split(/\s+/).filter(Boolean);
  const fits = (item) => {
    const text = table.words(item).join("\n").toLowerCase();
    return wanted.every((word) => text.includes(word));
  };
  const found = wanted.length ? all.filter(fits) : [...all],
    value = sorted === undefined ? table.order : table.columns[sorted][1];
  const keys = new Map(found.map((item) => [item, value(item)]));
  found.sort((a, b) => compare(keys.get(a), keys.get(b)) * (reversed ? -1 : 1));
  const rows = found.slice(0, MAX_ROWS),
    body = section.querySelector("tbody");
  show(
    body,
    rows.map((item) => ({
      key: item.id,
      signature: model.names + table.signature(item),
      build: () =>
        make(
          "tr",
          null,
          table.columns.map(([title, , content, isNumber]) =>
            make("td", { "data-name": title, class: isNumber && "number" }, content(item)),
          ),
        ),
    })),
  );
  // Update numeric cells in place, because their values change on every refresh.
  const numeric = table.columns.flatMap(([, , content, isNumber], index) => (isNumber ? [[index, content]] : []));
  for (const [place, item] of rows.entries()) {
    const row = body.children[place];
    if (row && !selected) for (const [index, content] of numeric) put(row.children[index], content(item));
  }
  show(
    section.querySelector("thead tr"),
    table.columns.map(([title, , , isNumber], index) => ({
      key: title,
      signature: String(sorted === index && (reversed ? "descending" : "ascending")),
      build: () =>
        make(
          "th",
          {
            class: isNumber ? "number" : null,
            scope: "col",
            "aria-sort": sorted === index && (reversed ? "descending" : "ascending"),
          },
          make("button", { type: "button", name: name + "-" + index, "data-column": index }, title),
        ),
    })),
  );
  const rest =
    found.length > MAX_ROWS
      ? "The first " + MAX_ROWS + " of " + count(found.length) + "; search or sort to see others."
      : "";
  put(section.querySelector(".rest"), found.length ? rest : search ? "No match for “" + search + "”." : "No entries.");
}
for (const [name, table] of Object.entries(TABLES)) {
  by(name)
    .querySelector("input")
    .addEventListener("input", (event) => {
      table.search = event.target.value;
      showTable(name);
    });
  // A third click on a column restores the default order, with unhealthy rows first.
  by(name)
    .querySelector("thead")
    .addEventListener("click", (event) => {
      if (!event.target.dataset.column) return;
      const column = Number(event.target.dataset.column),
        isSame = table.sorted === column;
      [table.sorted, table.reversed] = isSame && table.reversed ? [undefined, false] : [column, isSame];
      showTable(name);
    });
  by(name)
    .querySelector("tbody")
    .addEventListener("click", (event) => {
      const row = event.target.closest("tr");
      if (row && !event.target.closest("a") && !selected) row.querySelector("a")?.click();
    });
}
