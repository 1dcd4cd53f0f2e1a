// Rows of /v1/mesh/traffic: their sum, and what is wrong with them. Pure.

/** The ways in which a call is not served: the field of a sum with their share, and their word. */
const LOSSES = [["DeniedShare", "denied"], ["LimitedShare", "refused"], ["ErrorShare", "errors"]];

/** 0: a share under 1 %; 1: to 5 %; 2: more. */
export const severity = (share) => (share > 0.05 ? 2 : share >= 0.01 ? 1 : 0);

/**
 * Sum rows up. Intentions deny calls; rate limits and missing routes refuse them. `level` is the severity of all calls
 * that were not served, and `losses` has their kinds as `{word, share}`, the largest first.
 */
export function sum(rows) {
  const PerSecond = rows.reduce((total, row) => total + row.PerSecond, 0);
  const mean = (share) => (PerSecond ? rows.reduce((total, row) => total + row.PerSecond * share(row), 0) / PerSecond : 0);
  const shares = {
    ErrorShare: mean((row) => row.ErrorShare),
    DeniedShare: mean((row) => (row.Denied ? row.Denied / row.Count : 0)),
    LimitedShare: mean((row) => (row.Limited ? row.Limited / row.Count : 0)),
  };
  const losses = LOSSES.map(([field, word]) => ({ word, share: shares[field] })).filter(({ share }) => share).sort((a, b) => b.share - a.share);
  return { PerSecond, ...shares, losses, level: severity(losses.reduce((total, { share }) => total + share, 0)) };
}

/** Return "calls fail", "calls denied" or "calls refused" if over 5 % of the calls are not served; else "". */
export function troubleOf(rows = []) {
  const { level, losses } = sum(rows);
  return level < 2 ? "" : `calls ${losses[0].word.replace("errors", "fail")}`;
}
