// Forms and the confirmation dialog for admin operations. Each operation starts with a dry run. The confirmed request
// repeats the values from the dry run, so that the server executes the plan that the user saw.
const NO_IMPACT = "None: no request fails.";
const BRIEF_PAUSE = "Requests for the moving keys pause for a few milliseconds. No request fails.";
// Describes the copy that precedes a range transfer if the source group must first adopt the target group's members.
function copyNote(target, source) {
  const members = target ? target.members.map((member) => member.node) : [];
  const isElsewhere = source && source.members.some((member) => !members.includes(member.node));
  return (
    isElsewhere && [
      "The groups have different members, so group ",
      groupLink(source.id),
      " (" + bytes(source.bytes) + ") is first copied to ",
      nodeList(members, 5),
      ".",
    ]
  );
}
const options = (choices, chosen) =>
  choices.map(([value, ...text]) => make("option", { value, selected: value === chosen && "" }, text));
const field = (label, input) => make("label", null, make("span", null, label), input);
const textInput = (name, hint) =>
  make("input", { name, placeholder: hint, autocomplete: "off", autocapitalize: "off", spellcheck: "false" });
const size = (group) => (group ? bytes(group.bytes) + " in " + plural(group.keys, "key") : "its data");
// Parses a boundary, which is either a key or a position with the prefix `hex:`.
const parseBoundary = (text, name) =>
  text.startsWith("hex:") ? { [name]: text.slice(4).trim() } : text ? { key: text } : {};
// Returns the nodes that can accept replicas, sorted by ascending replica count.
const usableNodes = () => model.nodes.filter((node) => node.state === "alive").sort((a, b) => a.holds - b.holds);
const nodeOption = (node) => [
  node.id,
  node.name + (node.zone ? ", zone " + node.zone : "") + ", " + plural(node.holds, "group"),
];

// For each operation, `fields` builds the form and `body` builds the dry run request. `describe` and `impact` explain
// the returned plan, and `request` builds the confirmed request.
const GROUP_ACTIONS = {
  split: {
    title: "Split",
    act: "Split",
    verb: "Split the group",
    fields: () => [field("Split at key", textInput("at", "midpoint"))],
    body: (form) => parseBoundary(form.at.value, "at"),
    describe: (plan, group) => [
      [
        "Group ",
        groupLink(group.id),
        " will be split at ",
        code(positionText(plan.result.at)),
        ". A new group with the same members gets the keys from there to ",
        positionText(plan.result.upper.end, "the end of the ring"),
        ".",
      ],
    ],
    impact: () => NO_IMPACT,
    request: (plan) => ({ at: plan.result.at, range_version: plan.range_version }),
  },
  merge: {
    title: "Merge",
    act: "Merge",
    verb: "Merge the groups",
    isPossible: (group) => model.groups.length > 1 && group.width < 1,
    fields: (group) => [
      field(
        "Merge with",
        make(
          "select",
          { name: "side" },
          options(
            [
              ["successor", 1],
              ["predecessor", -1],
            ].map(([side, step]) => {
              const other = neighbour(group, step);
              return [
                side,
                (step > 0 ? "successor " : "predecessor ") + other.id.slice(0, 8) + " (" + bytes(other.bytes) + ")",
              ];
            }),
          ),
        ),
      ),
    ],
    body: (form) => ({ side: form.side.value }),
    describe: (plan, group) => {
      const source = model.group.get(plan.loser);
      return [
        [
          "Group ",
          groupLink(group.id),
          " will take over the range of group ",
          groupLink(plan.loser),
          ": " + size(source) + ". Group ",
          code8(plan.loser),
          " is then deleted.",
        ],
        copyNote(group, source),
      ];
    },
    impact: () => BRIEF_PAUSE,
    request: (plan) => ({
      side: plan.side,
      range_version: plan.range_version,
      loser: plan.loser,
      loser_version: plan.loser_version,
    }),
  },
  repartition: {
    title: "Boundary",
    act: "Move",
    verb: "Move the boundary",
    isPossible: (group) => model.groups.length > 1 && group.width < 1,
    fields: (group) => [
      field(
        "Move",
        make(
          "select",
          { name: "side" },
          options([
            ["successor", "end: " + positionText(group.range.end, "the end of the ring")],
            ["predecessor", "start: " + positionText(group.range.start)],
          ]),
        ),
      ),
      field("to key", Object.assign(textInput("boundary", "users/42"), { required: true })),
    ],
    body: (form) => ({ ...parseBoundary(form.boundary.value, "boundary"), side: form.side.value }),
    describe: (plan) => [
      [
        "The range between ",
        code(positionText(plan.result.moving.start)),
        " and ",
        code(positionText(plan.result.moving.end, "the end of the ring")),
        ", " + percent(width(plan.result.moving)) + " of the ring, will move from group ",
        groupLink(plan.loser),
        " to group ",
        groupLink(plan.gainer),
        ".",
      ],
      copyNote(model.group.get(plan.gainer), model.group.get(plan.loser)),
    ],
    impact: () => BRIEF_PAUSE,
    request: (plan) => ({ boundary: plan.boundary, side: plan.side, range_version: plan.range_version }),
  },
  members: {
    title: "Members",
    act: "Change",
    verb: "Change the members",
    fields: (group) => {
      const inside = new Set(group.members.map((member) => member.node)),
        offline = offlineOf(group)[0];
      const others = usableNodes().filter((node) => !inside.has(node.id)),
        zones = new Set(
          group.members
            .filter((member) => member !== offline)
            .map((member) => (model.node.get(member.node) || {}).zone),
        );
      const spare = others.find((node) => !zones.has(node.zone)) || others[0];
      return [
        field(
          "Remove",
          make(
            "select",
            { name: "remove" },
            options(
              [
                ["", "none"],
                ...group.members.map((member) => [
                  member.node,
                  nodeText(member.node) + (member.reachable ? "" : ", unreachable"),
                ]),
              ],
              offline && offline.node,
            ),
          ),
        ),
        field(
          "Add",
          make(
            "select",
            { name: "add" },
            options([["", "none"], ...others.map(nodeOption)], offline && spare ? spare.id : ""),
          ),
        ),
      ];
    },
    body: (form) => ({ add: [form.add.value].filter(Boolean), remove: [form.remove.value].filter(Boolean) }),
    describe: (plan, group) => [
      plan.add.length > 0 && [nodeList(plan.add), " will copy " + size(group) + " and then become a voter."],
      plan.remove.length > 0 && [nodeList(plan.remove), " will leave the group."],
      ["Resulting members: ", nodeList(plan.members, 9), "."],
    ],
    impact: (plan, group) =>
      plan.remove.includes(group.leader) ? "Writes pause briefly while the leader changes." : NO_IMPACT,
    request: (plan) => ({ add: plan.add, remove: plan.remove, configuration_version: plan.configuration_version }),
  },
  "transfer-leader": {
    title: "Leader",
    act: "Transfer",
    verb: "Transfer leadership",
    isPossible: (group) => group.members.length > 1,
    fields: (group) => [
      field(
        "New leader",
        make(
          "select",
          { name: "to" },
          options([
            ["", "automatic"],
            ...group.members
              .filter((member) => member.role === "follower" && member.reachable)
              .map((member) => [member.node, nodeText(member.node)]),
          ]),
        ),
      ),
    ],
    body: (form) => (form.to.value ? { to: form.to.value } : {}),
    describe: (plan, group) => [
      [
        plan.to ? nodeLink(plan.to) : "Another member",
        " will lead group ",
        groupLink(group.id),
        group.leader ? [" instead of ", nodeLink(group.leader)] : "",
        ".",
      ],
    ],
    impact: () => "Requests to the group pause briefly. No request fails.",
    request: (plan) => (plan.to ? { to: plan.to } : {}),
  },
};
const NODE_ACTIONS = {
  drain: {
    title: "Drain",
    act: "Drain",
    verb: "Drain the node",
    isPossible: (node) => !["draining", "drained", "dead"].includes(node.state),
    fields: () => [
      make(
        "label",
        { class: "check" },
        make("input", { type: "checkbox", name: "until_restart" }),
        make("span", null, "only until the node restarts"),
      ),
    ],
    body: (form) => (form.until_restart.checked ? { until_restart: true } : {}),
    describe: (plan, node) => [
      node.leads > 0 && [
        nodeLink(node.id),
        " leads " + plural(node.leads, "group") + ". Leadership moves immediately.",
      ],
      plan.groups.length
        ? [
            plural(plan.groups.length, "replica") +
              " (" +
              bytes(node.bytes) +
              ") will move to nodes with free capacity.",
          ]
        : "The node is empty and will get no replicas.",
      "You can stop the node once it is shown as drained. " +
        (plan.until_restart ? "A restart ends the drain." : "The drain survives restarts until you undrain the node."),
    ],
    impact: () => NO_IMPACT + " Copying adds disk and network load.",
    request: (plan) => (plan.until_restart ? { until_restart: true } : {}),
  },
  undrain: {
    title: "Undrain",
    act: "Undrain",
    verb: "Undrain the node",
    isPossible: (node) => ["draining", "drained"].includes(node.state),
    fields: () => [make("span", { class: "faint" }, "Lets the node accept replicas again.")],
    body: () => ({}),
    describe: (plan, node) => [[nodeLink(node.id), " will keep its remaining replicas and accept new ones."]],
    impact: () => NO_IMPACT,
    request: () => ({}),
  },
  remove: {
    title: "Remove",
    act: "Remove",
    verb: "Remove the node",
    isPossible: (node) => node.state !== "alive" || node.holds === 0,
    fields: () => [make("span", { class: "faint" }, "For a node that is permanently lost or empty.")],
    body: () => ({}),
    describe: (plan, node) => {
      const spares = new Map();
      for (const { replaced_by: spare } of plan.changes) spares.set(spare, (spares.get(spare) || 0) + 1);
      const alone = spares.get(null) || 0;
      spares.delete(null);
      return [
        plan.changes.length
          ? [nodeLink(node.id), " will leave " + plural(plan.changes.length, "group") + "."]
          : "The node is not a member of any group.",
        spares.size > 0 && [
          "Replacements: ",
          listed(
            [...spares].map(([spare, groups]) => [nodeLink(spare), " (" + count(groups) + ")"]),
            5,
          ),
          ".",
        ],
        alone > 0 && plural(alone, "group") + " will shrink because no replacement is available.",
      ];
    },
    impact: () => NO_IMPACT,
    request: () => ({}),
  },
};

const dialog = by("confirm");
let dialogId = 0;
function showDialog(title, content, verb) {
  put(by("confirm-title"), title);
  by("plan").replaceChildren(...[content].flat());
  by("yes").hidden = !verb;
  put(by("yes"), verb || "");
  put(by("no"), verb ? "Cancel" : "Close");
}
function failure(error, isDryRun) {
  const { type, outcome, retryable } = error.problem || {},
    isKnown = isDryRun || (type && outcome !== "unknown");
  return [
    make(
      "p",
      { class: "outcome warn" },
      icon("warn"),
      isDryRun ? "The dry run failed." : isKnown ? "The operation failed." : "The outcome is unknown.",
    ),
    make("p", null, linkify(capital(error.message)), "."),
    make(
      "p",
      null,
      isKnown ? "Nothing was changed." + (retryable ? " A retry may succeed." : "") : "Check the ring for the outcome.",
    ),
  ];
}
// Shows the plan from a dry run, and executes the operation if the user confirms it.
async function runOperation(path, title, kind, target, form) {
  const sentences = (list) => list.filter(Boolean).map((sentence) => make("p", null, sentence));
  // Ignore late responses after the dialog has been reopened for another operation.
  const own = (dialogId += 1),
    update = (content, verb) => own === dialogId && showDialog(title, content, verb);
  update(make("p", { class: "faint" }, "Planning …"));
  if (!dialog.open) dialog.showModal();
  // `autofocus` is not used, because it also acts on page load and would race with the login field.
  by("no").focus();
  let plan;
  try {
    plan = await api(path + "?dry_run=true", kind.body(form.elements));
  } catch (error) {
    return update(failure(error, true));
  }
  update(
    [
      ...sentences(kind.describe(plan, target).concat(plan.warnings?.map((text) => "Warning: " + text))),
      make("dl", null, fact("Impact", kind.impact(plan, target))),
    ],
    kind.verb,
  );
  by("yes").onclick = async () => {
    update(make("p", { class: "outcome moving" }, icon("moving"), "In progress. You can close this dialog."));
    try {
      const done = await api(path, kind.request(plan));
      update(
        make(
          "p",
          { class: "outcome ok" },
          icon("ok"),
          make(
            "span",
            null,
            done.draining
              ? "The node is draining. The node table shows when it is drained."
              : [
                  "Done",
                  done.child && [
                    ": the new group is ",
                    make("a", { href: "#group/" + done.child }, code(done.child.slice(0, 8))),
                  ],
                  ".",
                ],
          ),
        ),
      );
    } catch (error) {
      update(failure(error));
    }
    refreshSoon(0);
  };
}
dialog.addEventListener("click", (event) => {
  if (event.target.closest("a")) dialog.close();
});

// Builds a form for each operation that is permitted and applicable to the group or node.
function actionForms(actions, path, target) {
  return Object.entries(actions)
    .filter(([name, kind]) => mayRun(name) && (!kind.isPossible || kind.isPossible(target)))
    .map(([name, kind]) => {
      const form = make(
        "form",
        { "data-action": name },
        make(
          "fieldset",
          null,
          make("legend", null, kind.title),
          kind.fields(target),
          make("button", { class: "quiet" }, kind.act + " …"),
        ),
      );
      form.addEventListener("submit", (event) => {
        event.preventDefault();
        const is = actions === GROUP_ACTIONS ? model.group.get(target.id) : model.node.get(target.id);
        runOperation(
          path + name,
          kind.title + (actions === GROUP_ACTIONS ? ": group " + target.id.slice(0, 8) : ": " + nodeText(target.id)),
          kind,
          is || target,
          form,
        );
      });
      return form;
    });
}
