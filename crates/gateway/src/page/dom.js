// Builds and updates elements. A string always becomes a text node, and the page's policy forbids parsing HTML.

/** @typedef {Node | string | false | null | undefined} Part */
/** @typedef {Part | Part[]} Content */

const SVG = "http://www.w3.org/2000/svg";
const TOAST_MS = 6000;
let toastTimer = 0;

/**
 * Returns an element of index.html.
 * @template {Element} T
 * @param {string} id
 * @param {new () => T} type
 */
export function byId(id, type) {
  const element = document.getElementById(id);
  if (element instanceof type) return element;
  throw new Error(`the page lacks #${id}`);
}

/** @param {Content[]} content */
function toNodes(content) {
  return content.flat().flatMap((part) => (part ? [typeof part === "string" ? new Text(part) : part] : []));
}

/**
 * @template {keyof HTMLElementTagNameMap} Name
 * @param {Name} name
 * @param {Record<string, string | boolean>} attributes
 * @param {...Content} content
 */
export function make(name, attributes = {}, ...content) {
  const element = document.createElement(name);
  for (const [attribute, value] of Object.entries(attributes)) {
    if (value !== false) element.setAttribute(attribute, value === true ? "" : value);
  }
  element.append(...toNodes(content));
  return element;
}

/**
 * Replaces the children of `parent`. An equal child stays, so that it keeps its focus and selection. It also keeps its
 * listeners, which must therefore not depend on the call that created them.
 * @param {Element} parent
 * @param {...Content} content
 */
export function update(parent, ...content) {
  const focused = parent.contains(document.activeElement) ? document.activeElement : null;
  const unused = [...parent.childNodes];
  const nodes = toNodes(content).map((node) => {
    const index = unused.findIndex((old) => old.isEqualNode(node));
    return index < 0 ? node : (unused.splice(index, 1)[0] ?? node);
  });
  for (const node of unused) node.remove();
  for (const [index, node] of nodes.entries()) {
    if (parent.childNodes[index] !== node) parent.insertBefore(node, parent.childNodes[index] ?? null);
  }
  if (focused instanceof HTMLAnchorElement && document.activeElement !== focused) {
    [...parent.querySelectorAll("a")].find((link) => link.href === focused.href)?.focus({ preventScroll: true });
  }
}

/**
 * @param {string} label
 * @param {string} name
 * @param {() => void} onClick
 */
export function button(label, name, onClick, style = "quiet") {
  const element = make("button", { type: "button", name, class: style }, label);
  element.addEventListener("click", onClick);
  return element;
}

/**
 * Returns an input for text that the browser must not correct.
 * @param {Record<string, string | boolean>} attributes
 */
export function input(attributes) {
  return make("input", { autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...attributes });
}

/** @param {"folder" | "key" | "lock" | "clock"} name */
export function icon(name) {
  const [svg, use] = [document.createElementNS(SVG, "svg"), document.createElementNS(SVG, "use")];
  svg.setAttribute("class", `icon ${name}`);
  svg.setAttribute("aria-hidden", "true");
  use.setAttribute("href", `#icon-${name}`);
  svg.append(use);
  return svg;
}

/**
 * Returns the heading of a view, which gets the focus when the view opens.
 * @param {...Content} content
 */
export function heading(...content) {
  return make("h1", { tabindex: "-1" }, ...content);
}

/**
 * @param {"down" | "warn" | "note"} level
 * @param {string} title
 * @param {...Content} content
 */
export function notice(level, title, ...content) {
  return make("div", { class: `notice ${level}` }, make("strong", {}, title), make("div", {}, ...content));
}

/**
 * Briefly confirms a finished action.
 * @param {string} text
 */
export function toast(text) {
  const element = byId("toast", HTMLElement);
  element.textContent = text;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => element.replaceChildren(), TOAST_MS);
}

/**
 * Asks the user to confirm a write.
 * @param {{title: string, label: string, isDestructive?: boolean}} question
 * @param {...Content} content
 * @returns {Promise<boolean>}
 */
export function ask({ title, label, isDestructive = false }, ...content) {
  const dialog = byId("confirm", HTMLDialogElement);
  const [yes, no] = [byId("yes", HTMLButtonElement), byId("no", HTMLButtonElement)];
  update(byId("confirm-title", HTMLElement), title);
  update(byId("confirm-body", HTMLElement), ...content);
  update(yes, label);
  yes.className = isDestructive ? "danger" : "";
  yes.onclick = () => dialog.close("yes");
  no.onclick = () => dialog.close();
  dialog.returnValue = "";
  dialog.showModal();
  no.focus();
  return new Promise((resolve) => {
    dialog.onclose = () => resolve(dialog.returnValue === "yes");
  });
}
