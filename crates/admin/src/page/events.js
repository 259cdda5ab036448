// Reads server-sent events with fetch, because EventSource cannot send an Authorization header.

// Calls `onEvent` for each event. Resolves when the stream ends. `stream` holds the callback `onOpen`, and receives the
// server's last `id` and `retry` for the next connection.
async function readEvents(path, stream, onEvent) {
  const headers = withToken({ Accept: "text/event-stream", ...(stream.id && { "Last-Event-ID": stream.id }) });
  const reply = await fetch(path, { headers, cache: "no-store" });
  if (!reply.ok) await bodyOf(reply);
  stream.onOpen();
  const reader = reply.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", piece; !(piece = await reader.read()).done; ) {
    const blocks = (rest + piece.value).split("\n\n");
    rest = blocks.pop();
    for (const block of blocks) {
      const fields = Object.fromEntries([...block.matchAll(/(?:^|\n)(\w+): ?([^\n]*)/g)].map((line) => line.slice(1)));
      if (fields.id) stream.id = fields.id;
      if (fields.retry) stream.retry = Number(fields.retry);
      if (fields.data) onEvent(fields.event, JSON.parse(fields.data));
    }
  }
}
