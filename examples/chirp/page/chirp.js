// Chirp's page. Text reaches the document only as text nodes, never as HTML.

/** @typedef {{author: string, number: number, text: string, version: number}} Post */

const MAX_POST_CHARS = 140;
const MAX_SHOWN_POSTS = 1000;
const RETRY_MS = 1000;
/** The server recognises a repeated post for 24 hours. */
const RETRY_LIMIT_MS = 12 * 60 * 60 * 1000;
const TIMEOUT_MS = 10_000;
const PEOPLE_REFRESH_MS = 5000;
const DATES = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });

/** Each tab has its own user. */
const me = sessionStorage.getItem("user");

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
/** @param {string} id */
const field = (id) => /** @type {HTMLInputElement} */ (byId(id));

/** @param {string} tag @param {object} properties @param {(Node | string)[]} children */
function element(tag, properties, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children);
  return node;
}

/** Sends a request. The status is 0 if no answer arrives. @param {string} path @param {RequestInit} [options] */
async function request(path, options) {
  try {
    const response = await fetch(path, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });
    return { status: response.status, text: await response.text() };
  } catch {
    return { status: 0, text: "" };
  }
}

/**
 * Repeats a write until its outcome is known, and returns true if it succeeded. All writes are safe to repeat.
 * @param {string} path @param {RequestInit} options
 */
async function write(path, options) {
  const began = Date.now();
  while (Date.now() - began < RETRY_LIMIT_MS) {
    const { status, text } = await request(path, options);
    if (![0, 502, 503, 504].includes(status)) {
      byId("notice").textContent = status === 200 ? "" : text;
      return status === 200;
    }
    byId("notice").textContent = "It is not known yet whether this was saved. Retrying; it will not be saved twice.";
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
  byId("notice").textContent = "It is not known whether this was saved. Check before you send it again.";
  return false;
}

/** @param {string} name The empty string signs out. */
function switchUser(name) {
  sessionStorage.setItem("user", name);
  location.reload();
}

/** @param {string} name */
function avatar(name) {
  const node = element("span", { className: "avatar", ariaHidden: "true" }, name[0].toUpperCase());
  node.style.setProperty("--hue", `${[...name].reduce((hue, letter) => (hue * 37 + letter.charCodeAt(0)) % 360, 0)}`);
  return node;
}

/** @param {Post} post */
function article({ author, text, version }) {
  const date = new Date(version / 1000);
  const time = element("time", { dateTime: date.toISOString() }, DATES.format(date));
  const body = element("div", {}, element("b", {}, author), time, element("p", {}, text));
  const node = element("article", { className: "row" }, avatar(author), body);
  node.dataset.version = `${version}`;
  return node;
}

/** Inserts a post by its version, because a resumed stream sends one author after another. @param {Post} post */
function show(post) {
  const shown = [...byId("timeline").querySelectorAll("article")];
  const older = shown.find((node) => Number(node.dataset.version) < post.version);
  byId("timeline").insertBefore(article(post), older ?? null);
}

/** Keeps the timeline current. After any failure, a new stream resumes after the last event. */
function listen(after = "") {
  const source = new EventSource(`users/${me}/events?after=${after}`);
  const timeline = byId("timeline");
  /** @param {MessageEvent} event */
  const add = (event) => {
    after = event.lastEventId;
    JSON.parse(event.data).forEach(show);
    while (timeline.childElementCount > MAX_SHOWN_POSTS) timeline.lastChild?.remove();
  };
  source.addEventListener("posts", add);
  source.addEventListener("timeline", (event) => {
    timeline.replaceChildren();
    add(event);
    showPeople();
  });
  source.onopen = () => Object.assign(byId("state"), { textContent: "Live", className: "live" });
  // A page in the back/forward cache must not keep one of the browser's six connections.
  source.onerror = window.onpagehide = () => {
    window.onpagehide = null;
    Object.assign(byId("state"), { textContent: "Reconnecting", className: "" });
    source.close();
    setTimeout(() => listen(after), RETRY_MS);
  };
}

/** @param {string} name @param {{follows: string[], followers: string[]}} profile */
function person(name, { follows, followers }) {
  const [label, method, className] = follows.includes(name) ? ["Unfollow", "DELETE", "quiet"] : ["Follow", "PUT", ""];
  const onclick = () => write(`users/${me}/follows/${name}`, { method });
  const button = element("button", { id: `follow-${name}`, ariaLabel: `${label} ${name}`, className, onclick }, label);
  const note = element("small", {}, followers.includes(name) ? "Follows you" : "");
  return element("li", { className: "row" }, avatar(name), element("div", {}, element("b", {}, name), note), button);
}

let latestSearch = 0;

async function showPeople() {
  const search = ++latestSearch;
  const query = new URLSearchParams({ prefix: field("search").value.trim().toLowerCase() });
  const [found, profile] = await Promise.all([request(`users?${query}`), request(`users/${me}`)]);
  if (profile.status === 404) switchUser("");
  if (search !== latestSearch || found.status !== 200 || profile.status !== 200) return;

  const names = /** @type {string[]} */ (JSON.parse(found.text)).filter((name) => name !== me);
  const list = element("ul", { id: "people" }, ...names.map((name) => person(name, JSON.parse(profile.text))));
  if (list.isEqualNode(byId("people"))) return;
  const focused = document.activeElement?.id;
  byId("people").replaceChildren(...list.children);
  if (focused) document.getElementById(focused)?.focus({ preventScroll: true });
}

function updateComposer() {
  const { value, readOnly } = field("text");
  const left = MAX_POST_CHARS - [...value].length;
  byId("remaining").textContent = left < 0 ? `${-left} too many` : `${left} left`;
  byId("remaining").classList.toggle("over", left < 0);
  field("send").disabled = readOnly || left < 0 || !value.trim();
}

byId("compose").onsubmit = async (event) => {
  event.preventDefault();
  const text = field("text");
  text.readOnly = true;
  text.focus();
  updateComposer();
  // All attempts carry the same key, so at most one of them creates a post.
  const headers = { "Idempotency-Key": crypto.getRandomValues(new Uint32Array(4)).join("-") };
  if (await write(`users/${me}/posts`, { method: "POST", headers, body: text.value })) text.value = "";
  text.readOnly = false;
  updateComposer();
};

byId("welcome").onsubmit = async (event) => {
  event.preventDefault();
  const name = field("name").value;
  if (await write(`users/${name}`, { method: "PUT" })) switchUser(name);
};

byId("leave").onclick = () => switchUser("");
byId("search").oninput = showPeople;
byId("text").oninput = updateComposer;

if (me) {
  byId("home").hidden = byId("leave").hidden = false;
  byId("prompt").textContent = `What is new, ${me}?`;
  updateComposer();
  listen();
  setInterval(showPeople, PEOPLE_REFRESH_MS);
} else {
  byId("welcome").hidden = false;
  byId("name").focus();
}
