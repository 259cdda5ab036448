/** @type {Map<string, string>} */
const config = new Map();

/** @param {string} cursor The ID of the last event, or "" to start with the current state. */
function connect(cursor) {
  const start = cursor ? `cursor=${encodeURIComponent(cursor)}` : "from=state";
  const source = new EventSource(`/v1/watch?prefix=config/&whole&${start}`);
  for (const kind of ["reset", "changes", "live", "whole", "progress"]) {
    source.addEventListener(kind, (event) => {
      cursor = event.lastEventId;
      if (kind === "reset") config.clear();
      for (const change of JSON.parse(event.data).changes ?? []) {
        if (change.deleted) config.delete(change.key);
        else config.set(change.key, change.value);
      }
      if (kind === "live" || kind === "whole") document.body.textContent = JSON.stringify(Object.fromEntries(config));
    });
  }
  source.onerror = () => {
    document.body.textContent = "Reconnecting";
    // EventSource resumes a broken stream by itself, but gives up after an error status such as 502.
    if (source.readyState === EventSource.CLOSED) setTimeout(() => connect(cursor), 2000);
  };
}
connect("");
