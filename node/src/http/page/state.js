// What the page knows: the latest responses, and what the reader has chosen to see.

/** How much of the past the charts show. */
const HISTORY_MS = 600_000;

/** @typedef {Recent & { start: number }} Run A node's history since it started. `start` is a time of this browser. */
/** @typedef {GroupPlace & { state: Verdict | "moving" }} Group */
/** @typedef {{ status: number | null, message: string }} Failure `status` is `null` if there was no response. */

const seen = {
  /** @type {FoundNode[]} */
  nodes: [],
  /** @type {Resources[]} */
  resources: [],
  /** @type {number | null} When `nodes` arrived. */
  at: null,
  /** @type {Failure | null} Why the latest request for `nodes` failed. */
  failure: null,
  /** @type {(GroupMap & { groups: Group[] }) | null} */
  map: null,
  /** @type {PlanStatus | null} */
  plan: null,
  /** @type {Resize | null} */
  resize: null,
  /** @type {Drain[]} */
  drains: [],
  /** @type {(Activity & { at: number }) | null} */
  activity: null,
  /** @type {Run[]} Includes the runs of nodes that have since fallen silent or restarted. */
  runs: [],
  /** @type {Run | null} The run of the node that serves this page. */
  own: null,
  /** @type {Map<string, string>} The members' names by decimal id. They are kept, because events mention former members. */
  names: new Map(),
};

const view = {
  /** @type {number | null} The moment on the charts at which the reader points. */
  time: null,
  /** @type {number | null} The group at which the reader points. */
  group: null,
  /** @type {Set<string>} The keys of the toggles that are open. */
  expanded: new Set(),
  /** The title of the column by which the nodes are sorted. */
  nodeOrder: "Node",
};

/** The statuses of the nodes that respond. */
function statuses() {
  return seen.nodes.flatMap(node => node.status ?? []);
}

/** @param {number} id */
function isSilent(id) {
  return seen.nodes.some(node => node.id === id && !node.status);
}

/** The members of group 0, according to its leader or else to the node that serves this page. */
function members() {
  const leader = statuses().find(status => status.role === "leader");
  const own = statuses().find(status => status.id === seen.own?.id);
  return (leader ?? own)?.members ?? [];
}

function isAccessDenied() {
  return seen.failure?.status === 401 || seen.failure?.status === 403;
}

function rememberNames() {
  for (const { names } of statuses()) {
    if (names?.constructor !== Object) continue;
    for (const [id, name] of Object.entries(names)) {
      if (/^\d+$/.test(id) && typeof name === "string" && name) seen.names.set(id, name);
    }
  }
}

/** @param {Recent[]} histories This node's comes first. */
function rememberRuns(histories) {
  const now = Date.now();
  const current = [];
  for (const history of histories) {
    const run = { ...history, start: now - history.now_ms };
    const before = seen.runs.findLast(known => known.id === run.id);
    if (before && run.start < before.start + before.now_ms && run.now_ms >= before.now_ms) {
      // It is the same run. Keeping its start keeps the charts from trembling.
      run.start = before.start;
      seen.runs = seen.runs.filter(known => known !== before);
    }
    current.push(run);
  }
  const ended = seen.runs.filter(run => run.start + run.now_ms > now - HISTORY_MS);
  seen.runs = [...ended, ...current];
  seen.own = current[0];
}
