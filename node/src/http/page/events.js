// One list of this node's events and the whole cluster's admin requests.

const LISTED_EVENTS = 8;

/** @typedef {{ time: number, state: string | null, content: Child[] }} ListedEvent */

/**
 * @param {Run} run
 * @returns {ListedEvent[]} The newest comes first.
 */
function nodeEvents(run) {
  return run.events.toReversed().map(({ at_ms, is_fault, text }) => ({
    time: run.start + at_ms,
    state: is_fault ? "down" : null,
    content: withCommands(capitalized(withNames(text))),
  }));
}

/**
 * @param {AdminRequest} request
 * @param {number} now
 * @returns {ListedEvent}
 */
function adminEvent(request, now) {
  const caller = request.caller === null ? "" : ` by ${request.caller}`;
  const outcome = request.outcome === "ok" ? "" : `: ${request.outcome}`;
  const summary = html("code", { dir: "ltr" }, request.summary ?? request.operation);
  return {
    time: now - request.age_ms,
    state: request.outcome === "ok" ? "moving" : "degraded",
    content: [summary, outcome, weak(` on ${named([request.node])}${caller}`)],
  };
}

/** @param {ListedEvent} event */
function eventItem({ time, state, content }) {
  const date = new Date(time);
  const day = date.toDateString() === new Date().toDateString() ? "" : `${date.toLocaleDateString()} `;
  return html("li", { "data-state": state }, html("time", {}, day + clock(time)), html("p", {}, ...content));
}

function showEvents() {
  const { own, activity } = seen;
  if (!own) return;
  const events = nodeEvents(own);
  if (activity) events.push(...activity.admin.map(request => adminEvent(request, activity.at)));
  events.sort((left, right) => right.time - left.time);
  show("event-source", `as seen by ${named([own.id])}, with the admin requests of all nodes`);
  show("events", ...shortened("events", events, LISTED_EVENTS).map(eventItem));
  show("more-events", showAllButton("events", events.length, LISTED_EVENTS));
}
