// The map of all groups.

const LISTED_GROUPS = 5;
const RANKED_GROUPS = 3;
/** The cells shrink until the map is about this high. */
const MAP_HEIGHT = 180;
const MIN_CELL = 3;
const MAX_CELL = 32;
const MIN_LABELLED_CELL = 26;

/** The states of a group, the worst first. `fill` and `ink` name colours of the style sheet. */
const GROUP_STATES = {
  down: { fill: "--bad", ink: "--card", words: "without a leader" },
  degraded: { fill: "--thin", ink: "--on-thin", words: "with too few replicas" },
  moving: { fill: "--accent", ink: "--card", words: "moving" },
  healthy: { fill: "--calm", ink: "--text", words: "healthy" },
};

/**
 * All groups with their states, the worst first.
 * @param {GroupMap} map
 * @returns {Group[]}
 */
function sortedGroups(map) {
  /** @type {Map<number, Group["state"]>} */
  const states = new Map();
  for (const group of map.moving) states.set(group, "moving");
  for (const group of map.too_few_replicas) states.set(group, "degraded");
  for (const group of map.leaderless) states.set(group, "down");
  const order = Object.keys(GROUP_STATES);
  const groups = map.places.map(place => ({ ...place, state: states.get(place.group) ?? "healthy" }));
  return groups.sort((left, right) => order.indexOf(left.state) - order.indexOf(right.state) || left.group - right.group);
}

/** @param {Group} group */
function describeGroup({ group, state, leader, voters, working, bytes, writes_per_s, reads_per_s }) {
  const missing = voters.filter(id => !working.includes(id));
  const parts = [leader === null ? "no leader" : `led by ${named([leader])}`, `voters ${voters.map(called).join(", ") || "unknown"}`];
  if (missing.length) parts.push(`${named(missing)} missing`);
  if (state === "moving") parts.push("a replica is moving");
  if (typeof bytes === "number") parts.push(size(bytes));
  if (leader !== null && writes_per_s !== undefined) {
    parts.push(`${counted(writes_per_s, "write")} and ${counted(reads_per_s ?? 0, "read")} per second`);
  }
  return `Group ${group}: ${parts.join("; ")}`;
}

/**
 * A line that names the groups with the greatest `measure`, or `null` if that is zero for all.
 * @param {Group[]} groups
 * @param {string} title
 * @param {(group: Group) => number} measure
 * @param {(value: number) => string} format
 */
function ranking(groups, title, measure, format) {
  const ranked = groups.filter(group => measure(group) > 0).sort((left, right) => measure(right) - measure(left));
  const entries = ranked.slice(0, RANKED_GROUPS).map(group => `group ${group.group} (${format(measure(group))})`);
  return entries.length ? html("li", {}, `${title}: ${entries.join(", ")}`) : null;
}

/** @param {Group[]} groups */
function drawMap(groups) {
  const canvas = /** @type {HTMLCanvasElement} */ (byId("map"));
  const pen = canvas.getContext("2d");
  const width = canvas.clientWidth;
  if (!pen || !width) return;
  const fittingCell = Math.floor(Math.sqrt(width * MAP_HEIGHT / groups.length));
  const cell = Math.max(MIN_CELL, Math.min(MAX_CELL, fittingCell));
  const side = cell - Math.floor(Math.min(3, cell / 4));
  const columns = Math.floor(width / cell);
  const height = cell * Math.ceil(groups.length / columns);
  canvas.style.height = `${height}px`;
  canvas.width = width * devicePixelRatio;
  canvas.height = height * devicePixelRatio;

  const style = getComputedStyle(document.body);
  pen.scale(devicePixelRatio, devicePixelRatio);
  pen.textAlign = "center";
  pen.textBaseline = "middle";
  pen.font = `11px ${style.fontFamily}`;
  pen.strokeStyle = style.color;
  pen.lineWidth = 2;
  for (const [index, { group, state }] of groups.entries()) {
    const x = index % columns * cell;
    const y = Math.floor(index / columns) * cell;
    pen.fillStyle = style.getPropertyValue(GROUP_STATES[state].fill);
    pen.beginPath();
    pen.roundRect(x, y, side, side, side / 6);
    pen.fill();
    pen.fillStyle = style.getPropertyValue(GROUP_STATES[state].ink);
    if (cell >= MIN_LABELLED_CELL) pen.fillText(String(group), x + side / 2, y + side / 2 + 1, side - 2);
    if (group === view.group) pen.strokeRect(x + 1, y + 1, side - 2, side - 2);
  }

  canvas.onpointermove = ({ offsetX, offsetY }) => {
    const column = Math.floor(offsetX / cell);
    const pointed = groups[Math.floor(offsetY / cell) * columns + column];
    if (column < columns && pointed && pointed.group !== view.group) pointAt(pointed.group);
  };
  canvas.onpointerdown = canvas.onpointermove;
}

/** @param {number | null} group */
function pointAt(group) {
  view.group = group;
  showGroups();
}

/** @param {Group[]} groups */
function describePointedGroup(groups) {
  if (view.group === null) return "Point at a group, or type its number.";
  const pointed = groups.find(group => group.group === view.group);
  return pointed ? describeGroup(pointed) : "There is no such group.";
}

function showGroups() {
  const groups = seen.map?.groups ?? [];
  byId("grouped").hidden = !groups.length;
  if (!groups.length) return;

  const legend = [];
  for (const [state, { fill, words }] of Object.entries(GROUP_STATES)) {
    const count = groups.filter(group => group.state === state).length;
    if (count) legend.push(legendEntry(fill, `${amount(count)} ${words}`));
  }
  show("legend", ...legend);
  drawMap(groups);
  show("place", describePointedGroup(groups));

  const largest = ranking(groups, "Largest", group => group.bytes ?? 0, size);
  const busiest = ranking(groups, "Busiest", group => (group.writes_per_s ?? 0) + (group.reads_per_s ?? 0),
    rate => `${counted(rate, "request")} per second`);
  show("loads", largest, busiest);

  const leaderless = groups.filter(group => group.state === "down");
  const items = leaderless.slice(0, LISTED_GROUPS).map(group => html("li", {}, describeGroup(group)));
  if (leaderless.length > LISTED_GROUPS) items.push(html("li", {}, `and ${amount(leaderless.length - LISTED_GROUPS)} more`));
  show("broken", ...items);
}
