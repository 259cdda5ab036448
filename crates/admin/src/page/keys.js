// The key browser: lists the keys of a partition page by page, and fetches values on demand.
const KEYS_SHOWN = 50,
  VALUE_SHOWN = 4096,
  MAX_REQUESTS = 20;
const inKeys = (css) => by("keys").querySelector(css);
// The current listing. Each visited page is stored as its cursor and the number of preceding keys.
let listing = { prefix: "", pages: [] };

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
  cell.firstChild.focus({ preventScroll: true });
}
function keyRow(row) {
  const key = textOf(row, "key"),
    button = make("button", { class: "quiet", "aria-label": "Show the value of " + key }, "Show"),
    cell = make("td", null, button);
  button.addEventListener("click", () => showValue(row, cell));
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

// Fetches and shows the last page in `pages`.
async function listKeys(prefix, pages) {
  const current = (listing = { prefix, pages }),
    rows = [];
  let { cursor, before } = pages.at(-1),
    summary = "";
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
    summary = "Listing failed: " + error.message + ". ";
  }
  if (listing !== current) return;
  listing.next = { cursor, before: before + rows.length };
  const isLast = cursor === undefined;
  const suffix = isLast ? " (last page)" : "";
  if (rows.length) summary += `Keys ${count(before + 1)} to ${count(before + rows.length)} of ${prefix}${suffix}`;
  else if (isLast) summary = `No ${before ? "further " : ""}key begins with ${prefix}`;
  put(inKeys(".rest"), summary);
  inKeys("tbody").replaceChildren(...rows.map(keyRow));
  inKeys(".scroll").hidden = !rows.length;
  inKeys(".scroll").scrollTop = 0;
  const pressed = document.activeElement;
  inKeys("[name=back]").hidden = pages.length === 1;
  inKeys("[name=on]").hidden = isLast;
  if (pressed.hidden) inKeys(rows.length ? ".scroll" : "input").focus();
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
