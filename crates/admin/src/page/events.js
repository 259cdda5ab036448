// Server-sent events, read by fetch: an EventSource cannot send a token.
let lastEvent = null,
  retryMs = 2000;

// Calls `opened` once the stream stands and `heard` for each event, until it ends.
async function readEvents(path, opened, heard) {
  const headers = withToken({ Accept: "text/event-stream", ...(lastEvent === null ? {} : { "Last-Event-ID": lastEvent }) });
  const reply = await fetch(path, { headers, cache: "no-store" });
  if (!reply.ok) throw new Error(reply.statusText);
  opened();
  const reader = reply.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", piece; !(piece = await reader.read()).done; ) {
    const blocks = (rest + piece.value).split("\n\n");
    rest = blocks.pop();
    for (const block of blocks) {
      const fields = Object.fromEntries([...block.matchAll(/(?:^|\n)(\w+): ?([^\n]*)/g)].map((line) => line.slice(1)));
      if (fields.id) lastEvent = fields.id;
      if (fields.retry) retryMs = Number(fields.retry);
      if (fields.data) heard(fields.event, JSON.parse(fields.data));
    }
  }
}
