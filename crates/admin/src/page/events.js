// Reads server-sent events with fetch, because EventSource cannot send an Authorization header.
let lastEvent = null,
  retryMs = 2000;

// Calls `onOpen` when the stream is connected and `onEvent` for each event. Resolves when the stream ends.
async function readEvents(path, onOpen, onEvent) {
  const headers = withToken({
    Accept: "text/event-stream",
    ...(lastEvent === null ? {} : { "Last-Event-ID": lastEvent }),
  });
  const reply = await fetch(path, { headers, cache: "no-store" });
  if (!reply.ok) throw new Error(reply.statusText);
  onOpen();
  const reader = reply.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", piece; !(piece = await reader.read()).done; ) {
    const blocks = (rest + piece.value).split("\n\n");
    rest = blocks.pop();
    for (const block of blocks) {
      const fields = Object.fromEntries([...block.matchAll(/(?:^|\n)(\w+): ?([^\n]*)/g)].map((line) => line.slice(1)));
      if (fields.id) lastEvent = fields.id;
      if (fields.retry) retryMs = Number(fields.retry);
      if (fields.data) onEvent(fields.event, JSON.parse(fields.data));
    }
  }
}
