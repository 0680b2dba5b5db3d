// Fetches the data. Each kind has its own loop, so that a route that waits for a leader holds up nothing else.

const REQUEST_TIMEOUT_MS = 8000;
const MIN_PAUSE_MS = 1000;
const MAX_PAUSE_MS = 5000;

/** A response with an error status. */
class Refusal extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

function storedToken() {
  return sessionStorage.getItem("token");
}

/**
 * @template T
 * @param {string} path Relative to the page.
 * @returns {Promise<T>}
 */
async function ask(path) {
  const headers = new Headers();
  if (storedToken()) headers.set("authorization", `Bearer ${storedToken()}`);
  const response = await fetch(path, { headers, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
  if (response.ok) return response.json();
  // A proxy's errors are not JSON.
  const body = await response.json().catch(() => null);
  throw new Refusal(response.status, String(body?.message ?? `the response had status ${response.status}`));
}

/**
 * Returns `null` if the request fails, because old data must not pass for new. Only if the node is gone altogether does
 * this return `previous`, which the page then marks as stale.
 * @template T
 * @param {() => Promise<T>} fetchData
 * @param {T | null} previous
 */
async function refreshed(fetchData, previous) {
  try {
    return await fetchData();
  } catch (error) {
    // After a network error, find out whether the whole node is gone.
    if (error instanceof TypeError && !seen.failure) await pollNodes();
    return seen.failure ? previous : null;
  }
}

async function pollNodes() {
  /** @type {Promise<FoundNode[]>} */
  const askedNodes = ask("cluster");
  /** @type {Promise<Recent[]>} */
  const askedHistories = ask("cluster/history");
  /** @type {Promise<Resources[]>} */
  const askedResources = ask("cluster/resources").catch(() => []);
  try {
    const [nodes, histories, resources] = await Promise.all([askedNodes, askedHistories, askedResources]);
    seen.nodes = nodes;
    seen.resources = resources;
    seen.at = Date.now();
    seen.failure = null;
    rememberNames();
    rememberRuns(histories);
  } catch (error) {
    const status = error instanceof Refusal ? error.status : null;
    seen.failure = { status, message: error instanceof Error ? error.message : String(error) };
  }
}

async function fetchMap() {
  /** @type {GroupMap} */
  const map = await ask("cluster/map");
  return { ...map, groups: sortedGroups(map) };
}

async function pollHealth() {
  seen.map = await refreshed(fetchMap, seen.map);
}

async function fetchActivity() {
  // The nodes report their ages at once, even if the response then waits for a silent node.
  const at = Date.now();
  /** @type {Activity} */
  const activity = await ask("cluster/activity");
  return { ...activity, at };
}

async function pollActivity() {
  seen.activity = await refreshed(fetchActivity, seen.activity);
}

/**
 * @param {PlanStatus} plan
 * @returns {Promise<Drain[]>}
 */
function fetchDrains(plan) {
  const draining = plan.nodes.filter(node => node.state === "draining");
  return Promise.all(draining.map(node => ask(`members/${digits(node.id)}/drain`)));
}

async function pollPlan() {
  const plan = await refreshed(() => ask("plan"), seen.plan);
  seen.resize = plan && await refreshed(() => ask("plan/resize"), seen.resize);
  seen.plan = plan;
  const drains = plan && await refreshed(() => fetchDrains(plan), seen.drains);
  seen.drains = drains ?? [];
}

/**
 * Calls `poll` and redraws the page, forever. A node that takes long to respond, as with thousands of groups, is asked less often.
 * @param {() => Promise<void>} poll
 */
async function repeat(poll) {
  for (;;) {
    const begun = performance.now();
    // Each denied request would cost the node a connection and a line in its audit log.
    if (!isAccessDenied() && !document.hidden) {
      await poll();
      scheduleRedraw();
    }
    const pause = Math.max(MIN_PAUSE_MS, Math.min(performance.now() - begun, MAX_PAUSE_MS));
    await new Promise(resolve => setTimeout(resolve, pause));
  }
}
