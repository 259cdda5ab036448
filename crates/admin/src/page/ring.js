// The ring diagram, with at most one arc per degree. Adjacent small groups share an arc, which shows their worst state.
const SLOTS = 360,
  OUTER = 150,
  INNER = 122,
  SIGNS_AT = { down: 178, gap: 178, moving: 106 };
const VIEWS = {
  health: null,
  load: { name: "Operations/s", of: (group) => group.ops_per_second, text: (value) => count(value) + " operations/s" },
  bytes: { name: "Bytes", of: (group) => group.bytes, text: bytes },
  leader: { name: "Leader", of: (group) => group.leader, text: nodeText },
  zone: {
    name: "Zone of the leader",
    of: (group) => (model.node.get(group.leader) || {}).zone || null,
    text: (zone) => "Zone " + zone,
  },
};
let view = "health",
  lookup = null,
  picked = null;

// Returns the key ranges without an owner, in a form that can be drawn like groups.
function gaps() {
  if (!model.problems.some((problem) => problem.kind === "gap")) return [];
  return model.groups.flatMap((group) => {
    const next = neighbour(group, 1),
      missing = (next.from - share(group.range.end) + 1) % 1;
    const isGap =
      group.range.end !== next.range.start &&
      !(model.groups.length === 1 && group.width === 1) &&
      missing > 0 &&
      missing < 0.5 + (1 - group.width) / 2;
    const drawn = { from: (group.drawn.from + group.drawn.width) % 1, width: missing * model.scale };
    return isGap ? [{ id: "gap " + group.range.end, state: "gap", width: missing, drawn }] : [];
  });
}
// Returns the arcs to draw, each with its start and end in degrees and the groups or gaps that it represents.
function arcs() {
  const large = new Array(SLOTS).fill(null),
    small = Array.from({ length: SLOTS }, () => []);
  for (const part of [...model.groups, ...gaps()]) {
    const from = Math.round(part.drawn.from * SLOTS),
      until = Math.round((part.drawn.from + part.drawn.width) * SLOTS);
    if (from === until) small[Math.floor(part.drawn.from * SLOTS) % SLOTS].push(part);
    for (let slot = from; slot < until; slot += 1) {
      const old = large[slot % SLOTS];
      if (old && old !== part) small[slot % SLOTS].push(old);
      large[slot % SLOTS] = part;
    }
  }
  // A group that covers only one degree shares it with the small groups there. A wider group gives that degree up.
  const slots = new Map();
  for (const part of large) if (part) slots.set(part, (slots.get(part) || 0) + 1);
  const found = [];
  for (let slot = 0; slot < SLOTS; slot += 1) {
    const one = large[slot],
      last = found[found.length - 1];
    if (small[slot].length === 0 && one && last && last.parts.length === 1 && last.parts[0] === one) {
      last.until = slot + 1;
      continue;
    }
    const parts = small[slot].length && one && slots.get(one) > 1 ? small[slot] : [one, ...small[slot]].filter(Boolean);
    if (small[slot].length && one && slots.get(one) > 1) slots.set(one, slots.get(one) - 1);
    if (parts.length) found.push({ from: slot, until: slot + 1, parts: [...new Set(parts)] });
  }
  return found;
}

const point = (turn, radius) =>
  (radius * Math.sin(2 * Math.PI * turn)).toFixed(1) + " " + (-radius * Math.cos(2 * Math.PI * turn)).toFixed(1);
function sector(from, until, inner, outer) {
  const end = until - from >= 1 ? from + 0.9999 : until,
    isLong = end - from > 0.5 ? 1 : 0;
  return (
    `M${point(from, outer)}A${outer} ${outer} 0 ${isLong} 1 ${point(end, outer)}` +
    `L${point(end, inner)}A${inner} ${inner} 0 ${isLong} 0 ${point(from, inner)}Z`
  );
}
const worstOf = (parts) => SEVERITY.find((state) => parts.some((part) => part.state === state));

// Returns an arc's CSS class, extra height and accessible label.
function arcStyle(arc, scale) {
  const worst = worstOf(arc.parts),
    groups = arc.parts.filter((part) => part.state !== "gap");
  if (worst === "gap") return ["gap", 0, "no owner"];
  const word = worst === "ok" ? "healthy" : groups.find((group) => group.state === worst).word;
  if (view === "health") return [worst, { down: 12, warn: 5, moving: 5 }[worst] || 0, word];
  const { of, text } = VIEWS[view];
  if (scale.max !== undefined) {
    const value = Math.max(...groups.map(of)),
      high = value / Math.max(scale.average, 1);
    return [
      high > 4 ? "high" : high > 2 ? "raised" : "ok",
      Math.round((value / Math.max(scale.max, 1)) * 24) - 12,
      text(value),
    ];
  }
  const names = groups.map(of).filter((name) => (picked ? name === picked : scale.order.includes(name)));
  const name = names.sort((a, b) => scale.order.indexOf(a) - scale.order.indexOf(b))[0];
  return [
    name ? "kind" + (scale.order.indexOf(name) % 6) : "ok",
    0,
    groups
      .map(of)
      .filter((name) => name)
      .map(text)
      .slice(0, 2)
      .join(", "),
  ];
}
function scaleOf(all) {
  // An arc that represents several groups uses their maximum value.
  if (view === "load" || view === "bytes") {
    const values = all.map((arc) =>
      Math.max(0, ...arc.parts.filter((part) => part.state !== "gap").map(VIEWS[view].of)),
    );
    return { max: Math.max(0, ...values), average: values.reduce((a, b) => a + b, 0) / Math.max(values.length, 1) };
  }
  const values = view === "health" ? [] : model.groups.map(VIEWS[view].of);
  const counts = new Map();
  for (const value of values) if (value) counts.set(value, (counts.get(value) || 0) + 1);
  const order = [...counts].sort((a, b) => b[1] - a[1] || (a[0] < b[0] ? -1 : 1));
  // With more than six values, only the selected value is coloured. More colours would be hard to distinguish.
  if (view !== "health" && order.length > 6 && !counts.has(picked)) picked = order[0][0];
  if (order.length <= 6 && !counts.has(picked)) picked = null;
  return { counts, order: order.map(([value]) => value) };
}

// Returns the place of a key in the diagram, within its group's arc or the gap after the preceding group.
/** @type {(lookup: {position: string}) => number} */
function spotOf({ position }) {
  const group = model.groups.findLast((one) => one.range.start <= position) || model.groups.at(-1);
  if (!group) return share(position);
  const offset = (share(position) - group.from + 1) % 1;
  if (offset > group.width) return group.drawn.from + group.drawn.width + (offset - group.width) * model.scale;
  return group.drawn.from + group.drawn.width * (group.width === MIN_WIDTH ? 0.5 : offset / group.width);
}

function drawRing() {
  const all = arcs(),
    scale = scaleOf(all),
    isDense = all.length > 120,
    signs = [];
  show(
    by("arcs"),
    all.map((arc, index) => {
      const from = arc.from / SLOTS,
        until = arc.until / SLOTS,
        [css, height, caption] = arcStyle(arc, scale);
      const state = worstOf(arc.parts),
        only = arc.parts.length === 1 ? arc.parts[0] : null;
      if (state === "gap" || state === "down") signs.push({ at: (from + until) / 2, state });
      // Mark a pending operation or a copy even if the arc also has a more severe state.
      if (arc.parts.some((part) => part.isMoving)) signs.push({ at: (from + until) / 2, state: "moving" });
      const ids = arc.parts.map((part) => part.id),
        label = only ? (only.state === "gap" ? "Gap" : "Group " + only.id.slice(0, 8)) : arc.parts.length + " groups";
      return {
        key: arc.from + "-" + arc.until,
        signature: [ids, css, height, caption, isDense, index === 0].join(),
        build: () => {
          const href = only && only.state !== "gap" ? "#group/" + only.id : "#arc/" + arc.from + "-" + arc.until;
          const link = shape("a", {
            href,
            class: css,
            tabindex: index === 0 ? 0 : -1,
            "aria-label": label + ", " + caption,
          });
          const title = shape("title", {}),
            band = shape("path", { d: sector(from, until, INNER, OUTER + Math.max(height, -12)) });
          title.textContent = label + ": " + caption;
          if (!isDense && all.length > 1) band.setAttribute("class", "apart");
          link.append(title, band);
          return link;
        },
      };
    }),
  );
  // Where markers would overlap, draw only the most severe marker.
  const placed = [];
  for (const sign of signs.sort((a, b) => SEVERITY.indexOf(a.state) - SEVERITY.indexOf(b.state))) {
    if (
      placed.every(
        (other) =>
          (other.state === "moving") !== (sign.state === "moving") ||
          Math.abs(((sign.at - other.at + 1.5) % 1) - 0.5) > 0.024,
      )
    )
      placed.push(sign);
  }
  show(
    by("signs"),
    placed.map(({ at, state }) => ({
      key: state + at,
      signature: "",
      build: () => {
        const [x, y] = point(at, SIGNS_AT[state]).split(" ");
        return shape("use", {
          href: "#icon-" + state,
          class: "icon " + state,
          x: x - 10,
          y: y - 10,
          width: 20,
          height: 20,
        });
      },
    })),
  );
  const spot = lookup && spotOf(lookup);
  show(
    by("spot"),
    lookup
      ? [
          {
            key: lookup.position,
            signature: spot,
            build: () =>
              shape("path", {
                d: `M${point(spot, INNER - 4)}L${point(spot + 0.012, INNER - 20)}L${point(spot - 0.012, INNER - 20)}Z`,
              }),
          },
        ]
      : [],
  );
  put(by("count"), count(model.groups.length));
  put(by("count-more"), model.groups.length === 1 ? "group" : "groups");
  showLegend(scale);
  put(by("widened"), model.scale < 0.98 ? "Groups with much data are drawn wider." : "");
}

function showLegend(scale) {
  const tally = (state) => model.groups.filter((group) => group.state === state).length;
  const entry = (key, data, ...content) => ({ key, signature: key + data, build: () => make("li", null, ...content) });
  const swatch = (css) => make("span", { class: "swatch " + css });
  if (view === "health") {
    const words = { down: "unavailable", warn: "degraded", moving: "moving", note: "unknown", ok: "healthy" };
    const holes = gaps().length;
    return show(by("legend"), [
      ...(holes ? [entry("gap", holes, icon("gap"), plural(holes, "gap"))] : []),
      ...Object.entries(words)
        .filter(([state]) => tally(state))
        .map(([state, word]) =>
          entry(state, tally(state), state === "ok" ? swatch("ok") : icon(state), count(tally(state)) + " " + word),
        ),
    ]);
  }
  if (scale.max !== undefined) {
    const { text } = VIEWS[view];
    return show(by("legend"), [
      entry("reach", text(scale.max), "Height: up to " + text(scale.max)),
      entry("raised", view, swatch("raised"), "over twice the average"),
      entry("high", view, swatch("high"), "over four times"),
    ]);
  }
  const { text } = VIEWS[view],
    label = (value) => text(value) + ": " + plural(scale.counts.get(value), "group");
  if (scale.order.length <= 6)
    return show(
      by("legend"),
      scale.order.map((value, index) =>
        entry(view + value, label(value) + index, swatch("kind" + index), label(value)),
      ),
    );
  return show(by("legend"), [
    {
      key: view,
      signature: scale.order.map(label).join() + picked,
      build: () =>
        make(
          "li",
          null,
          swatch("kind" + (scale.order.indexOf(picked) % 6)),
          make(
            "select",
            { name: "picked", "aria-label": VIEWS[view].name },
            scale.order.map((value) => make("option", { value, selected: value === picked && "" }, label(value))),
          ),
        ),
    },
  ]);
}
by("legend").addEventListener("change", (event) => {
  picked = event.target.value;
  drawRing();
});
by("views").addEventListener("change", (event) => {
  view = event.target.value;
  picked = null;
  drawRing();
});

// The ring is a single tab stop, and the arrow keys move between arcs.
by("ring").addEventListener("keydown", (event) => {
  const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key],
    all = [...by("arcs").children];
  const at = all.indexOf(document.activeElement);
  if (!step || at < 0) return;
  event.preventDefault();
  const next = all[(at + step + all.length) % all.length];
  all[at].setAttribute("tabindex", -1);
  next.setAttribute("tabindex", 0);
  next.focus();
});
