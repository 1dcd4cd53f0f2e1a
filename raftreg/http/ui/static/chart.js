// Lines over time, drawn as SVG, and the same numbers as a table.

import { html, useState } from "./vendor/preact.js";
import { time } from "./figures.js";

const LABEL_WIDTH = 9; // of a mark, in percent of the chart

/**
 * Several charts with a common time. The pointer shows the values of a moment in all of them.
 *
 * - `rows`: moments in order, with `at` in ms and the data of the lines.
 * - `lines`: `{name, style, of}`: `of` gets the data of a line from a row. The style is "new" or "bad" for a
 *   solid line, "old" or "denied" for a dashed one.
 * - `charts`: `{title, format, least, of}`: `of` gets a number from these data, or null: then the line has a gap.
 *   The scale begins at 0 and ends at `least` or above. A chart may have `lines` of its own, and `none`, which gets
 *   the row of a gap and returns its text.
 * - `marks`: `{at, text}`: moments with a vertical line.
 */
export function Charts({ rows, lines, charts: given, marks = [], caption }) {
  const charts = given.map((chart) => ({ lines, of: (value) => value, none: () => "no calls", ...chart }));
  const [picked, setPicked] = useState(null);
  if (!rows.length) return null;
  const begin = rows[0].at;
  const span = rows.at(-1).at - begin || 1;
  const x = (at) => Math.max((100 * (at - begin)) / span, 0);
  const shown = rows.find(({ at }) => at === picked) ?? rows.at(-1);
  const pick = (event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    const at = begin + (span * (event.clientX - left)) / width;
    setPicked(rows.reduce((best, row) => (Math.abs(row.at - at) < Math.abs(best.at - at) ? row : best)).at);
  };
  const leave = () => setPicked(null);
  return html`
    <div class="charts">${charts.map((chart) => html`
      <${Chart} key=${chart.title} ...${{ chart, rows, marks, x, shown, pick, leave }} isPicked=${shown.at === picked} />`)}
    </div>
    <details class="figures"><summary>Show as a table</summary>
      <${Figures} ...${{ rows, charts, caption }} />
    </details>`;
}

function Chart({ chart, rows, marks, x, shown, isPicked, pick, leave }) {
  const { title, format, of, lines } = chart;
  const top = scale(Math.max(chart.least, ...rows.flatMap((row) => lines.map((line) => of(line.of(row)) ?? 0))));
  const y = (value) => 100 - (100 * value) / top;
  return html`<figure aria-hidden="true">
    <figcaption><strong>${title}</strong>${lines.map((line) => html`
      <span key=${line.name} class="line ${line.style}">${line.name} <b>${text(chart, line, shown)}</b></span>`)}</figcaption>
    <div class="plot" onPointerMove=${pick} onPointerDown=${pick} onPointerLeave=${leave}>
      <svg viewBox="0 0 100 100" preserveAspectRatio="none">
        ${marks.map(({ at }) => html`<path class="mark-line" key=${at} d="M${x(at)} 0V100" />`)}
        ${lines.map((line) => html`<${Line} key=${line.name} style=${line.style} pieces=${pieces(rows, (row) => of(line.of(row)), x, y)} />`)}
        ${isPicked && html`<path class="picked" d="M${x(shown.at)} 0V100" />`}
      </svg>
      <span class="top">${format(top)}</span>
      ${apart(marks, x).map(({ at, text: name }) => html`<span key=${at} class="name" style=${{ left: `${x(at)}%` }}>${name}</span>`)}
    </div>
    <div class="row spread quiet"><span>${time(rows[0].at)}</span><span>${isPicked ? time(shown.at) : ""}</span><span>${time(rows.at(-1).at)}</span></div>
  </figure>`;
}

function text({ format, of, none }, line, row) {
  const value = of(line.of(row));
  return value === null ? none(row) : format(value);
}

/** A solid line has a tinted area below it, so that a gap differs from 0. */
function Line({ style, pieces: parts }) {
  const line = parts.map((points) => `M${points[0]}h0L${points.join(" ")}`).join("");
  const area = parts.map((points) => `M${points[0][0]},100L${points.join(" ")}V100Z`).join("");
  return html`<path class="area ${style}" d=${area} /><path class=${style} d=${line} />`;
}

/** Return the points of a line, in pieces: it is interrupted where there is no value. */
function pieces(rows, value, x, y) {
  const found = [[]];
  for (const row of rows) {
    if (value(row) === null) found.push([]);
    else found.at(-1).push([x(row.at).toFixed(2), y(value(row)).toFixed(2)]);
  }
  return found.filter((points) => points.length);
}

/** Round up to 1, 2 or 5 times a power of ten. */
function scale(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].find((step) => step * power >= value * 0.999) * power;
}

/** Leave out marks whose names would cover that of the mark before. */
function apart(marks, x) {
  let free = 0;
  return marks.filter(({ at }) => {
    if (x(at) < free || x(at) > 100 - LABEL_WIDTH / 2) return false;
    free = x(at) + LABEL_WIDTH;
    return true;
  });
}

function Figures({ rows, charts, caption }) {
  return html`<div class="scroll" tabindex="0" role="region" aria-label=${caption}><table class="numbers">
    <caption class="unseen">${caption}</caption>
    <thead><tr><th>Until</th>${charts.flatMap((chart) => chart.lines.map((line) => html`
      <th key="${chart.title}/${line.name}">${chart.title}<div>${line.name}</div></th>`))}</tr></thead>
    <tbody>${rows.toReversed().map((row) => html`<tr key=${row.at}><th scope="row">${time(row.at)}</th>
      ${charts.flatMap((chart) => chart.lines.map((line) => html`<td key="${chart.title}/${line.name}">${text(chart, line, row)}</td>`))}
    </tr>`)}</tbody>
  </table></div>`;
}
