// Running operations: resizes, drains, replica moves, joins and snapshot transfers.

const SLOT_COUNT = 16384;
const LISTED_OPERATIONS = 4;
const LISTED_MOVES = 3;
/** With less data than this, a resize takes its time per slot rather than per byte. */
const MIN_MEASURED_BYTES = 2 ** 20;

/**
 * @typedef {object} Operation
 * @property {string} title
 * @property {number | null} progress From 0 to 1, or `null` if it is not known.
 * @property {string[]} details
 * @property {string | null} blocker
 */

/** @param {Resize} resize */
function isResizing(resize) {
  return resize.goal !== null || resize.moving !== null;
}

/** Why no resize is running: the last one was abandoned, or none could start. */
function idleResizeNote() {
  const resize = seen.resize;
  if (seen.plan && !resize) return "The progress of resizes is not available right now.";
  if (!resize?.obstacle || isResizing(resize)) return null;
  // Such an application never resizes, so nothing is amiss.
  if (resize.obstacle.includes("does not define keys")) return null;
  return `Slots are not moving: ${withNames(resize.obstacle)}.`;
}

/**
 * @param {Resize} resize
 * @returns {Operation[]}
 */
function resizeOperations(resize) {
  if (!isResizing(resize)) return [];

  let title = "Finishing a slot move";
  if (resize.goal !== null) {
    title = resize.is_split ? "Splitting a large group" : `Resizing to ${counted(resize.goal, "group")}`;
  }
  const totalBytes = resize.bytes_moved + resize.bytes_left;
  const details = [];
  let progress = 1 - resize.slots_left / SLOT_COUNT;
  if (totalBytes >= MIN_MEASURED_BYTES) {
    progress = resize.bytes_moved / totalBytes;
    details.push(`${size(resize.bytes_moved)} of about ${size(totalBytes)}`);
    if (resize.bytes_per_s) details.push(`${size(resize.bytes_per_s)}/s`);
    details.push(`${counted(resize.slots_left, "slot")} left`);
  } else {
    details.push(`${amount(SLOT_COUNT - resize.slots_left)} of ${amount(SLOT_COUNT)} slots are in place`);
  }
  if (resize.moving) details.push(`group ${resize.moving.from} → ${resize.moving.to}`);
  return [{ title, progress, details, blocker: resize.obstacle && withNames(resize.obstacle) }];
}

/**
 * @param {PlanStatus} plan
 * @param {number} id A node that is being drained.
 * @returns {Operation}
 */
function drainOperation(plan, id) {
  const title = `Draining ${named([id])}`;
  const drain = seen.drains.find(candidate => candidate.node === id);
  const left = drain?.groups.length ?? plan.groups.filter(group => group.voters.includes(id)).length;
  const details = [`${counted(left, "replica")} left`];
  if (drain?.votes) details.push("still a voter in group 0");
  // Nothing records how many replicas the node had, so this assumes an even share.
  const evenShare = plan.groups.length * plan.replicas / plan.nodes.length;
  const progress = 1 - left / Math.max(left, evenShare, 1);
  const blocker = isSilent(id) ? `${named([id])} is not responding, so it cannot confirm that it is drained` : null;
  return { title, progress, details, blocker };
}

/** @param {PlannedGroup} group */
function describeMove({ group, wanted, voters }) {
  const leaving = voters.filter(id => !wanted.includes(id));
  const arriving = wanted.filter(id => !voters.includes(id));
  const from = leaving.length ? ` from ${named(leaving)}` : "";
  const to = arriving.length ? ` to ${named(arriving)}` : "";
  return `group ${group}${from}${to}`;
}

/** @param {PlannedGroup[]} groups */
function silentTargets(groups) {
  const targets = new Set(groups.flatMap(group => group.wanted));
  const silent = [...targets].filter(isSilent);
  return silent.length ? `no response from ${named(silent)}` : null;
}

/**
 * @param {PlanStatus} plan
 * @returns {Operation[]}
 */
function planOperations(plan) {
  const operations = plan.nodes.filter(node => node.state === "draining").map(node => drainOperation(plan, node.id));

  const incomplete = plan.groups.filter(group => !group.is_complete);
  if (incomplete.length) {
    const title = `Creating ${counted(incomplete.length, "group")}`;
    operations.push({ title, progress: null, details: [], blocker: silentTargets(incomplete) });
  }

  const moving = plan.groups.filter(group => group.is_complete && !group.is_settled);
  if (moving.length) {
    const title = `Moving replicas of ${counted(moving.length, "group")}`;
    const details = moving.slice(0, LISTED_MOVES).map(describeMove);
    if (moving.length > LISTED_MOVES) details.push(`and ${amount(moving.length - LISTED_MOVES)} more`);
    operations.push({ title, progress: null, details, blocker: silentTargets(moving) });
  }
  return operations;
}

/** @returns {Operation[]} */
function joinOperations() {
  const joining = members().filter(member => !member.voter && member.promote);
  return joining.map(({ id }) => ({
    title: `Adding ${named([id])} as a voter`,
    progress: null,
    details: ["it is promoted once it has caught up"],
    blocker: isSilent(id) ? `no response from ${named([id])}` : null,
  }));
}

/**
 * Whether the receiver of a snapshot reports its transfer too. That report is more accurate than the sender's.
 * @param {TransferStatus} sent
 */
function isReportedByReceiver(sent) {
  const receiver = statuses().find(status => status.id === Number(sent.peer));
  return receiver?.snapshot_transfers?.some(transfer => !transfer.sends && transfer.snapshot === sent.snapshot);
}

/**
 * @param {number} id The node that reports the transfer.
 * @param {TransferStatus} transfer
 * @returns {Operation}
 */
function transferOperation(id, transfer) {
  const own = named([id]);
  const peer = `node ${seen.names.get(transfer.peer) ?? transfer.peer}`;
  const details = [transfer.length ? `${size(transfer.bytes)} of ${size(transfer.length)}` : `${size(transfer.bytes)} so far`];
  if (transfer.age_s) details.push(`${size(transfer.bytes / transfer.age_s)}/s`, `running for ${duration(transfer.age_s)}`);
  return {
    title: transfer.sends ? `Sending a snapshot from ${own} to ${peer}` : `Sending a snapshot from ${peer} to ${own}`,
    progress: transfer.length ? transfer.bytes / transfer.length : null,
    details,
    blocker: transfer.broken ? "the connection broke, and is being restored" : null,
  };
}

/** All running operations, the blocked ones first. */
function runningOperations() {
  const operations = [];
  if (seen.resize) operations.push(...resizeOperations(seen.resize));
  if (seen.plan) operations.push(...planOperations(seen.plan));
  operations.push(...joinOperations());
  for (const status of statuses()) {
    for (const transfer of status.snapshot_transfers ?? []) {
      if (!transfer.sends || !isReportedByReceiver(transfer)) operations.push(transferOperation(status.id, transfer));
    }
  }
  return [...operations.filter(operation => operation.blocker), ...operations.filter(operation => !operation.blocker)];
}

/** @param {Operation} operation */
function operationItem({ title, progress, details, blocker }) {
  const state = blocker ? "degraded" : "moving";
  const share = progress === null ? null : weak(`${Math.floor(100 * progress)}%`);
  return html("li", { "data-state": state },
    html("p", { class: "spread" }, html("b", {}, title), share),
    progress === null ? null : bar(progress, state),
    html("p", { class: "weak" }, capitalized(details.join(" · "))),
    blocker ? html("p", { class: "toned" }, "Waiting: ", ...withCommands(blocker)) : null);
}

function showOperations() {
  const operations = runningOperations();
  const items = shortened("operations", operations, LISTED_OPERATIONS).map(operationItem);
  const note = idleResizeNote();
  if (note) {
    items.push(html("li", { class: "weak" }, ...withCommands(note)));
  } else if (!items.length) {
    items.push(html("li", { class: "weak" }, "No resize, drain or transfer is running."));
  }
  show("operations", ...items);
  show("more-operations", showAllButton("operations", operations.length, LISTED_OPERATIONS));
}
