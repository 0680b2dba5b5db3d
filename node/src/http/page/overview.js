// The figures and findings under the banner: what is the cluster doing, and why is it slow?

const SLOW_DISK_FINDING = /^The disk of node (\d+) is slow/;

/**
 * Whether a finding names the disk of node `id`.
 * @param {number} id
 */
function hasSlowDisk(id) {
  const findings = seen.activity?.findings ?? [];
  return findings.some(finding => Number(SLOW_DISK_FINDING.exec(finding)?.[1]) === id);
}

/**
 * @param {string} label
 * @param {string} value
 * @param {string | null} state
 */
function figure(label, value, state = null) {
  return html("div", { "data-state": state }, html("dt", {}, label), html("dd", {}, value));
}

/** @param {Activity} activity */
function rateFigures({ reads, writes }) {
  const failed = reads.failed_per_s + writes.failed_per_s;
  return [
    figure("Writes/s", amount(writes.per_s)),
    figure("Reads/s", amount(reads.per_s)),
    figure("Failed/s", amount(failed), failed ? "down" : null),
    figure("Traffic", `${size(reads.bytes_per_s + writes.bytes_per_s)}/s`),
  ];
}

/** @param {Activity} activity */
function latencyFigures({ reads, writes }) {
  return [
    figure("Write p50", latency(writes.p50_ms)),
    figure("Write p99", latency(writes.p99_ms)),
    figure("Read p50", latency(reads.p50_ms)),
    figure("Read p99", latency(reads.p99_ms)),
  ];
}

/** @param {Activity} activity */
function findingItems(activity) {
  const items = [];
  for (const finding of activity.findings) {
    // The other findings may quote keys, which must stay as they are.
    const text = SLOW_DISK_FINDING.test(finding) ? withNames(finding) : finding;
    items.push(html("li", { "data-state": "degraded" }, text));
  }
  if (!items.length) {
    const isIdle = activity.reads.per_s + activity.writes.per_s === 0;
    items.push(html("li", { class: "weak" }, isIdle ? "No request has ended in the last few seconds." : "Nothing stands out."));
  }
  if (activity.slow.length) {
    const age = duration(activity.slow[0].age_ms / 1000);
    items.push(html("li", { class: "weak" }, "The latest ", html("a", { href: "#slow-card" }, "slow request"), ` was ${age} ago.`));
  }
  return items;
}

/** @param {number[]} missing The nodes whose requests are not counted. */
function missingNodesNote(missing) {
  if (!missing.length) return "";
  const silent = missing.filter(isSilent);
  const others = missing.filter(id => !isSilent(id));
  const parts = [];
  if (silent.length) parts.push(`${named(silent)} (not responding)`);
  if (others.length) parts.push(`${named(others)} (release 0.5.0 or older, or slow to respond)`);
  return `These figures leave out the requests that arrive at ${parts.join(" and ")}.`;
}

function showOverview() {
  const activity = seen.activity;
  if (activity) {
    show("rate-figures", ...rateFigures(activity));
    show("latency-figures", ...latencyFigures(activity));
    show("findings", ...findingItems(activity));
  } else {
    show("rate-figures");
    show("latency-figures");
    show("findings", html("li", { class: "weak" }, "Request statistics are not available right now."));
  }
  show("speed-question", activity?.findings.length ? "Why is it slow?" : "Is it slow?");
  show("missing", missingNodesNote(activity?.missing_nodes ?? []));
}
