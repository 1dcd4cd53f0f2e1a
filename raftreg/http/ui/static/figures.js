// Numbers and times as text. Each number has its unit.

const moments = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "long" });
const clock = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const UNITS = [["day", 86_400_000, 2], ["h", 3_600_000, 2], ["min", 60_000, 2], ["s", 1_000, 1]];
const MS = { h: 3_600_000, m: 60_000, s: 1_000, ms: 1 };

/** Format with at most one decimal, and without one from 10 on. */
const short = (number) => (number < 9.95 ? number.toFixed(1).replace(".0", "") : number.toFixed(0));

/** Format a share from 0 to 1. Only an exact 0 gives "0 %", and only an exact 1 gives "100 %". */
export function percent(share) {
  if (share > 0 && share < 0.001) return "< 0.1 %";
  if (share > 0.999 && share < 1) return "> 99.9 %";
  return `${(share * 100).toFixed(1).replace(".0", "")} %`;
}

/** Format milliseconds with the largest unit that fits: "12 ms", "1.5 s", "90 s", "5 min", "3 days". */
export function duration(ms) {
  const [unit, size] = UNITS.find(([, size, least]) => ms >= size * least) ?? ["ms", 1];
  const number = short(ms / size);
  return `${number} ${unit}${unit === "day" && number !== "1" ? "s" : ""}`;
}

/** Format a duration of the API, such as "1m30s". */
export function span(text) {
  const parts = [...text.matchAll(/([\d.]+)(h|ms|m|s)/g)];
  return duration(parts.reduce((sum, [, number, unit]) => sum + number * MS[unit], 0));
}

/** Format a number of calls a second. */
export const rate = (perSecond) => `${short(perSecond)}/s`;

/** Format a time of the API, such as "2026-01-02T03:04:05Z", with its date and zone; "" without a time. */
export const moment = (text) => (text ? moments.format(new Date(text)) : "");

/** Format milliseconds since the Unix epoch as a time of the day. */
export const time = (ms) => clock.format(ms);

/** Format milliseconds in whole units: "45 s", "2 min". */
export function whole(ms) {
  const [, size] = UNITS.find(([, size, least]) => ms >= size * least) ?? UNITS.at(-1);
  return duration(Math.floor(ms / size) * size);
}

/** Tell how long ago a time of the API is. */
export function ago(text) {
  const ms = Date.now() - Date.parse(text);
  return ms < 1_000 ? "just now" : `${whole(ms)} ago`;
}
