// The start page: the user's prefixes, with their usage.

import { grants, loadUser, mayList } from "./account.js";
import { heading, icon, make, update } from "./dom.js";
import { linkTo } from "./links.js";
import { toVisible } from "./text.js";
import { showUsage } from "./usage.js";

/** @import { Grant } from "./javascript/src/index.js" */
/** @import { View } from "./live.js" */

// Further prefixes show their usage when they are opened.
const MAX_MEASURED = 30;

/** @returns {View} */
export function homeView() {
  const list = make("ul", { id: "prefixes", class: "data" });
  /** @type {Map<string, HTMLElement>} */
  const usages = new Map();
  let shown = "";

  function show() {
    const signature = JSON.stringify(grants());
    if (signature === shown) return;
    shown = signature;
    usages.clear();
    const cards = grants().map((grant) => {
      const usage = make("div", { class: "usage" }, hintOf(grant));
      if (grant.prefix.endsWith("/") && !grant.singleKey && usages.size < MAX_MEASURED) usages.set(grant.prefix, usage);
      return make("li", { class: "card" }, titleOf(grant), usage);
    });
    list.replaceChildren(...cards);
    if (cards.length === 0) update(list, make("li", { class: "card" }, "Your roles allow no keys. Ask an operator."));
  }

  show();
  return {
    title: "Your prefixes",
    element: make("section", {}, make("div", { class: "head" }, heading("Your prefixes")), list),
    range: null,
    async load(signal) {
      await loadUser(signal);
      show();
    },
    async measure(signal) {
      for (const [prefix, element] of [...usages]) await showUsage(element, prefix, signal);
    },
  };
}

/** @param {Grant} grant */
function titleOf({ prefix, read, write, singleKey }) {
  const name = prefix === "" ? "All keys" : toVisible(prefix) + (singleKey || prefix.endsWith("/") ? "" : "…");
  const kind = !read ? "new" : singleKey ? "key" : mayList(prefix) ? "list" : null;
  const label = [icon(singleKey ? "key" : "folder"), make("span", { class: "name" }, name)];
  return make(
    "div",
    { class: "head" },
    make("h2", {}, kind ? make("a", { href: linkTo(kind, prefix) }, label) : label),
    make("span", { class: "tag" }, read && write ? "Read and write" : read ? "Read only" : "Write only"),
  );
}

/** @param {Grant} grant */
function hintOf({ prefix, read, singleKey }) {
  if (singleKey) return "One key";
  if (prefix === "") return "Every partition of the cluster";
  if (read && !mayList(prefix)) return "These partitions cannot be listed. Enter one above, with its slash.";
  return prefix.endsWith("/") ? "" : "The keys that begin with this text";
}
