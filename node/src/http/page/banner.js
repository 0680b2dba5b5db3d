// The banner: is the cluster healthy, and what should the operator do if it is not?

const MAX_ADVICE = 5;
const MAX_OTHER_PAGES = 5;

/** @typedef {{ state: Verdict | "unknown", title: string, summary: string, advice: Child[][] }} Banner */

/**
 * What to do if the silent nodes never come back. `recover-groups` works only while group 0 has a quorum.
 * @param {GroupMap} map
 */
function recoveryAdvice(map) {
  const opening = "No data is lost as long as the disks survive. If they are permanently lost,";
  const voters = members().filter(member => member.voter);
  const responding = voters.filter(voter => !map.silent.includes(voter.id));
  if (voters.length && responding.length <= voters.length / 2) {
    return `${opening} see \`raftctl recover\` in docs/recovery.md.`;
  }
  const hasLeader = statuses().some(status => status.role === "leader");
  if (hasLeader && map.leaderless.length) return `${opening} see \`raftctl recover-groups\` in docs/recovery.md.`;
  return `${opening} see docs/recovery.md.`;
}

/** @param {GroupMap} map */
function availabilityAdvice(map) {
  if (map.silent.length) {
    const start = `Start ${named(map.silent)}, or fix the network between the nodes.`;
    if (map.verdict === "down") return [start, recoveryAdvice(map)];
    return [start, "If a disk is lost, use `raftctl member replace ID`. Do not stop any other node in the meantime."];
  }
  if (map.verdict === "down") {
    if (map.failed_commands?.length) return [];
    return ["All members are responding, so an election may be in progress. If this persists, run `raftctl health --cluster`."];
  }
  if (map.behind?.length) return [`Wait for ${named(map.behind)} to catch up before you stop another node.`];
  if (map.misfits.length) return [];
  if (map.too_few_replicas.length) {
    return ["Wait for the replicas to catch up. `raftctl groups` shows what they are waiting for."];
  }
  if (map.bears_failures === 0) return ["A group needs three voters to tolerate a node failure: add nodes."];
  return [];
}

/**
 * What the operator should do, the most urgent first.
 * @param {GroupMap} map
 */
function advice(map) {
  const urgent = [map.failed_commands, map.differing, map.refusing].flatMap(messages => messages ?? []);
  const faults = [map.reported_faults, map.overdue, map.misfits, map.undialled].flatMap(messages => messages ?? []);
  const warnings = [map.reported_warnings, map.uncompared, map.unraised].flatMap(messages => messages ?? []);
  const steps = [...urgent.map(withNames), ...availabilityAdvice(map), ...faults.map(withNames), ...warnings.map(withNames)];
  return steps.slice(0, MAX_ADVICE);
}

/** @returns {Child[][]} */
function linksToOtherPages() {
  const others = seen.nodes.filter(node => node.id !== seen.own?.id && /^[\w.:[\]-]+$/.test(node.address));
  const links = [];
  for (const { address } of others.slice(0, MAX_OTHER_PAGES)) {
    links.push(" ", html("a", { href: `${location.protocol}//${address}/node/v1/ui` }, address));
  }
  return links.length ? [["Try another node's status page:", ...links]] : [];
}

/**
 * @param {Failure} failure
 * @returns {Banner}
 */
function failureBanner({ status, message }) {
  if (status === 401) {
    const summary = storedToken() ? "It rejected the token that you entered." : "A token with the monitor role is enough.";
    return { state: "unknown", title: "This node requires a token", summary, advice: [] };
  }
  if (status === 403) {
    const step = "This page needs a token or a client certificate with the monitor or operator role.";
    return { state: "unknown", title: "Access denied", summary: `${capitalized(message)}.`, advice: [[step]] };
  }
  const title = status === null ? "Unknown: this node is not responding" : "Unknown: this node responds with an error";
  const age = seen.at ? ` The data below is from ${clock(seen.at)}.` : "";
  return { state: "unknown", title, summary: `${capitalized(message)}.${age}`, advice: linksToOtherPages() };
}

/**
 * @param {GroupMap} map
 * @returns {Banner}
 */
function healthBanner(map) {
  // The title already gives the health status.
  const reasons = map.brief.replace(/^the cluster is \w+: /, "");
  const summary = `${capitalized(withNames(reasons))}.`;
  const steps = advice(map).map(step => withCommands(capitalized(step)));
  if (map.verdict !== "down" && map.bears_failures === 0) {
    return { state: "degraded", title: "Cannot tolerate a failure", summary, advice: steps };
  }
  return { state: map.verdict, title: capitalized(map.verdict), summary, advice: steps };
}

/** @returns {Banner} */
function currentBanner() {
  if (seen.failure) return failureBanner(seen.failure);
  if (seen.map) return healthBanner(seen.map);
  return { state: "unknown", title: "Contacting the nodes…", summary: "", advice: [] };
}

function showBanner() {
  const banner = currentBanner();
  const cluster = statuses()[0]?.cluster ?? "Raft cluster";
  byId("banner").dataset.state = banner.state;
  byId("login").hidden = !isAccessDenied();
  show("cluster", cluster);
  show("source", seen.own && seen.at ? `${capitalized(named([seen.own.id]))} · ${clock(seen.at)}` : "");
  show("verdict", banner.title);
  show("summary", ...withCommands(banner.summary));
  show("advice", ...banner.advice.map(step => html("li", {}, ...step)));

  document.title = printable(`${banner.title} · ${cluster}`);
  const tone = getComputedStyle(byId("lamp")).backgroundColor;
  const icon = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 2 2"><circle cx="1" cy="1" r="1" fill="${tone}"/></svg>`;
  const iconUrl = `data:image/svg+xml,${encodeURIComponent(icon)}`;
  if (byId("icon").getAttribute("href") !== iconUrl) byId("icon").setAttribute("href", iconUrl);
}
