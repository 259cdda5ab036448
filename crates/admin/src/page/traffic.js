// Plots the last hour of requests, errors and latency. The admin server keeps the history.
/** @typedef {{at_ms: number, requests_per_second: number, errors_per_second: number, p99_ms: number | null}} Sample */
const HOUR_MS = 3600000;
// A line is interrupted if two samples are further apart than this.
const MAX_STEP_MS = 35000;
const rateText = new Intl.NumberFormat("en", {
  maximumFractionDigits: 0,
  maximumSignificantDigits: 2,
  roundingPriority: "morePrecision",
}).format;
/** @type {[string, Exclude<keyof Sample, "at_ms">, (value: number) => string][]} */
const PLOTS = [
  ["Requests/s", "requests_per_second", rateText],
  ["Errors/s", "errors_per_second", rateText],
  ["p99", "p99_ms", (ms) => `${rateText(ms)} ms`],
];

/** @type {(samples: Sample[], plot: (typeof PLOTS)[number]) => Element} */
function plot(samples, [title, field, format]) {
  const end = now();
  const known = samples.filter((sample) => sample[field] !== null && end - sample.at_ms <= HOUR_MS);
  const peak = Math.max(0, ...known.map((sample) => Number(sample[field])));
  const steps = known.map((sample, index) => {
    const [age, height] = [(end - sample.at_ms) / HOUR_MS, Number(sample[field]) / (peak || 1)];
    const point = `${100 - 100 * age} ${100 - 100 * height}`;
    // The empty segment makes a lone sample visible as a dot.
    return sample.at_ms - (known[index - 1]?.at_ms ?? 0) > MAX_STEP_MS ? `M${point}h0` : `L${point}`;
  });
  const drawn = shape("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" });
  drawn.append(shape("path", { class: peak ? field : "", d: steps.join("") }));
  const last = known.at(-1);
  const latest = last && end - last.at_ms <= MAX_STEP_MS ? format(Number(last[field])) : "–";
  return make(
    "figure",
    null,
    make("figcaption", null, `${title} `, make("b", null, latest), make("small", null, `peak ${format(peak)}`)),
    drawn,
    make("small", null, make("span", null, "1 h ago"), make("span", null, "now")),
  );
}

// An error keeps the last known plots, as for the rest of the page.
async function refreshTraffic() {
  /** @type {{samples: Sample[]} | null} */
  const reply = await api("/v1/traffic").catch(() => null);
  if (!reply) return;
  const none = make("p", { class: "faint" }, "No server has reported its requests yet.");
  by("plots")?.replaceChildren(...(reply.samples.length ? PLOTS.map((one) => plot(reply.samples, one)) : [none]));
}
