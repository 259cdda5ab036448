// Logs the user in, and opens the view that the URL names.

import { grants, hasToken, loadUser, mayList, setToken, user } from "./account.js";
import { createView } from "./create.js";
import { byId, make, notice, update } from "./dom.js";
import { folderView, onKeyEntered } from "./folder.js";
import { moment } from "./format.js";
import { homeView } from "./home.js";
import { keyView } from "./key.js";
import { folderOf, linkTo, parseLink } from "./links.js";
import { follow, showProblem, showState } from "./live.js";
import { explain, hasStatus } from "./problems.js";
import { toVisible } from "./text.js";

/** @import { Content } from "./dom.js" */
/** @import { View } from "./live.js" */

const RETRY_MS = 3000;
const MAX_TRAIL_FOLDERS = 8;
const EXPOSURE = "This page was loaded without TLS, so others on the network can read a token that you enter.";
const VIEWS = { list: folderView, key: keyView, new: createView };

const [token, jump] = [byId("token", HTMLInputElement), byId("jump-to", HTMLInputElement)];
const [logIn, logOut] = [byId("log-in", HTMLElement), byId("log-out", HTMLElement)];

/** @type {{view: View, fragment: string} | null} */
let opened = null;

function isLocked() {
  return document.body.classList.contains("locked");
}

function mayLeave() {
  return !opened?.view.hasEdit?.() || confirm("Discard your edit?");
}

/**
 * Asks for a token, and hides the keys. An edit stays in the hidden view, so that an expired token does not lose it.
 * @param {Content} problem
 */
function showLogin(problem) {
  follow(null);
  byId("confirm", HTMLDialogElement).close();
  document.body.classList.add("locked");
  document.title = "Scatter keys";
  update(byId("login-problem", HTMLElement), problem, !isSecureContext && notice("warn", "No encryption", EXPOSURE));
  logOut.hidden = !opened;
  token.focus();
}

/** @param {unknown} error */
function onUnauthenticated(error) {
  const problem = hasToken() && explain(error, opened?.view.hasEdit?.() ? "Log in again to continue your edit." : "");
  setToken(null);
  showLogin(problem);
}

async function start() {
  const previous = user?.name;
  try {
    const { mode, name, roles, until } = await loadUser();
    const label = byId("user", HTMLElement);
    update(label, mode !== "off" && name);
    label.title = `Roles: ${roles.join(", ") || "none"}${until ? `. The token expires: ${moment(until)}` : ""}`;
    logIn.hidden = mode !== "observe" || hasToken();
    logOut.hidden = !hasToken();
    document.body.classList.remove("locked");
    if (name !== previous || !opened?.view.hasEdit?.()) return open();
    // The address may have changed while the view was hidden.
    history.replaceState(null, "", opened.fragment);
    document.title = `${opened.view.title} · Scatter keys`;
    follow({ view: opened.view, onUnauthenticated });
  } catch (error) {
    // Without a token, a gateway also refuses a host name that it does not know.
    if (hasStatus(error, 401) || (hasStatus(error, 403) && !hasToken())) return onUnauthenticated(error);
    if (isLocked()) return showLogin(explain(error));
    logOut.hidden = !hasToken();
    showProblem(error);
    showState("down", "Disconnected");
    setTimeout(start, RETRY_MS);
  }
}

function open() {
  const hasOnlyAllKeys = grants().length === 1 && mayList("");
  const { kind, key } = parseLink(location.hash) ?? { kind: hasOnlyAllKeys ? "list" : null, key: "" };
  const view = kind ? VIEWS[kind](key) : homeView();
  opened = { view, fragment: location.hash };
  document.title = `${view.title} · Scatter keys`;
  const isStart = !kind || (hasOnlyAllKeys && kind === "list" && key === "");
  const parent = folderOf(kind === "list" ? key.replace(/\/$/, "") : key);
  update(byId("trail", HTMLElement), !isStart && trail(hasOnlyAllKeys ? "All keys" : "Your prefixes", parent));
  byId("confirm", HTMLDialogElement).close();
  const wasFiltering = document.activeElement?.id === "filter";
  byId("view", HTMLElement).replaceChildren(view.element);
  const first =
    view.element.querySelector(wasFiltering ? "#filter" : "[data-focus]") ?? view.element.querySelector("h1");
  if (first instanceof HTMLElement) first.focus({ preventScroll: true });
  if (first instanceof HTMLInputElement) first.setSelectionRange(first.value.length, first.value.length);
  scrollTo(0, 0);
  follow({ view, onUnauthenticated });
}

/**
 * Returns links to the start page, and to a folder and its parents.
 * @param {string} home
 * @param {string} folder
 */
function trail(home, folder) {
  const items = [];
  let path = folder;
  for (; path && items.length < MAX_TRAIL_FOLDERS; path = folderOf(path.slice(0, -1))) {
    const name = make("span", { class: "name" }, toVisible(path.slice(folderOf(path.slice(0, -1)).length)));
    items.unshift(mayList(path) ? make("a", { href: linkTo("list", path) }, name) : name);
  }
  return [make("a", { href: "#/" }, home), ...(path ? ["…"] : []), ...items].map((item) => make("li", {}, item));
}

addEventListener("hashchange", () => {
  if (!opened || isLocked()) return;
  if (mayLeave()) open();
  else history.replaceState(null, "", opened.fragment);
});

addEventListener("beforeunload", (event) => {
  if (opened?.view.hasEdit?.()) event.preventDefault();
});

onKeyEntered(byId("jump", HTMLFormElement), jump, (key) => {
  jump.value = "";
  location.assign(linkTo(key.endsWith("/") ? "list" : "key", key));
});

byId("login", HTMLFormElement).addEventListener("submit", (event) => {
  event.preventDefault();
  const typed = token.value.trim();
  token.value = "";
  if (!/^[!-~]+$/.test(typed)) return showLogin(explain(new RangeError("a token is ASCII without spaces")));
  if (!isSecureContext && !confirm(`${EXPOSURE} Send it anyway?`)) return;
  setToken(typed);
  start();
});

logIn.addEventListener("click", () => showLogin(null));

logOut.addEventListener("click", () => {
  if (!mayLeave()) return;
  opened = null;
  setToken(null);
  // A reload drops every value from memory.
  history.replaceState(null, "", location.pathname);
  location.reload();
});

start();
