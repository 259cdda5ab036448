// The main loop: fetches the cluster state, subscribes to events and renders the page.
const PAUSE_MS = 1000,
  WITHOUT_EVENTS_MS = 5000,
  HEALTH_MS = 15000,
  QUIET_MS = 30000,
  ANSWER_MS = 15000,
  TICK_MS = 10000;
let goneSince = null,
  isLive = false,
  timer = 0,
  timerAt = Infinity,
  healthAt = -Infinity,
  isAsking = false;

async function ask(path, order) {
  const how = { headers: withToken({ Accept: "application/json" }) };
  // Admin operations have no client-side timeout. If a read times out, the server is considered unreachable.
  if (order) Object.assign(how, { method: "POST", body: JSON.stringify(order) });
  else how.signal = AbortSignal.timeout(ANSWER_MS);
  const reply = await fetch(path, how),
    date = Date.parse(reply.headers.get("date"));
  // The Date header has a resolution of one second, so small clock offsets are ignored.
  if (date) ahead = Math.abs(date + 500 - Date.now()) > 1500 ? date + 500 - Date.now() : 0;
  const body = await reply.json().catch(() => ({}));
  if (!reply.ok) {
    const error = new Error(body.detail || "The answer was " + reply.status + " " + reply.statusText);
    throw Object.assign(error, { problem: body, status: reply.status });
  }
  return body;
}

function showPulse() {
  const at = known.at ? moment(known.at) : "";
  put(
    by("pulse"),
    goneSince
      ? "No answer since " + moment(goneSince) + (at ? "; shown is what was known at " + at : "")
      : at
        ? (isLive ? "Live · figures of " : "As of ") + at
        : "",
  );
  by("pulse").className = goneSince ? "down" : isLive ? "live" : "";
  document.body.classList.toggle("stale", Boolean(goneSince) || Boolean(known.isBlind));
}
function showAll() {
  performance.mark("show");
  showTroubles(Boolean(goneSince));
  drawRing();
  showLoad();
  showLine();
  showTable("nodes");
  showTable("groups");
  showPanel();
  showPulse();
  put(by("cluster"), "cluster " + known.ring.cluster);
  performance.measure("shown", "show");
}

async function refresh() {
  clearTimeout(timer);
  timerAt = Infinity;
  if (isLocked()) return undefined;
  if (isAsking) return refreshSoon(PAUSE_MS);
  isAsking = true;
  try {
    // Refetch the user periodically, because roles may change while the page is open.
    const isKnown = caller && (caller.mode === "off" || performance.now() - healthAt <= HEALTH_MS);
    const [ring, nodes] = await Promise.all([ask("/v1/ring"), ask("/v1/nodes"), isKnown || askCaller()]);
    goneSince = null;
    known.at = now();
    learn(ring, nodes.nodes);
    showAll();
    if (performance.now() - healthAt > HEALTH_MS) await refreshHealth();
    if (opened) await askDetail();
    if (!isLive) {
      noteOperations((await ask("/v1/operations")).operations);
      showLine();
    }
  } catch (error) {
    if (error.status === 401 || error.status === 403) showLogin(error.status === 403 || sessionStorage.getItem(TOKEN) ? error.message : "");
    goneSince = goneSince || now();
    if (known.ring) showAll();
    else {
      put(by("state"), "The admin program does not answer: " + error.message);
      by("verdict").className = "card down";
    }
    showPulse();
  }
  isAsking = false;
  // Events normally trigger the next refresh. Fall back to polling while the event stream is down.
  if (!isLive || goneSince) refreshSoon(WITHOUT_EVENTS_MS);
  if (!document.hidden && known.nodes.some((node) => node.load)) refreshSoon(loadEveryMs());
  return undefined;
}
// Fetches disk space, versions and clock offsets. This runs rarely because the server queries every node.
async function refreshHealth() {
  healthAt = performance.now();
  const health = await ask("/v1/health").catch(() => null);
  // On failure, a full refresh detects whether the admin server is unreachable.
  if (!health) return refreshSoon(PAUSE_MS);
  known.health = new Map(health.nodes.map((node) => [node.id, node]));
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
function hear(kind, data) {
  if (!Object.hasOwn(EVENTS, kind)) return;
  note(kind, data);
  if (!data.at_ms || data.at_ms > known.at - PAUSE_MS) refreshSoon(document.hidden ? WITHOUT_EVENTS_MS : PAUSE_MS / 4);
  frame =
    frame ||
    requestAnimationFrame(() => {
      frame = 0;
      if (known.ring) {
        showLine();
        showPanel();
      }
    });
}
async function listen() {
  if (isLocked()) return;
  const stands = () => {
    isLive = true;
    if (goneSince) refreshSoon(0);
    else showPulse();
  };
  // The stream first replays recent or missed events. Errors are ignored here because the next refresh reports them.
  await readEvents("/v1/events?recent=200", stands, hear).catch(() => null);
  isLive = false;
  refreshSoon(PAUSE_MS);
  setTimeout(listen, retryMs);
}

setInterval(() => {
  if (!known.ring || document.hidden) return;
  // Update the displayed age of each problem.
  showTroubles(Boolean(goneSince));
  // Poll even without events: a filling disk generates no event, and a hung server looks like an idle stream.
  if (!goneSince && performance.now() - healthAt > QUIET_MS) refreshHealth();
}, TICK_MS);
by("again").addEventListener("click", () => {
  healthAt = -Infinity;
  refresh();
});
document.addEventListener("visibilitychange", () => {
  if (!document.hidden && now() - known.at > PAUSE_MS) refreshSoon(0);
});
// Rendering is paused while text is selected, so render again when the selection is cleared.
let wasSelected = false;
document.addEventListener("selectionchange", () => {
  if (wasSelected && !selected && known.ring)
    setTimeout(() => {
      if (!selected) showAll();
    }, PAUSE_MS);
  wasSelected = Boolean(selected);
});

by("lookup").addEventListener("submit", async (event) => {
  event.preventDefault();
  const key = by("key").value;
  try {
    const answer = await ask("/v1/lookup?key=" + encodeURIComponent(key));
    looked = answer;
    by("found").replaceChildren(
      make(
        "p",
        null,
        answer.group
          ? [
              code(answer.key),
              " lies in group ",
              groupLink(answer.group),
              ", led by ",
              answer.leader ? nodeLink(answer.leader) : "nobody",
              "; members are ",
              nodeList(
                answer.members.map((member) => member.node),
                5,
              ),
              ".",
            ]
          : [code(answer.key), " lies where no group is known: it can be neither read nor written."],
      ),
    );
  } catch (error) {
    looked = null;
    by("found").replaceChildren(make("p", { class: "outcome weak" }, icon("weak"), named(error.message)));
  }
  drawRing();
});

refresh().then(() => {
  listen();
  route();
});
