// Keeps the key browser current. The page is reloaded when a watch goes live, and the watch is reopened at its first
// change. A busy prefix therefore costs one page per RELOAD_MS, and a large prefix is never listed in full.
const RELOAD_MS = 500,
  RECONNECT_MS = 2000,
  // A healthy watch sends `progress` every 10 s.
  SILENCE_MS = 25000;
let watch = new AbortController(),
  watchTimer = 0;

/** @type {(text: string, state?: string) => void} */
function showWatch(text, state = "") {
  put(inKeys("#watch"), text);
  inKeys("#watch").className = state;
}

/** @type {(action: () => void, wait: number) => void} */
function setWatchTimer(action, wait) {
  clearTimeout(watchTimer);
  watchTimer = setTimeout(action, wait);
}

async function watchKeys() {
  watch.abort();
  watch = new AbortController();
  // A browser opens only six connections to a server, so a hidden tab gives its watch up.
  if (document.hidden || isLocked()) return showWatch("Paused");
  const current = watch,
    reloadAt = performance.now() + RELOAD_MS,
    expectEvent = () => setWatchTimer(() => current.abort(new Error("no answer")), SILENCE_MS);
  /** @type {(kind: string, data: {detail?: string}) => Promise<boolean>} */
  const onEvent = async (kind, data) => {
    if (watch !== current) return true;
    expectEvent();
    if (kind === "closed") throw new Error(data.detail);
    if (kind !== "live") return kind !== "progress";
    const failure = await loadKeys();
    if (failure) throw failure;
    if (watch === current) showWatch("Live", "live");
    return false;
  };
  expectEvent();
  const path = `/v1/watch?keys_only&prefix=${encodeURIComponent(listing.prefix)}`;
  const end = await readEvents(path, { signal: current.signal }, onEvent).catch((error) => error);
  current.abort();
  if (watch !== current) return;
  if (end === true) return setWatchTimer(watchKeys, reloadAt - performance.now());
  if ([400, 401, 403].includes(end?.status)) return showWatch(`Not live: ${end.message}`, "down");
  showWatch(`Reconnecting: ${end?.message ?? "disconnected"}`, "down");
  setWatchTimer(watchKeys, RECONNECT_MS);
}
document.addEventListener("visibilitychange", () => listing.prefix && watchKeys());
