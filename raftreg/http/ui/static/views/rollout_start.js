// A form that starts a rollout. Before the start it tells how long the steps will take.

import { html, useEffect, useState } from "../vendor/preact.js";
import { useWrites } from "../actions.js";
import { ask, path } from "../api.js";
import { duration, rate } from "../figures.js";
import { subsetOf } from "../parts.js";
import { Lack, useLack } from "../rights.js";

const WATCHED_MS = 600_000; // after the last step, before the rollout is done

/** `started` is called after the start. */
export function Start({ service, started }) {
  const versions = useVersions(service);
  const [plan, setPlan] = useState(null);
  const [run, outcome] = useWrites();
  const lack = useLack("service", service);
  const target = path`mesh/rollouts/${service}`;
  const preview = (event) => {
    event.preventDefault();
    const version = new FormData(event.target).get("version").trim();
    run(async () => {
      const body = await bodyOf(service, version);
      const { data } = await ask(`${target}?dry-run`, { method: "PUT", body });
      setPlan({ version, body, forecast: data });
    }, { verb: "planned", done: "", id: `plan ${version}` });
  };
  const start = () => run(async () => {
    await ask(target, { method: "PUT", body: plan.body });
    setPlan(null);
    started();
  }, { verb: "started" });
  return html`<section><h2>New rollout</h2>
    <form class="row" onSubmit=${preview} onInput=${() => setPlan(null)}>
      <label>Version <input name="version" list="versions" required placeholder="v2" autocomplete="off" autocapitalize="off" /></label>
      <datalist id="versions">${versions.map((version) => html`<option key=${version} value=${version} />`)}</datalist>
      <button disabled=${lack} title=${lack}>Plan</button>
      <${Lack} text=${lack} />
    </form>
    ${plan && html`<div class="card"><p>${forecast(plan)}</p><div class="row">
      <button class="main" onClick=${start}>Start</button><button onClick=${() => setPlan(null)}>Cancel</button>
    </div></div>`}
    ${outcome}
    <p class="hint">A version is the value of <code>version</code> in the instances' metadata, or a subset of the service's resolver. Its instances may start later.</p>
  </section>`;
}

/** Return the versions of the present instances. */
function useVersions(service) {
  const [versions, setVersions] = useState([]);
  useEffect(() => {
    const found = ({ data }) => setVersions([...new Set(data.map((instance) => instance.ServiceMeta?.version).filter(Boolean))].sort());
    ask(path`catalog/service/${service}`).then(found, () => {}); // they are only proposals
  }, [service]);
  return versions;
}

/** Return the request for a rollout to a subset of the resolver, or to a new subset with the instances of a version. */
async function bodyOf(service, version) {
  const { data } = await ask(path`config/service-resolver/${service}`, { accept: [404] });
  if (Object.hasOwn(data.Subsets ?? {}, version)) return JSON.stringify({ New: version });
  const { name, filter } = subsetOf(version);
  return JSON.stringify({ New: name, Filter: filter });
}

function forecast({ version, forecast: { Steps, Traffic } }) {
  const shares = `${version} gets ${Steps.map((step) => step.Share).join(", ")} and 100 % of the calls.`;
  const end = "If its errors or latency exceed the limits, it is rolled back automatically.";
  if (Steps.some((step) => step.Alike === null)) return `${shares} There are no calls at the moment, so the first step waits for them. ${end}`;
  const seconds = Steps.reduce((sum, step) => sum + step.Alike, 0);
  return `${shares} At ${rate(Traffic.PerSecond)} this takes about ${duration(seconds * 1_000 + WATCHED_MS)}. ${end}`;
}
