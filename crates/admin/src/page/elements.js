// DOM helpers, and formatting of numbers and times. Strings are always inserted as text nodes, never parsed as HTML.
const by = (id) => document.getElementById(id);

// Creates an element. `content` holds strings, elements or nested arrays. Null and false values are skipped.
function make(name, attributes, ...content) {
  const made = document.createElement(name);
  for (const [key, value] of Object.entries(attributes || {}))
    if (value !== null && value !== false) made.setAttribute(key, value);
  made.append(...content.flat(Infinity).filter((part) => part !== null && part !== undefined && part !== false));
  return made;
}
const code = (text) => make("code", null, text);
const fact = (name, ...value) => make("div", null, make("dt", null, name), make("dd", null, ...value));
function shape(name, attributes) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  return made;
}
function icon(name) {
  const drawn = shape("svg", { class: "icon " + name, "aria-hidden": "true" });
  drawn.append(shape("use", { href: "#icon-" + name }));
  return drawn;
}

// The current text selection. It is cached because reading the selection forces a layout.
let selected = null;
document.addEventListener("selectionchange", () => {
  const selection = getSelection();
  selected = selection.isCollapsed || !selection.rangeCount ? null : selection.getRangeAt(0);
});

// Keyed rendering: updates the children of `parent` from a list of { key, signature, build }. A child is rebuilt only
// if its signature has changed. Focus is preserved, and the update is skipped while text in `parent` is selected.
const shown = new WeakMap();
function show(parent, items) {
  if (selected && selected.intersectsNode(parent)) return;
  const before = shown.get(parent) || new Map(),
    after = new Map();
  const focused = parent.contains(document.activeElement) ? document.activeElement : null;
  const name = focused && (focused.getAttribute("href") || focused.getAttribute("name"));
  let next = parent.firstChild;
  for (const { key, signature, build } of items) {
    const cached = before.get(key);
    const kept = cached && cached.signature === signature ? cached : { signature, element: build() };
    after.set(key, kept);
    if (kept.element === next) next = next.nextSibling;
    else parent.insertBefore(kept.element, next);
  }
  while (next) {
    const gone = next;
    next = next.nextSibling;
    gone.remove();
  }
  shown.set(parent, after);
  if (!focused || document.activeElement === focused) return;
  const refocus = focused.isConnected
    ? focused
    : name &&
      [...parent.querySelectorAll("[href],[name]")].find(
        (one) => name === (one.getAttribute("href") || one.getAttribute("name")),
      );
  if (refocus) refocus.focus({ preventScroll: true });
}
// Renders a single child, which is rebuilt only if the signature has changed.
const showOne = (parent, signature, build) =>
  show(parent, [{ key: "", signature: JSON.stringify(signature), build: () => make("div", null, build()) }]);
// Sets the text only if it differs, so that screen readers do not announce unchanged text.
function put(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

const capital = (text) => text.replace(/^./, (first) => first.toUpperCase());
const count = new Intl.NumberFormat("en").format;
const plural = (number, one, more) => count(number) + " " + (number === 1 ? one : more || one + "s");
function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) {
    value /= 1024;
    unit += 1;
  }
  return (unit && value < 100 ? value.toFixed(1) : Math.round(value)) + " " + units[unit];
}
function percent(part) {
  const value = part * 100;
  return (
    (value >= 10 || value === 0
      ? Math.round(value)
      : value >= 1
        ? value.toFixed(1)
        : value >= 0.01
          ? value.toFixed(2)
          : "under 0.01") + " %"
  );
}
const clock = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });
// Formats a time of day, with the date unless the date is today.
function timeText(ms) {
  const then = new Date(ms);
  return (then.toDateString() === new Date().toDateString() ? "" : day.format(then) + ", ") + clock.format(then);
}
function span(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 60) return seconds + " s";
  if (seconds < 5400) return Math.round(seconds / 60) + " min";
  return seconds < 172800 ? Math.round(seconds / 3600) + " h" : Math.round(seconds / 86400) + " days";
}
