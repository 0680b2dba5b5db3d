"use strict";
// Everything that comes from the nodes is put into the page as text, never as HTML.

const SHOWN_MS = 600000, STEP_MS = 2000;
const LISTED_GROUPS = 5;
// A follower lacks some entries all the time, because they are on their way.
const LAG_WORTH_TELLING = 1000;
// The states of a group, the worst first, with the colour and the words for each.
const STATES = {
  down: ["--bad", "without a leader"],
  degraded: ["--thin", "with too few replicas"],
  moving: ["--busy", "moving"],
  healthy: ["--calm", "healthy"],
};

/** The last answers. `histories` also has those of nodes that have fallen silent or started again. */
const seen = { nodes: null, map: null, plan: null, at: null, trouble: null, own: null, histories: [], resources: [] };
/** The moment on the curves, and the group, at which the reader points. */
const pointed = { time: null, group: null };
/** The names of members by their decimal ids. They are kept, because events tell of members that have left. */
const names = new Map();
let token = sessionStorage.getItem("token");

const byId = id => document.getElementById(id);
const fill = (element, attributes, children) => {
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...children);
  return element;
};
const html = (name, attributes, ...children) => fill(document.createElement(name), attributes, children);
const svg = (name, attributes, ...children) => fill(document.createElementNS("http://www.w3.org/2000/svg", name), attributes, children);
const colour = name => getComputedStyle(document.body).getPropertyValue(name);

const amount = value => value.toLocaleString("en", { maximumSignificantDigits: value < 100 ? 2 : 21, maximumFractionDigits: 2 });
const whole = value => amount(value < 100 ? value : Math.round(value));
const size = bytes => bytes < 2 ** 20 ? `${whole(bytes / 2 ** 10)} KiB` : bytes < 2 ** 30 ? `${whole(bytes / 2 ** 20)} MiB` : `${whole(bytes / 2 ** 30)} GiB`;
const clock = time => new Date(time).toLocaleTimeString([], { hourCycle: "h23" });
/** The digits of an id. A number has lost the last ones of a large id, which the key of its name still has. */
const digits = id => [...names.keys()].find(key => Number(key) === id) ?? String(id);
const called = id => names.has(digits(id)) ? `${digits(id)} (${names.get(digits(id))})` : digits(id);
const named = ids => `node${ids.length > 1 ? "s" : ""} ${ids.map(called).join(", ")}`;
/** A node's sentence with the name after each id, but not in a command. A small number is an id only after "node". */
const withNames = text => text.replace(/`[^`]*`|(\bnode )?(?<![\w.:/-])(\d+)(?![.:/-]?\w)/g,
  (all, node, id) => names.has(id) && (node || id >= 2 ** 32) ? `${all} (${names.get(id)})` : all);
function duration(seconds) {
  const [unit, name] = [[86400, "days"], [3600, "hours"], [60, "minutes"]].find(([unit]) => seconds >= 2 * unit) ?? [1, "s"];
  return `${Math.floor(seconds / unit)} ${name}`;
}

// The verdict

/** What the operator should do, the most urgent first. */
function advice({ verdict, silent, leaderless, misfits, undialled = [], differing = [], refusing = [], overdue = [], behind = [], bears_failures, too_few_replicas }) {
  const steps = [];
  if (silent.length) {
    steps.push(`Start ${named(silent)}, or fix the network between the nodes.`);
    steps.push(verdict === "down"
      ? "No data is lost as long as the disks survive. If they are permanently lost, see " + (leaderless.length ? "raftctl recover-groups and " : "") + "docs/recovery.md."
      : "If a disk is lost, use raftctl member replace. Do not stop any other node in the meantime.");
  } else if (verdict === "down") {
    steps.push("All members are responding, so an election may be in progress. If this persists, run raftctl health --cluster.");
  } else if (behind.length) {
    steps.push(`Wait for ${named(behind)} to catch up before you stop another node.`);
  } else if (too_few_replicas.length && !misfits.length) {
    steps.push("Wait for the replicas to catch up. raftctl groups shows what they are waiting for.");
  } else if (bears_failures === 0 && !misfits.length) {
    steps.push("A group needs three voters to tolerate a node failure: add nodes.");
  }
  return [...[...differing, ...refusing].map(withNames), ...steps, ...overdue, ...[...misfits, ...undialled].map(withNames)].slice(0, 5);
}

function otherPages() {
  const addresses = (seen.nodes ?? []).filter(node => node.id !== seen.own?.id).map(node => node.address);
  const links = addresses.filter(address => /^[\w.:[\]-]+$/.test(address))
    .flatMap(address => [" ", html("a", { href: `${location.protocol}//${address}/node/v1/ui` }, address)]);
  return links.length ? [html("li", {}, "Try another node's status page:", ...links)] : [];
}

function showVerdict() {
  const { map, trouble } = seen;
  let state = "unknown", words = "Contacting the nodes…", summary = "", steps = [];
  if (trouble?.status === 401) {
    [words, summary] = ["This node requires a token", token ? "It rejected the token that you entered." : "A token with the monitor role is enough."];
  } else if (trouble) {
    words = "Unknown: this node is not responding";
    summary = `${trouble.message}.` + (seen.at ? ` The data below is from ${clock(seen.at)}.` : "");
    steps = otherPages();
  } else if (map) {
    const isLastStand = map.verdict !== "down" && map.bears_failures === 0;
    state = isLastStand ? "degraded" : map.verdict;
    words = isLastStand ? "Cannot tolerate a failure" : { healthy: "Healthy", degraded: "Degraded", down: "Down" }[state];
    summary = withNames(map.brief) + ".";
    steps = advice(map).map(step => html("li", {}, step));
  }
  const name = seen.nodes?.find(node => node.status)?.status.cluster ?? "Raft cluster";
  byId("banner").dataset.state = state;
  byId("cluster").textContent = name;
  // A screen reader announces each change.
  if (byId("verdict").textContent !== words) byId("verdict").textContent = words;
  if (byId("summary").textContent !== summary) byId("summary").textContent = summary;
  if (byId("advice").textContent !== steps.map(step => step.textContent).join("")) byId("advice").replaceChildren(...steps);
  byId("login").hidden = trouble?.status !== 401;
  byId("main").hidden = !seen.nodes;
  byId("main").classList.toggle("stale", Boolean(trouble));
  document.title = `${words} · ${name}`;
  const tone = getComputedStyle(byId("banner")).backgroundColor;
  const icon = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 2 2"><circle cx="1" cy="1" r="1" fill="${tone}"/></svg>`;
  byId("icon").href = "data:image/svg+xml," + encodeURIComponent(icon);
}

// Nodes

/** What the node has of the groups besides the group 0, and what the plan says of it. */
function share(id) {
  const places = seen.map?.places ?? [], planned = seen.plan?.nodes.find(node => node.id === id), facts = [];
  const count = isCounted => amount(places.filter(isCounted).length);
  if (planned?.zone) facts.push(["zone", planned.zone]);
  if (planned && planned.state !== "up") facts.push(["plan", planned.state]);
  if (places.length) facts.push(["replicas", count(it => it.voters.includes(id))], ["leads", count(it => it.leader === id)]);
  return facts;
}

/** What uses the node's disk, memory and open files. Release 0.4.0 reports only its memory and free space. */
function budget(id, status) {
  const { disk, memory, files } = seen.resources.find(it => it.id === id) ?? {}, facts = [];
  const against = (name, inWords, used, limit) => {
    if (Number.isFinite(used)) facts.push([name, inWords(used) + (Number.isFinite(limit) ? ` of ${inWords(limit)}` : "")]);
  };
  against("memory", size, seen.histories.findLast(history => history.id === id)?.resident_bytes, memory?.limit_bytes);
  against("entries", size, memory?.entry_bytes, memory?.entry_share_bytes);
  if (memory?.table_share_bytes) against("table buffers", size, memory.table_bytes, memory.table_share_bytes);
  against("free disk", size, status.disk?.free_bytes);
  against("for new data", size, disk?.for_new_data_bytes);
  if (disk?.state_bytes) against("states", size, disk.state_bytes);
  against("log", size, disk?.log_bytes, disk?.log_share_bytes);
  if (disk?.write_delay_ms) facts.push(["write delay", `${amount(disk.write_delay_ms)} ms`]);
  const count = value => value.toLocaleString("en");
  against("open files", count, files?.open, files?.limit);
  if (files?.replicas && files.replica_limit) against("replica files", count, files.replicas, files.replica_limit);
  return facts;
}

function nodeCard({ id, address, status, error }, committed) {
  const role = status?.role ?? "silent", facts = share(id);
  if (names.size) facts.unshift(["hex id", BigInt(digits(id)).toString(16)]);
  const waits = status ? status.waiting_for.map(words => `waiting ${words}`) : [error];
  const lag = committed - (status?.applied_index ?? 0);
  if (status) {
    facts.push(["applied", amount(status.applied_index ?? 0) + (lag > LAG_WORTH_TELLING && status.applied_index ? `, ${amount(lag)} behind` : "")]);
    facts.push(...budget(id, status));
    if (status.disk) facts.push(["longest sync", `${whole(status.disk.longest_sync_us / 1000)} ms`]);
    facts.push(["uptime", duration(status.uptime_s)], ["release", status.version]);
  }
  const serves = ["leader", "follower", "learner"].includes(role) && !waits.length && lag <= LAG_WORTH_TELLING;
  const state = status ? (serves ? "healthy" : "degraded") : "down";
  return html("div", { class: "node", "data-node": id, "data-role": role, "data-state": state },
    html("p", {}, html("b", {}, `Node ${called(id)} `), html("b", { class: "role" }, role)), html("p", { class: "weak" }, address),
    ...waits.map(words => html("p", { class: "waits" }, withNames(words))),
    html("dl", {}, ...facts.flatMap(([name, value]) => [html("dt", {}, name), html("dd", {}, value)])));
}

function showNodes() {
  const statuses = seen.nodes.flatMap(node => node.status ?? []);
  const committed = Math.max(0, ...statuses.map(status => status.committed_index ?? 0));
  byId("node-count").textContent = `${statuses.length} of ${seen.nodes.length} responding`;
  byId("nodes").replaceChildren(...seen.nodes.map(node => nodeCard(node, committed)));
}

// Groups

/** All groups with their states, the broken ones first. */
function sortedGroups({ places, leaderless, too_few_replicas, moving }) {
  const lists = { down: new Set(leaderless), degraded: new Set(too_few_replicas), moving: new Set(moving) };
  const order = Object.keys(STATES);
  const groups = places.map(place => ({ ...place, state: order.find(state => lists[state]?.has(place.group)) ?? "healthy" }));
  return groups.sort((one, other) => order.indexOf(one.state) - order.indexOf(other.state) || one.group - other.group);
}

function describe({ group, state, leader, voters, working, bytes, writes_per_s, reads_per_s }) {
  const missing = voters.filter(id => !working.includes(id));
  const parts = [leader === null ? "no leader" : `led by node ${called(leader)}`, `voters ${voters.map(called).join(", ") || "unknown"}`];
  if (missing.length) parts.push(`${named(missing)} missing`);
  if (state === "moving") parts.push("a replica is moving");
  if (Number.isFinite(bytes)) parts.push(size(bytes));
  if (Number.isFinite(writes_per_s)) parts.push(`${whole(writes_per_s)} writes and ${whole(reads_per_s)} reads per second`);
  return `Group ${group}: ${parts.join("; ")}`;
}

/** A line that names the groups with the greatest `measure`, or none if that is zero or unknown for all. */
function ranking(groups, title, measure, inWords) {
  const first = groups.filter(it => measure(it) > 0).sort((one, other) => measure(other) - measure(one)).slice(0, LISTED_GROUPS);
  return first.length ? [html("li", {}, `${title}: ${first.map(it => `group ${it.group} (${inWords(measure(it))})`).join(", ")}`)] : [];
}

function drawMap(groups) {
  const canvas = byId("map"), width = canvas.clientWidth;
  // The cells shrink until the map is about 260 pixels high.
  const cell = Math.max(3, Math.min(34, Math.floor(Math.sqrt(width * 260 / groups.length))));
  const columns = Math.floor(width / cell), height = cell * Math.ceil(groups.length / columns), gap = cell > 12 ? 2 : cell > 3 ? 1 : 0;
  canvas.style.height = `${height}px`;
  [canvas.width, canvas.height] = [width * devicePixelRatio, height * devicePixelRatio];
  const pen = canvas.getContext("2d"), [text, onTone] = [colour("--text"), colour("--on")];
  const tones = Object.fromEntries(Object.entries(STATES).map(([state, [name]]) => [state, colour(name)]));
  pen.scale(devicePixelRatio, devicePixelRatio);
  Object.assign(pen, { textAlign: "center", textBaseline: "middle", font: "12px system-ui, sans-serif", strokeStyle: text, lineWidth: 2 });
  groups.forEach(({ group, state }, at) => {
    const [x, y, side] = [at % columns * cell, Math.floor(at / columns) * cell, cell - gap];
    pen.fillStyle = tones[state];
    pen.fillRect(x, y, side, side);
    pen.fillStyle = state === "healthy" ? text : state === "degraded" ? "black" : onTone;
    if (cell >= 26) pen.fillText(group, x + side / 2, y + side / 2 + 1, side - 2);
    if (group === pointed.group) pen.strokeRect(x + 1, y + 1, side - 2, side - 2);
  });
  canvas.onpointermove = canvas.onpointerdown = ({ offsetX, offsetY }) => {
    const column = Math.floor(offsetX / cell);
    const group = column < columns ? groups[Math.floor(offsetY / cell) * columns + column]?.group : undefined;
    if (group !== undefined && group !== pointed.group) pointAt(group);
  };
}

function pointAt(group) {
  pointed.group = group;
  showGroups();
}

function showGroups() {
  const groups = seen.map?.groups ?? [];
  byId("grouped").hidden = !groups.length;
  if (!groups.length || !seen.nodes) return;
  const counts = Object.entries(STATES).map(([state, [, words]]) => [state, words, groups.filter(it => it.state === state).length]);
  byId("legend").replaceChildren(...counts.filter(([, , count]) => count)
    .map(([state, words, count]) => html("span", { "data-state": state }, `${amount(count)} ${words}`)));
  drawMap(groups);
  const chosen = groups.find(it => it.group === pointed.group);
  byId("place").textContent = chosen ? describe(chosen) : pointed.group === null ? "Hover over a group, or type its number." : "There is no such group.";
  byId("loads").replaceChildren(...ranking(groups, "Largest", it => it.bytes, size),
    ...ranking(groups, "Busiest", it => it.writes_per_s + it.reads_per_s, rate => `${whole(rate)} requests per second`));
  const broken = groups.filter(it => it.state === "down");
  const rest = broken.length > LISTED_GROUPS ? [html("li", {}, `and ${amount(broken.length - LISTED_GROUPS)} more`)] : [];
  byId("broken").replaceChildren(...broken.slice(0, LISTED_GROUPS).map(it => html("li", { "data-state": it.state }, describe(it))), ...rest);
}

// Curves and events

/** Keeps what each node says of its last minutes. Its times count from its start, which becomes a time of this browser. */
function takeHistories(histories) {
  const now = Date.now();
  for (const history of histories) {
    const before = seen.histories.findLast(it => it.id === history.id);
    // Within a run the start stays, so that the curves do not tremble.
    const isSameRun = before && now - history.now_ms < before.start + before.now_ms && history.now_ms >= before.now_ms;
    history.start = isSameRun ? before.start : now - history.now_ms;
    seen.histories = [...seen.histories.filter(it => !isSameRun || it !== before), history];
  }
  seen.histories = seen.histories.filter(it => it.start + it.now_ms > now - SHOWN_MS || histories.includes(it));
  seen.own = histories[0];
}

/** The writes of all nodes in each step that has ended, as `{ time, rate, failures, millis }`. */
function steps(now) {
  const last = Math.floor(now / STEP_MS) - 2, count = SHOWN_MS / STEP_MS - 2, first = last - count + 1;
  const sums = Array.from({ length: count }, () => [0, 0, 0]);
  for (const { start, writes } of seen.histories) {
    for (const [second, totals] of writes) {
      const sum = sums[Math.floor((start + 1000 * second) / STEP_MS) - first];
      if (sum) totals.forEach((total, kind) => sum[kind] += total);
    }
  }
  const begin = Math.min(...seen.histories.map(history => history.start));
  return sums.map(([done, micros, failed], at) => ({
    time: (first + at + 0.5) * STEP_MS,
    rate: done * 1000 / STEP_MS,
    failures: failed ? failed * 1000 / STEP_MS : null,
    millis: done ? micros / done / 1000 : null,
  })).filter(step => step.time >= begin);
}

/** Draws the `fields` of `points`. A value of `null` leaves a gap. */
function drawCurves(id, points, fields, unit, now) {
  const picture = byId(id), [left, right, top, bottom] = [62, picture.clientWidth - 4, 8, picture.clientHeight - 20];
  const highest = Math.max(0, ...points.flatMap(point => fields.map(field => point[field] ?? 0))) || 1;
  const power = 10 ** Math.floor(Math.log10(highest)), ceiling = power * [1, 2, 4, 6, 10].find(factor => factor * power >= highest);
  const x = time => Math.max(left, right - (now - time) / SHOWN_MS * (right - left)), y = value => bottom - value / ceiling * (bottom - top);
  const band = (kind, from, to) => svg("rect", { class: kind, x: x(from), width: Math.max(2, x(to) - x(from)), y: top, height: bottom - top });
  const parts = [];
  if (seen.own.start > now - SHOWN_MS) parts.push(band("unknown", 0, seen.own.start));
  for (const [from, to] of seen.own.outages.map(span => span.map(at => at === null ? now : seen.own.start + at))) {
    if (to > now - SHOWN_MS) parts.push(band("outage", from, to));
  }
  for (const value of [0, ceiling / 2, ceiling]) {
    parts.push(svg("line", { class: "grid", x1: left, x2: right, y1: y(value), y2: y(value) }));
    parts.push(svg("text", { x: left - 6, y: y(value) + 4, "text-anchor": "end" }, amount(value) + unit));
  }
  for (let time = Math.floor(now / 120000) * 120000; time > now - SHOWN_MS; time -= 120000) {
    parts.push(svg("line", { class: "grid", x1: x(time), x2: x(time), y1: top, y2: bottom + 4 }));
    parts.push(svg("text", { x: Math.min(x(time), right - 14), y: bottom + 16, "text-anchor": "middle" }, clock(time).slice(0, 5)));
  }
  for (const field of fields) {
    const moves = points.map((point, at) => point[field] === null ? "" : `${(points[at - 1]?.[field] ?? null) === null ? "M" : "L"}${x(point.time)} ${y(point[field])}h0`);
    parts.push(svg("path", { class: field === "failures" ? "failed" : "", d: moves.join("") }));
  }
  if (pointed.time) parts.push(svg("line", { class: "cursor", x1: x(pointed.time), x2: x(pointed.time), y1: top, y2: bottom }));
  picture.replaceChildren(...parts);
  const point = time => {
    pointed.time = time;
    showHistory();
  };
  picture.onpointermove = picture.onpointerdown = ({ clientX }) => point(now - (right - clientX + picture.getBoundingClientRect().left) / (right - left) * SHOWN_MS);
  picture.onpointerleave = ({ pointerType }) => pointerType === "mouse" && point(null);
}

function showHistory() {
  if (!seen.own || !seen.nodes) return;
  const now = seen.own.start + seen.own.now_ms, points = steps(now);
  drawCurves("rates", points, ["rate", "failures"], "", now);
  drawCurves("times", points, ["millis"], " ms", now);
  const point = pointed.time ? points.find(point => Math.abs(point.time - pointed.time) <= STEP_MS / 2) : points.at(-1);
  const when = pointed.time ? ` at ${clock(pointed.time)}` : " now";
  byId("rates-value").textContent = point ? whole(point.rate) + (point.failures ? `, and ${whole(point.failures)} failed,` : "") + when : "";
  byId("times-value").textContent = point ? (point.millis === null ? "no writes" : `${whole(point.millis)} ms`) + when : "";
  const lacking = seen.nodes.map(node => node.id).filter(id => !seen.histories.some(history => history.id === id));
  byId("curve-note").textContent = `Red: node ${called(seen.own.id)} had no leader, or found the cluster down. Grey: before it started.`
    + (lacking.length ? ` Writes handled by ${named(lacking)} as leader are not shown.` : "");
}

function showEvents() {
  const { id, start, events } = seen.own;
  byId("event-source").textContent = `as seen by node ${called(id)}`;
  const day = time => new Date(time).toDateString() === new Date().toDateString() ? "" : new Date(time).toLocaleDateString() + " ";
  byId("events").replaceChildren(...events.toReversed().map(({ at_ms, is_fault, text }) =>
    html("li", is_fault ? { "data-state": "down" } : {}, html("time", {}, day(start + at_ms) + clock(start + at_ms)), withNames(text))));
}

// Asking

async function ask(path) {
  const answer = await fetch(path, { headers: token ? { authorization: `Bearer ${token}` } : {}, signal: AbortSignal.timeout(8000) });
  const body = await answer.json();
  if (!answer.ok) throw Object.assign(new Error(body.message), { status: answer.status });
  return body;
}

/** Repeats `look`. A node that takes long to answer, as with thousands of groups, is asked less often. */
async function repeat(look) {
  for (;;) {
    const begun = performance.now();
    // Each request without the token would cost the node a connection.
    if (seen.trouble?.status !== 401 && !document.hidden) await look();
    await new Promise(done => setTimeout(done, Math.max(1000, Math.min(performance.now() - begun, 5000))));
  }
}

async function lookAtNodes() {
  try {
    const [nodes, histories, resources] = await Promise.all([ask("cluster"), ask("cluster/history"), ask("cluster/resources").catch(() => [])]);
    Object.assign(seen, { nodes, resources, at: Date.now(), trouble: null });
    for (const [id, name] of nodes.map(node => node.status?.names).flatMap(it => it?.constructor === Object ? Object.entries(it) : [])) {
      // An application may use the field for something else.
      if (/^\d+$/.test(id) && typeof name === "string" && name) names.set(id, name);
    }
    takeHistories(histories);
  } catch (error) {
    seen.trouble = error;
  }
  showVerdict();
  if (seen.trouble) return;
  showNodes();
  showHistory();
  showEvents();
  if (!byId("map").style.height) showGroups();
}

async function lookAtGroups() {
  try {
    const map = await ask("cluster/map");
    seen.map = { ...map, groups: sortedGroups(map) };
  } catch {
    // An old verdict must not pass for a new one.
    if (!seen.trouble) seen.map = null;
  }
  showVerdict();
  showGroups();
  seen.plan = seen.map?.places.length ? await ask("plan").catch(() => seen.plan) : null;
}

byId("login").onsubmit = event => {
  event.preventDefault();
  token = byId("token").value.trim();
  sessionStorage.setItem("token", token);
  seen.trouble = null;
  showVerdict();
};
byId("find").oninput = ({ target }) => pointAt(target.value.trim() ? Number(target.value) : null);
onresize = () => [showGroups, showHistory].forEach(show => show());
repeat(lookAtNodes);
repeat(lookAtGroups);
