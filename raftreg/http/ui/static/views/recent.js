// The last 15 minutes of a service: calls, errors, latency and healthy instances.

import { html } from "../vendor/preact.js";
import { Charts } from "../chart.js";
import { duration, percent, rate } from "../figures.js";

const share = (field) => (point) => (point.Calls ? point[field] / point.Calls : null);
const none = (point) => (point.Calls === 0 ? "no calls" : "unknown");

const CALLS = [
  { title: "Calls", format: rate, least: 1, none, lines: [{ name: "all callers", style: "new", of: (point) => point.perSecond }] },
  {
    title: "Errors", format: percent, least: 0.01, none,
    lines: [{ name: "failed", style: "bad", of: share("Errors") }, { name: "denied", style: "denied", of: share("Denied") }],
  },
  { title: "Latency", format: duration, least: 1, none, lines: [{ name: "mean", style: "new", of: (point) => point.MeanMs ?? null }] },
];
const INSTANCES = {
  title: "Instances", format: String, least: 1, none: () => "unknown",
  lines: [{ name: "healthy", style: "new", of: (point) => point.Healthy }, { name: "all", style: "old", of: (point) => point.Instances }],
};

/** `history` is the answer of /v1/mesh/history. The charts of calls are left out if nobody can have reported a call. */
export function Recent({ history: { StepSeconds, Points }, hasSidecars }) {
  const rows = Points.map((point) => ({
    ...point, at: Date.parse(point.Time) + StepSeconds * 1_000, perSecond: point.Calls === null ? null : point.Calls / StepSeconds,
  }));
  const charts = hasSidecars || rows.some((row) => row.Calls) ? [...CALLS, INSTANCES] : [INSTANCES];
  return html`<section class="recent"><h2>Last 15 minutes</h2>
    <${Charts} rows=${rows} charts=${charts} caption="Calls, errors, latency and instances of the last 15 minutes" /></section>`;
}
