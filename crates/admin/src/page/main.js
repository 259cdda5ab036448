// The main loop: fetches the cluster state, subscribes to events and renders the page.
const PAUSE_MS = 1000,
  WITHOUT_EVENTS_MS = 5000,
  HEALTH_MS = 15000,
  IDLE_MS = 30000,
  TIMEOUT_MS = 15000,
  TICK_MS = 10000;
let downSince = null,
  isLive = false,
  timer = 0,
  timerAt = Infinity,
  healthAt = -Infinity,
  isFetching = false;

async function api(path, payload) {
  const init = { headers: withToken({ Accept: "application/json" }) };
  // Admin operations have no client-side timeout. If a read times out, the server is considered unreachable.
  if (payload) Object.assign(init, { method: "POST", body: JSON.stringify(payload) });
  else init.signal = AbortSignal.timeout(TIMEOUT_MS);
  const reply = await fetch(path, init),
    date = Date.parse(reply.headers.get("date"));
  // The Date header has a resolution of one second, so small clock offsets are ignored.
  if (date) clockOffset = Math.abs(date + 500 - Date.now()) > 1500 ? date + 500 - Date.now() : 0;
  return bodyOf(reply);
}
// Returns the JSON body of a successful response, and throws the problem of any other.
async function bodyOf(reply) {
  const body = await reply.json().catch(() => ({}));
  if (!reply.ok) {
    const error = new Error(body.detail || "HTTP " + reply.status + " " + reply.statusText);
    throw Object.assign(error, { problem: body, status: reply.status });
  }
  return body;
}

function showStatus() {
  const at = model.at ? timeText(model.at) : "";
  put(
    by("pulse"),
    downSince
      ? "Unreachable since " + timeText(downSince) + (at ? "; showing data from " + at : "")
      : at
        ? (isLive ? "Live · updated " : "As of ") + at
        : "",
  );
  by("pulse").className = downSince ? "down" : isLive ? "live" : "";
  document.body.classList.toggle("stale", Boolean(downSince) || Boolean(model.noContact));
}
function showAll() {
  performance.mark("show");
  showProblems(Boolean(downSince));
  drawRing();
  showLoad();
  showTimeline();
  showTable("teams");
  showTable("nodes");
  showTable("groups");
  showPanel();
  showStatus();
  put(by("cluster"), "cluster " + model.ring.cluster);
  performance.measure("shown", "show");
}

async function refresh() {
  clearTimeout(timer);
  timerAt = Infinity;
  if (isLocked()) return undefined;
  if (isFetching) return refreshSoon(PAUSE_MS);
  isFetching = true;
  try {
    // Refetch the user periodically, because roles may change while the page is open.
    const isKnown = user && (user.mode === "off" || performance.now() - healthAt <= HEALTH_MS);
    const [ring, nodes] = await Promise.all([api("/v1/ring"), api("/v1/nodes"), isKnown || fetchUser()]);
    downSince = null;
    model.at = now();
    updateModel(ring, nodes.nodes);
    showAll();
    if (performance.now() - healthAt > HEALTH_MS) await refreshHealth();
    if (opened) await fetchDetail();
    if (!isLive) {
      noteOperations((await api("/v1/operations")).operations);
      showTimeline();
    }
  } catch (error) {
    if (error.status === 401 || error.status === 403)
      showLogin(error.status === 403 || sessionStorage.getItem(TOKEN) ? error.message : "");
    downSince = downSince || now();
    if (model.ring) showAll();
    else {
      put(by("state"), "The admin server is unreachable: " + error.message);
      by("summary").className = "card down";
    }
    showStatus();
  }
  isFetching = false;
  // Events normally trigger the next refresh. Fall back to polling while the event stream is down.
  if (!isLive || downSince) refreshSoon(WITHOUT_EVENTS_MS);
  if (!document.hidden && model.nodes.some((node) => node.load)) refreshSoon(loadIntervalMs());
  return undefined;
}
// Fetches disk space, clock offsets, teams and traffic. This runs rarely because the server queries every node.
async function refreshHealth() {
  healthAt = performance.now();
  const [health] = await Promise.all([api("/v1/health").catch(() => null), refreshTeams(), refreshTraffic()]);
  // On failure, a full refresh detects whether the admin server is unreachable.
  if (!health) return refreshSoon(PAUSE_MS);
  model.health = new Map(health.nodes.map((node) => [node.id, node]));
  if (health.nodes.length) model.backups = health;
  // Check again sooner while a node has a problem, so that its resolution shows up quickly.
  if (health.nodes.some((node) => node.problem || node.disk_full)) refreshSoon(HEALTH_MS);
  return showAll();
}
function refreshSoon(wait) {
  const at = performance.now() + wait;
  if (at >= timerAt) return;
  clearTimeout(timer);
  timerAt = at;
  timer = setTimeout(refresh, wait);
}

let frame = 0;
function handleEvent(kind, data) {
  if (!Object.hasOwn(EVENTS, kind)) return;
  note(kind, data);
  if (!data.at_ms || data.at_ms > model.at - PAUSE_MS) refreshSoon(document.hidden ? WITHOUT_EVENTS_MS : PAUSE_MS / 4);
  frame =
    frame ||
    requestAnimationFrame(() => {
      frame = 0;
      if (model.ring) {
        showTimeline();
        showPanel();
      }
    });
}
const clusterEvents = {
  retry: 2000,
  onOpen() {
    isLive = true;
    if (downSince) refreshSoon(0);
    else showStatus();
  },
};
async function listen() {
  if (isLocked()) return;
  // The stream first replays recent or missed events. Errors are ignored here because the next refresh reports them.
  await readEvents("/v1/events?recent=200", clusterEvents, handleEvent).catch(() => null);
  isLive = false;
  refreshSoon(PAUSE_MS);
  setTimeout(listen, clusterEvents.retry);
}

setInterval(() => {
  if (!model.ring || document.hidden) return;
  // Update the displayed age of each problem.
  showProblems(Boolean(downSince));
  // Poll even without events: a filling disk generates no event, and a hung server looks like an idle stream.
  if (!downSince && performance.now() - healthAt > IDLE_MS) refreshHealth();
}, TICK_MS);
by("refresh").addEventListener("click", () => {
  healthAt = -Infinity;
  refresh();
});
document.addEventListener("visibilitychange", () => {
  if (!document.hidden && now() - model.at > PAUSE_MS) refreshSoon(0);
});
// Rendering is paused while text is selected, so render again when the selection is cleared.
let wasSelected = false;
document.addEventListener("selectionchange", () => {
  if (wasSelected && !selected && model.ring)
    setTimeout(() => {
      if (!selected) showAll();
    }, PAUSE_MS);
  wasSelected = Boolean(selected);
});

by("lookup").addEventListener("submit", async (event) => {
  event.preventDefault();
  const key = by("key").value;
  try {
    const answer = await api("/v1/lookup?key=" + encodeURIComponent(key));
    lookup = answer;
    by("found").replaceChildren(
      make(
        "p",
        null,
        answer.group
          ? [
              code(answer.key),
              " belongs to group ",
              groupLink(answer.group),
              "; leader: ",
              answer.leader ? nodeLink(answer.leader) : "none",
              "; members: ",
              nodeList(
                answer.members.map((member) => member.node),
                5,
              ),
              ".",
            ]
          : [code(answer.key), " has no known owner and is unavailable."],
      ),
    );
  } catch (error) {
    lookup = null;
    by("found").replaceChildren(make("p", { class: "outcome warn" }, icon("warn"), linkify(error.message)));
  }
  drawRing();
});

// The link to the gateways' page for keys. An address that begins with a port is on this page's host.
const keysUrl = by("keys").dataset.url;
by("keys").href = keysUrl.startsWith(":") ? location.protocol + "//" + location.hostname + keysUrl : keysUrl;
by("keys").hidden = !keysUrl;

refresh().then(() => {
  listen();
  route();
});
