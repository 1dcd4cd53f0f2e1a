// The leader's list of problems. The views take their verdicts from it.

import { html } from "./vendor/preact.js";
import { REMOTE, path } from "./api.js";
import { moment } from "./figures.js";
import { Mark, Some, count, useLive, visible } from "./parts.js";

const COMMAND = /`((?:'[^']*'|"[^"]*"|[^`'"])*)`/; // a quoted name in it may have backticks
const VIEWS = new Map([["service", "services"], ["host", "nodes"]]);

export const isAlarm = (row) => !row.Warning && !row.Settling;

/** Tell whether a problem is a failing check, which the tables of instances show as well. */
export const isOfCheck = ({ Code }) => Code === "check_critical" || Code === "check_warning";

/**
 * Follow the problems of a `subject`, or all, that `holds` selects. Returns their `rows`, and `isWhole` if no other one can
 * exist. Otherwise `doubt` gives the reason, once there is an answer.
 */
export function useProblems({ subject = "", holds = () => true } = {}) {
  const { answers, outage } = useLive({ path: path`problems?stale&subject=${subject}`, isPolled: true });
  const answer = outage ?? answers?.[0];
  const doubt = answer && doubtOf(answer);
  return { rows: answer?.data?.Problems.filter(holds) ?? [], hosts: answer?.data?.Hosts, doubt, isWhole: doubt === "" };
}

/** Count the `hosts` of `useProblems`, as the end of a sentence. */
export const awayText = (hosts, drained = hosts?.Drained.length) =>
  (hosts?.Missing ? `, ${hosts.Missing} missing` : "") + (drained ? `, ${drained} in maintenance` : "");

/** Tell whether a host is in maintenance although no check may say so, because its agent has stopped. */
export const isDrained = (hosts, node) => Boolean(hosts?.Drained.some((host) => host.Node === node && host.State !== "alive"));

function doubtOf({ data, message }) {
  if (REMOTE) return "The list of problems is not available for another datacenter.";
  if (!data) return `The list of problems is not available: ${message}.`;
  if (!data.Complete) return `Some problems may not be ${visible()}: the whole list needs operator:read, and read for all services and nodes.`;
  return data.Omitted ? `The list leaves out ${count(data.Omitted, "more problem")}.` : "";
}

/** Return status and text for a result of `useProblems`. `healthy` is the text if all is known to be well. */
export function verdictOfList({ rows, isWhole }, healthy) {
  const lasting = rows.filter((row) => !row.Settling);
  const alarms = lasting.filter(isAlarm).length;
  const text = [[alarms, "problem"], [lasting.length - alarms, "warning"]].filter(([number]) => number).map((each) => count(...each)).join(", ");
  if (text) return { status: alarms ? "critical" : "warning", text };
  if (!isWhole) return { status: "unknown", text: "Problems can't be ruled out" };
  return rows.every(isOfCheck) ? { status: "passing", text: healthy } : { status: "unknown", text: "No lasting problem" };
}

/** Show a result of `useProblems`. */
export function Problems({ rows, doubt }) {
  const { lasting, settling } = Object.groupBy(rows, (row) => (row.Settling ? "settling" : "lasting"));
  const list = (all) => html`<${Some} rows=${all} step=${5}>${(shown) => html`<ul class="list">${shown.map((row) => html`<${Problem} ...${row} />`)}</ul>`}<//>`;
  return html`<div class="problems">
    ${doubt && html`<p class="hint">${doubt}</p>`}
    ${lasting && html`<section><h2>Problems and warnings <span class="quiet">${lasting.length}</span></h2>${list(lasting)}</section>`}
    ${settling && html`<details class="hint"><summary>${count(settling.length, "new finding")} that a restart or a deployment may explain</summary>${list(settling)}</details>`}
  </div>`;
}

const withCommands = (text) => text.split(COMMAND).map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));

function Change({ Time, Text, By, Values, Undo }) {
  return html`<p>Before it, at <time datetime=${Time}>${moment(Time)}</time>: ${Text}${By && `, by ${By}`}</p>
    ${Values.map((line) => html`<p><code>${line}</code></p>`)}
    ${Undo && html`<p class="quiet">To go back: ${withCommands(Undo)}</p>`}`;
}

function Problem({ Subject, Host, Since, Fact, Remedy, Warning, Settling, Changes = [] }) {
  const [kind] = Subject.split(" ");
  const href = VIEWS.has(kind) && path`#/${VIEWS.get(kind)}/${Subject.slice(kind.length + 1)}`;
  return html`<li class="check"><${Mark} status=${Settling ? "unknown" : Warning ? "warning" : "critical"} /><div>
    <p><strong>${href ? html`<a href=${href}>${Subject}</a>` : Subject}</strong>${" "}
      <small class="quiet">${Warning && "warning "}since <time datetime=${Since}>${moment(Since)}</time>${Host && `, reported by ${Host}`}</small></p>
    <p>${Fact}</p>
    <p class="quiet">${withCommands(Remedy)}</p>
    ${Changes.map((change) => html`<${Change} ...${change} />`)}
  </div></li>`;
}
