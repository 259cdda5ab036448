// Forms and the confirmation dialog for admin operations. Each operation starts with a dry run. The confirmed request
// repeats the values from the dry run, so that the server executes the plan that the user saw.
const NOTHING_SEEN = "Nothing: no request fails.";
const WAITS = "Requests for the keys that move wait for some milliseconds. Nobody hears an error.";
// Describes the copy that precedes a range transfer if the source group must first adopt the target group's members.
function copied(gainer, loser) {
  const members = gainer ? gainer.members.map((member) => member.node) : [];
  const isElsewhere = loser && loser.members.some((member) => !members.includes(member.node));
  return (
    isElsewhere && [
      "The two have different members: first all of ",
      groupLink(loser.id),
      ", " + bytes(loser.bytes) + ", is copied to ",
      nodeList(members, 5),
      ".",
    ]
  );
}
const options = (choices, chosen) => choices.map(([value, ...text]) => make("option", { value, selected: value === chosen && "" }, text));
const field = (label, input) => make("label", null, make("span", null, label), input);
const typed = (name, hint) => make("input", { name, placeholder: hint, autocomplete: "off", autocapitalize: "off", spellcheck: "false" });
const size = (group) => (group ? bytes(group.bytes) + " in " + many(group.keys, "key") : "its data");
// Parses a boundary, which is either a key or a position with the prefix `hex:`.
const place = (text, name) => (text.startsWith("hex:") ? { [name]: text.slice(4).trim() } : text ? { key: text } : {});
// Returns the nodes that can accept replicas, sorted by ascending replica count.
const able = () => known.nodes.filter((node) => node.state === "alive").sort((a, b) => a.holds - b.holds);
const onNode = (node) => [node.id, node.name + (node.zone ? ", zone " + node.zone : "") + ", " + many(node.holds, "group")];

const GROUP_ORDERS = {
  split: {
    title: "Split",
    act: "Split",
    verb: "Split the group",
    fields: () => [field("New group begins at key", typed("at", "in the middle"))],
    body: (form) => place(form.at.value, "at"),
    says: (plan, group) => [
      [
        "Group ",
        groupLink(group.id),
        " is split at ",
        code(spot(plan.result.at)),
        ". A new group with the same members takes what lies behind: from there to ",
        spot(plan.result.upper.end, "the end of the ring"),
        ".",
      ],
    ],
    notice: () => NOTHING_SEEN,
    order: (plan) => ({ at: plan.result.at, range_version: plan.range_version }),
  },
  merge: {
    title: "Merge",
    act: "Merge",
    verb: "Merge the groups",
    isPossible: (group) => known.groups.length > 1 && group.width < 1,
    fields: (group) => [
      field(
        "Take over all of",
        make(
          "select",
          { name: "side" },
          options(
            [
              ["successor", 1],
              ["predecessor", -1],
            ].map(([side, step]) => {
              const other = neighbour(group, step);
              return [side, (step > 0 ? "the next group, " : "the one before, ") + other.id.slice(0, 8) + " (" + bytes(other.bytes) + ")"];
            }),
          ),
        ),
      ),
    ],
    body: (form) => ({ side: form.side.value }),
    says: (plan, group) => {
      const loser = known.group.get(plan.loser);
      return [
        [
          "Group ",
          groupLink(group.id),
          " takes over all that group ",
          groupLink(plan.loser),
          " has: " + size(loser) + ". Group ",
          code8(plan.loser),
          " then ends.",
        ],
        copied(group, loser),
      ];
    },
    notice: () => WAITS,
    order: (plan) => ({ side: plan.side, range_version: plan.range_version, loser: plan.loser, loser_version: plan.loser_version }),
  },
  repartition: {
    title: "Boundary",
    act: "Move",
    verb: "Move the boundary",
    isPossible: (group) => known.groups.length > 1 && group.width < 1,
    fields: (group) => [
      field(
        "Move",
        make(
          "select",
          { name: "side" },
          options([
            ["successor", "end: " + spot(group.range.end, "the end of the ring")],
            ["predecessor", "start: " + spot(group.range.start)],
          ]),
        ),
      ),
      field("to key", Object.assign(typed("boundary", "users/42"), { required: true })),
    ],
    body: (form) => ({ ...place(form.boundary.value, "boundary"), side: form.side.value }),
    says: (plan) => [
      [
        "What lies between ",
        code(spot(plan.result.moving.start)),
        " and ",
        code(spot(plan.result.moving.end, "the end of the ring")),
        ", " + percent(width(plan.result.moving)) + " of the ring, goes from group ",
        groupLink(plan.loser),
        " to group ",
        groupLink(plan.gainer),
        ".",
      ],
      copied(known.group.get(plan.gainer), known.group.get(plan.loser)),
    ],
    notice: () => WAITS,
    order: (plan) => ({ boundary: plan.boundary, side: plan.side, range_version: plan.range_version }),
  },
  members: {
    title: "Members",
    act: "Change",
    verb: "Change the members",
    fields: (group) => {
      const inside = new Set(group.members.map((member) => member.node)),
        silent = silentOf(group)[0];
      const others = able().filter((node) => !inside.has(node.id)),
        zones = new Set(group.members.filter((member) => member !== silent).map((member) => (known.node.get(member.node) || {}).zone));
      const heir = others.find((node) => !zones.has(node.zone)) || others[0];
      return [
        field(
          "Take out",
          make(
            "select",
            { name: "remove" },
            options(
              [
                ["", "nobody"],
                ...group.members.map((member) => [member.node, nodeText(member.node) + (member.reachable ? "" : ", silent")]),
              ],
              silent && silent.node,
            ),
          ),
        ),
        field("bring in", make("select", { name: "add" }, options([["", "nobody"], ...others.map(onNode)], silent && heir ? heir.id : ""))),
      ];
    },
    body: (form) => ({ add: [form.add.value].filter(Boolean), remove: [form.remove.value].filter(Boolean) }),
    says: (plan, group) => [
      plan.add.length > 0 && [nodeList(plan.add), " first copies " + size(group) + ", then it votes."],
      plan.remove.length > 0 && [nodeList(plan.remove), " leaves the group."],
      ["The members are then ", nodeList(plan.members, 9), "."],
    ],
    notice: (plan, group) => (plan.remove.includes(group.leader) ? "Writes wait for a moment, until another member leads." : NOTHING_SEEN),
    order: (plan) => ({ add: plan.add, remove: plan.remove, configuration_version: plan.configuration_version }),
  },
  "transfer-leader": {
    title: "Leader",
    act: "Hand over",
    verb: "Hand over",
    isPossible: (group) => group.members.length > 1,
    fields: (group) => [
      field(
        "Let another lead",
        make(
          "select",
          { name: "to" },
          options([
            ["", "whom the leader chooses"],
            ...group.members
              .filter((member) => member.role === "follower" && member.reachable)
              .map((member) => [member.node, nodeText(member.node)]),
          ]),
        ),
      ),
    ],
    body: (form) => (form.to.value ? { to: form.to.value } : {}),
    says: (plan, group) => [
      [
        plan.to ? nodeLink(plan.to) : "Another member",
        " leads group ",
        groupLink(group.id),
        group.leader ? [" instead of ", nodeLink(group.leader)] : "",
        ".",
      ],
    ],
    notice: () => "Requests for its keys wait for a moment. Nobody hears an error.",
    order: (plan) => (plan.to ? { to: plan.to } : {}),
  },
};
const NODE_ORDERS = {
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
        make("span", null, "only until its next start"),
      ),
    ],
    body: (form) => (form.until_restart.checked ? { until_restart: true } : {}),
    says: (plan, node) => [
      node.leads > 0 && [nodeLink(node.id), " leads " + many(node.leads, "group") + ": others do so at once."],
      plan.groups.length
        ? ["What it holds of " + many(plan.groups.length, "group") + ", " + bytes(node.bytes) + ", goes to other nodes as these have room."]
        : "It holds nothing, and is given nothing more.",
      "It may be stopped once it is shown as drained. " +
        (plan.until_restart ? "Its next start ends the drain." : "The drain outlasts restarts; undrain ends it."),
    ],
    notice: () => NOTHING_SEEN + " Copying uses disks and network.",
    order: (plan) => (plan.until_restart ? { until_restart: true } : {}),
  },
  undrain: {
    title: "Undrain",
    act: "Undrain",
    verb: "Use it again",
    isPossible: (node) => ["draining", "drained"].includes(node.state),
    fields: () => [make("span", { class: "faint" }, "It may be given groups again.")],
    body: () => ({}),
    says: (plan, node) => [[nodeLink(node.id), " keeps what it still has, and may be given groups again."]],
    notice: () => NOTHING_SEEN,
    order: () => ({}),
  },
  remove: {
    title: "Remove",
    act: "Remove",
    verb: "Remove the node",
    isPossible: (node) => node.state !== "alive" || node.holds === 0,
    fields: () => [make("span", { class: "faint" }, "For a node that will not come back, or is empty.")],
    body: () => ({}),
    says: (plan, node) => {
      const heirs = new Map();
      for (const { replaced_by: heir } of plan.changes) heirs.set(heir, (heirs.get(heir) || 0) + 1);
      const alone = heirs.get(null) || 0;
      heirs.delete(null);
      return [
        plan.changes.length
          ? [nodeLink(node.id), " leaves " + many(plan.changes.length, "group") + "."]
          : "It is in no group: nothing has to change.",
        heirs.size > 0 && [
          "In its place come ",
          listed(
            [...heirs].map(([heir, groups]) => [nodeLink(heir), " (" + count(groups) + ")"]),
            5,
          ),
          ".",
        ],
        alone > 0 && "For " + many(alone, "group") + " there is nobody: they have one member less.",
      ];
    },
    notice: () => NOTHING_SEEN,
    order: () => ({}),
  },
};

const dialog = by("confirm");
let turn = 0;
function tell(title, content, verb) {
  put(by("confirm-title"), title);
  by("plan").replaceChildren(...[content].flat());
  by("yes").hidden = !verb;
  put(by("yes"), verb || "");
  put(by("no"), verb ? "Do nothing" : "Close");
}
function refused(error, isOnlyAsked) {
  const { type, outcome, retryable } = error.problem || {},
    isKnown = isOnlyAsked || (type && outcome !== "unknown");
  return [
    make(
      "p",
      { class: "outcome weak" },
      icon("weak"),
      isOnlyAsked ? "This is not possible." : isKnown ? "This was not carried out." : "It is not known what became of this.",
    ),
    make("p", null, named(capital(error.message)), "."),
    make(
      "p",
      null,
      isKnown
        ? "Nothing was changed." + (retryable ? " The same order may succeed later." : "")
        : "The ring shows whether it was carried out.",
    ),
  ];
}
// Shows the plan from a dry run, and executes the operation if the user confirms it.
async function give(path, title, kind, target, form) {
  const sentences = (list) => list.filter(Boolean).map((sentence) => make("p", null, sentence));
  // Ignore late responses after the dialog has been reopened for another operation.
  const own = (turn += 1),
    say = (content, verb) => own === turn && tell(title, content, verb);
  say(make("p", { class: "faint" }, "Asking what would be done …"));
  if (!dialog.open) dialog.showModal();
  // `autofocus` is not used, because it also acts on page load and would race with the login field.
  by("no").focus();
  let plan;
  try {
    plan = await ask(path + "?dry_run=true", kind.body(form.elements));
  } catch (error) {
    return say(refused(error, true));
  }
  say(
    [
      ...sentences(kind.says(plan, target)),
      make("dl", null, make("div", null, make("dt", null, "Users notice"), make("dd", null, kind.notice(plan, target)))),
    ],
    kind.verb,
  );
  by("yes").onclick = async () => {
    say(make("p", { class: "outcome moving" }, icon("moving"), "Under way. It goes on if you close this."));
    try {
      const done = await ask(path, kind.order(plan));
      say(
        make(
          "p",
          { class: "outcome well" },
          icon("well"),
          make(
            "span",
            null,
            done.draining
              ? "The node is being emptied; the table of nodes shows when it is drained."
              : [
                  "Done",
                  done.child && [": the new group is ", make("a", { href: "#group/" + done.child }, code(done.child.slice(0, 8)))],
                  ".",
                ],
          ),
        ),
      );
    } catch (error) {
      say(refused(error));
    }
    refreshSoon(0);
  };
}
dialog.addEventListener("click", (event) => {
  if (event.target.closest("a")) dialog.close();
});

// Builds a form for each operation that is permitted and applicable to the group or node.
function orderForms(orders, path, target) {
  return Object.entries(orders)
    .filter(([name, kind]) => mayOrder(name) && (!kind.isPossible || kind.isPossible(target)))
    .map(([name, kind]) => {
      const form = make(
        "form",
        { "data-order": name },
        make("fieldset", null, make("legend", null, kind.title), kind.fields(target), make("button", { class: "quiet" }, kind.act + " …")),
      );
      form.addEventListener("submit", (event) => {
        event.preventDefault();
        const is = orders === GROUP_ORDERS ? known.group.get(target.id) : known.node.get(target.id);
        give(
          path + name,
          kind.title + (orders === GROUP_ORDERS ? ": group " + target.id.slice(0, 8) : ": " + nodeText(target.id)),
          kind,
          is || target,
          form,
        );
      });
      return form;
    });
}
