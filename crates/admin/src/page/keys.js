// The key browser: lists the keys of a partition page by page, and fetches values on demand.
const KEYS_SHOWN = 50,
  VALUE_SHOWN = 4096,
  MAX_REQUESTS = 20;
const inKeys = (css) => by("keys").querySelector(css);
// The current listing. Each visited page is stored as its cursor and the number of preceding keys.
let listing = { prefix: "", pages: [], rows: [] };
// The keys whose values are shown, and fetched again when they change.
const openValues = new Set();

const escaped = (base64, mark, plain) =>
  atob(base64).replace(plain, (byte) => mark + byte.charCodeAt(0).toString(16).padStart(2, "0"));
const textOf = (row, name) => row[name] ?? escaped(row[name + "_base64"], "\\x", /[^ -~]/g);

async function showValue(row, cell) {
  const key = row.key === undefined ? escaped(row.key_base64, "%", /[^]/g) : encodeURIComponent(row.key);
  let shown;
  try {
    // A key sorts first among all keys that have it as a prefix.
    const [found] = (await api("/v1/keys?limit=1&prefix=" + key)).keys;
    const value = found && textOf(found, "key") === textOf(row, "key") ? textOf(found, "value") : null;
    if (value)
      shown = [code(value.slice(0, VALUE_SHOWN)), value.length > VALUE_SHOWN && make("small", null, "… truncated")];
    else shown = make("small", null, value === null ? "Key not found" : "Empty");
  } catch (error) {
    shown = linkify(error.message);
  }
  cell.replaceChildren(make("div", { tabindex: "-1" }, shown));
}
function keyRow(row) {
  const key = textOf(row, "key"),
    button = make("button", { class: "quiet", name: "key " + key, "aria-label": "Show the value of " + key }, "Show"),
    cell = make("td", null, openValues.has(key) ? "…" : button);
  if (openValues.has(key)) showValue(row, cell);
  button.addEventListener("click", async () => {
    openValues.add(key);
    await showValue(row, cell);
    cell.firstChild.focus({ preventScroll: true });
  });
  return make(
    "tr",
    null,
    make("td", null, code(key)),
    make("td", { class: "number" }, bytes(row.bytes)),
    make("td", { title: "Version " + row.version }, timeText(Date.parse(row.modified))),
    make("td", null, row.ttl_ms === null ? "–" : span(row.ttl_ms)),
    cell,
  );
}

function showKeys() {
  const item = (row) => ({
    key: JSON.stringify([row.key, row.key_base64]),
    signature: row.version + span(row.ttl_ms),
    build: () => keyRow(row),
  });
  show(inKeys("tbody"), listing.rows.map(item));
}

// Fetches and shows the last page of the listing. Returns the error if the page is incomplete.
async function loadKeys() {
  const current = (listing = { ...listing }),
    { prefix, pages } = current,
    rows = [];
  let { cursor, before } = pages.at(-1),
    summary = "",
    failure;
  try {
    // A response stops at a group boundary, so one page may need several requests.
    for (let requests = 0; cursor !== undefined && rows.length < KEYS_SHOWN && requests < MAX_REQUESTS; requests += 1) {
      const page = await api(
        "/v1/keys?" + new URLSearchParams({ prefix, cursor, limit: KEYS_SHOWN - rows.length, keys_only: true }),
      );
      rows.push(...page.keys);
      cursor = page.cursor;
    }
  } catch (error) {
    failure = error;
    summary = "Listing failed: " + error.message + ". ";
  }
  if (listing !== current) return;
  listing.next = { cursor, before: before + rows.length };
  const isLast = cursor === undefined;
  const suffix = isLast ? " (last page)" : "";
  if (rows.length) summary += `Keys ${count(before + 1)} to ${count(before + rows.length)} of ${prefix}${suffix}`;
  else if (isLast) summary = `No ${before ? "further " : ""}key begins with ${prefix}`;
  put(inKeys(".rest"), summary);
  listing.rows = rows;
  showKeys();
  inKeys(".scroll").hidden = !rows.length;
  const pressed = document.activeElement;
  inKeys("[name=back]").hidden = pages.length === 1;
  inKeys("[name=on]").hidden = isLast;
  if (pressed.hidden) inKeys(rows.length ? ".scroll" : "input").focus();
  return failure;
}
// Shows the last page in `pages`, and keeps it current.
function listKeys(prefix, pages) {
  listing = { prefix, pages, rows: listing.rows };
  openValues.clear();
  // A text selection pauses live updates, but must not block navigation.
  selected = null;
  shown.delete(inKeys("tbody"));
  inKeys(".scroll").scrollTop = 0;
  // The keys are listed even if the watch is refused.
  loadKeys();
  showWatch("Connecting");
  watchKeys();
}
inKeys("form").addEventListener("submit", (event) => {
  event.preventDefault();
  const typed = inKeys("input").value;
  listKeys(typed.includes("/") ? typed : typed + "/", [{ cursor: "", before: 0 }]);
});
inKeys("[name=on]").addEventListener(
  "click",
  () => listing.next && listKeys(listing.prefix, [...listing.pages, listing.next]),
);
inKeys("[name=back]").addEventListener(
  "click",
  () => listing.pages.length > 1 && listKeys(listing.prefix, listing.pages.slice(0, -1)),
);
