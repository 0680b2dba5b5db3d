// The table of nodes: one row each, which opens to show the node's details.

const LISTED_NODES = 10;
/** A follower always lacks the entries that are on their way to it. */
const NOTABLE_LAG_ENTRIES = 1000;
const NEARLY_FULL = 0.85;
const SERVING_ROLES = ["leader", "follower", "learner"];

/**
 * A figure in a node's row. Its bar shows how much of the limit is used, or without a limit, compares it with the other nodes.
 * @typedef {{ value: number, limit?: number | null, remark?: string, isFaulty?: boolean }} Gauge
 */
/**
 * @typedef {object} Column
 * @property {string} title
 * @property {(id: number) => Gauge | null} gauge
 * @property {(value: number) => string} format
 * @property {number} minScale A comparing bar is never full below this value.
 * @property {boolean} isOptional Whether a narrow screen leaves it out.
 */
/** @typedef {{ node: FoundNode, state: Verdict, problems: string[] }} NodeRow */

/** @type {Column[]} */
const NODE_COLUMNS = [
  { title: "Replicas", gauge: replicaGauge, format: amount, minScale: 1, isOptional: true },
  { title: "Req/s", gauge: requestGauge, format: amount, minScale: 10, isOptional: false },
  { title: "Log sync", gauge: syncGauge, format: latency, minScale: 20, isOptional: false },
  { title: "Memory", gauge: memoryGauge, format: size, minScale: 2 ** 28, isOptional: false },
  { title: "Disk", gauge: diskGauge, format: size, minScale: 1, isOptional: false },
];

/** @param {number} id */
function resourcesOf(id) {
  return seen.resources.find(resources => resources.id === id);
}

/** @param {number} id */
function activityOf(id) {
  return seen.activity?.nodes.find(node => node.id === id);
}

/** @type {Column["gauge"]} */
function replicaGauge(id) {
  const places = seen.map?.places ?? [];
  if (!places.length) return null;
  const replicas = places.filter(place => place.voters.includes(id));
  const led = places.filter(place => place.leader === id);
  return { value: replicas.length, remark: `· leads ${amount(led.length)}` };
}

/** @type {Column["gauge"]} */
function requestGauge(id) {
  const activity = activityOf(id);
  return activity ? { value: activity.reads.per_s + activity.writes.per_s } : null;
}

/** @type {Column["gauge"]} */
function syncGauge(id) {
  const millis = activityOf(id)?.sync_ms ?? null;
  return millis === null ? null : { value: millis, isFaulty: hasSlowDisk(id) };
}

/** @type {Column["gauge"]} */
function memoryGauge(id) {
  const resident = seen.runs.findLast(run => run.id === id)?.resident_bytes;
  return resident ? { value: resident, limit: resourcesOf(id)?.memory.limit_bytes } : null;
}

/** @type {Column["gauge"]} */
function diskGauge(id) {
  const disk = resourcesOf(id)?.disk;
  if (!disk) return null;
  const used = disk.state_bytes + disk.log_bytes;
  return { value: used, limit: used + disk.for_new_data_bytes };
}

/**
 * @param {Column} column
 * @param {FoundNode} node
 */
function gaugeOf(column, node) {
  return node.status ? column.gauge(node.id) : null;
}

/** @param {Gauge | null} gauge */
function needsAttention(gauge) {
  if (!gauge) return false;
  return gauge.limit ? gauge.value >= NEARLY_FULL * gauge.limit : Boolean(gauge.isFaulty);
}

/**
 * The value that fills a comparing bar. An average node's bar is at most half full, so that outliers stand out.
 * @param {Column} column
 */
function comparisonScale(column) {
  const values = seen.nodes.flatMap(node => gaugeOf(column, node)?.value ?? []);
  const total = values.reduce((sum, value) => sum + value, 0);
  return Math.max(column.minScale, 2 * total / values.length, ...values);
}

/**
 * @param {FoundNode} node
 * @param {number} committed The highest committed index of group 0.
 * @returns {NodeRow}
 */
function nodeRow(node, committed) {
  const status = node.status;
  if (!status) return { node, state: "down", problems: [node.error ?? "no response"] };
  const problems = status.waiting_for.map(reason => `waiting ${reason}`);
  const lag = committed - (status.applied_index ?? 0);
  if (lag > NOTABLE_LAG_ENTRIES) problems.push(`${amount(lag)} entries behind`);
  const hasWarning = NODE_COLUMNS.some(column => needsAttention(gaugeOf(column, node)));
  const isHealthy = SERVING_ROLES.includes(status.role) && !problems.length && !hasWarning;
  return { node, state: isHealthy ? "healthy" : "degraded", problems };
}

/** The rows in the order that the reader chose, or else with the unhealthy nodes first. */
function sortedNodeRows() {
  const committed = Math.max(0, ...statuses().map(status => status.committed_index ?? 0));
  const rows = seen.nodes.map(node => nodeRow(node, committed));
  const column = NODE_COLUMNS.find(candidate => candidate.title === view.nodeOrder);
  if (column) {
    return rows.sort((left, right) => (gaugeOf(column, right.node)?.value ?? -1) - (gaugeOf(column, left.node)?.value ?? -1));
  }
  const order = ["down", "degraded", "healthy"];
  return rows.sort((left, right) => order.indexOf(left.state) - order.indexOf(right.state) || left.node.id - right.node.id);
}

/**
 * @param {(value: number) => string} format
 * @param {number | null | undefined} used
 * @param {number | null} [limit]
 */
function usage(format, used, limit) {
  if (typeof used !== "number") return null;
  return limit ? `${format(used)} of ${format(limit)}` : format(used);
}

/**
 * Everything else that is known about a node. Release 0.4.0 reports no resources.
 * @param {FoundNode} node
 */
function nodeDetails({ id, address, status }) {
  const { disk, memory, files } = resourcesOf(id) ?? {};
  const replicas = replicaGauge(id);
  const facts = {
    "Id": digits(id),
    "Hex id": seen.names.size ? BigInt(digits(id)).toString(16) : null,
    "Address": address,
    "Zone": seen.plan?.nodes.find(planned => planned.id === id)?.zone,
    "Release": status?.version,
    "Uptime": usage(duration, status?.uptime_s),
    "Replicas": replicas && `${amount(replicas.value)} ${replicas.remark}`,
    "Applied index": usage(amount, status?.applied_index),
    "Memory limit": usage(size, memory?.limit_bytes),
    "Entries in memory": usage(size, memory?.entry_bytes, memory?.entry_share_bytes),
    "Table buffers": memory?.table_share_bytes ? usage(size, memory.table_bytes, memory.table_share_bytes) : null,
    "Free disk": usage(size, status?.disk?.free_bytes),
    "Free for new data": usage(size, disk?.for_new_data_bytes),
    "States": disk?.state_bytes ? size(disk.state_bytes) : null,
    "Log": usage(size, disk?.log_bytes, disk?.log_share_bytes),
    "Syncs per second": usage(amount, activityOf(id)?.syncs_per_s),
    "Longest sync": status?.disk ? latency(status.disk.longest_sync_us / 1000) : null,
    "Write delay": disk?.write_delay_ms ? latency(disk.write_delay_ms) : null,
    "Open files": usage(amount, files?.open, files?.limit),
    "Replica files": files?.replicas && files.replica_limit ? usage(amount, files.replicas, files.replica_limit) : null,
  };
  const figures = Object.entries(facts).map(([label, value]) => value ? figure(label, value) : null);
  return html("dl", { class: "facts" }, ...figures);
}

/**
 * @param {Column} column
 * @param {Gauge | null} gauge
 * @param {number} scale
 */
function gaugeCell(column, gauge, scale) {
  const attributes = { class: column.isOptional ? "optional" : null, "data-column": column.title };
  if (!gauge) return html("td", attributes, weak(NO_VALUE));
  const remark = gauge.limit ? `of ${column.format(gauge.limit)}` : gauge.remark;
  return html("td", attributes,
    html("p", { class: "one-line" }, column.format(gauge.value), remark ? html("span", { class: "weak optional" }, ` ${remark}`) : null),
    bar(gauge.value / (gauge.limit || scale), needsAttention(gauge) ? "degraded" : null));
}

/**
 * @param {NodeRow} row
 * @param {Map<Column, number>} scales The columns that are shown.
 */
function nodeBody({ node, state, problems }, scales) {
  const key = `node ${node.id}`;
  const role = node.status?.role ?? "silent";
  const planned = seen.plan?.nodes.find(candidate => candidate.id === node.id);
  const roleText = planned && planned.state !== "up" ? `${role}, ${planned.state}` : role;
  const place = [node.address, planned?.zone].filter(Boolean).join(" · ");
  const title = seen.names.get(digits(node.id)) ?? `Node ${digits(node.id)}`;

  const cells = [];
  for (const [column, scale] of scales) cells.push(gaugeCell(column, gaugeOf(column, node), scale));
  const notes = problems.map(problem => html("p", { class: "toned" }, ...withCommands(capitalized(withNames(problem)))));
  if (view.expanded.has(key)) notes.push(nodeDetails(node));

  return html("tbody", { "data-node": node.id, "data-role": role, "data-state": state },
    html("tr", {},
      html("th", { scope: "row" }, toggle(key, title), html("span", { class: "role" }, roleText)),
      html("td", { class: "optional weak one-line", title: place }, place),
      ...cells),
    notes.length ? html("tr", { class: "notes" }, html("td", { colspan: cells.length + 2 }, ...notes)) : null);
}

/**
 * @param {string} title
 * @param {boolean} isOptional
 */
function sortingHeader(title, isOptional) {
  const attributes = { class: isOptional ? "optional" : null, "aria-sort": view.nodeOrder === title ? "descending" : null };
  return html("th", attributes, html("button", { class: "plain", "data-sort": title }, title));
}

function showNodes() {
  const scales = new Map();
  const headers = [sortingHeader("Node", false), html("th", { class: "optional" }, "Address")];
  for (const column of NODE_COLUMNS) {
    if (column.gauge === replicaGauge && !seen.map?.places.length) continue;
    scales.set(column, comparisonScale(column));
    headers.push(sortingHeader(column.title, column.isOptional));
  }
  const bodies = shortened("nodes", sortedNodeRows(), LISTED_NODES).map(row => nodeBody(row, scales));
  show("nodes", html("thead", {}, html("tr", {}, ...headers)), ...bodies);
  show("more-nodes", showAllButton("nodes", seen.nodes.length, LISTED_NODES));

  const releases = [...new Set(statuses().map(status => status.version))].sort();
  const responding = `${statuses().length} of ${seen.nodes.length} responding`;
  show("node-count", `${responding} · ${releases.length > 1 ? "releases" : "release"} ${releases.join(", ")}`);
}
