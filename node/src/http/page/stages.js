// Where requests spend their time: the mean of each stage, and the latest slow requests.

const LISTED_SLOW_REQUESTS = 5;

/** @type {{ stage: Stage, meaning: string }[]} In the order in which a request passes them. */
const STAGES = [
  { stage: "queue", meaning: "Waiting for the request's body, a leader, a permit or disk space" },
  { stage: "forward", meaning: "On the way to another node and back" },
  { stage: "commit", meaning: "Waiting until a majority has the write on disk" },
  { stage: "apply", meaning: "Waiting until the write is applied" },
  { stage: "confirm", meaning: "Making sure that the state is fresh enough" },
  { stage: "query", meaning: "Reading the state" },
  { stage: "response", meaning: "Preparing the response" },
];

/** @param {StageMillis} times */
function longestStage(times) {
  return STAGES.reduce((longest, next) => times[next.stage] > times[longest.stage] ? next : longest);
}

/**
 * One row for each stage that took any time.
 * @param {StageMillis | undefined} times
 */
function stageRows(times) {
  const used = STAGES.filter(({ stage }) => times?.[stage]);
  if (!times || !used.length) return [html("li", { class: "weak" }, "No recent requests.")];
  const total = used.reduce((sum, { stage }) => sum + times[stage], 0);
  const longest = longestStage(times).stage;
  return used.map(({ stage, meaning }) => html("li", { class: "stage", title: meaning },
    html("span", {}, stage),
    bar(times[stage] / total, stage === longest ? "moving" : null),
    html("span", {}, latency(times[stage]))));
}

/**
 * @param {SlowRequest} request
 * @param {number} now
 */
function slowRequestItem(request, now) {
  const { stage, meaning } = longestStage(request.stages);
  const facts = [named([request.node])];
  if (request.group) facts.push(`group ${request.group}`);
  facts.push(`${size(request.request_bytes)} in, ${size(request.response_bytes)} out`);
  const outcome = request.outcome === "ok" ? null : html("span", { class: "toned", "data-state": "down" }, request.outcome);
  return html("li", {},
    html("time", {}, clock(now - request.age_ms)),
    html("div", {},
      html("p", { class: "inline" }, html("b", {}, request.operation), request.key === null ? null : clientText(request.key), outcome),
      html("p", { class: "weak" }, facts.join(" · "), request.caller === null ? null : html("bdi", {}, ` · from ${request.caller}`))),
    html("div", { class: "took" },
      html("b", {}, latency(request.took_ms)),
      html("p", { class: "weak", title: meaning }, `${percent(request.stages[stage] / request.took_ms)} in ${stage}`)));
}

function showStages() {
  show("write-stages", ...stageRows(seen.activity?.writes.stages));
  show("read-stages", ...stageRows(seen.activity?.reads.stages));
}

function showSlowRequests() {
  const activity = seen.activity;
  byId("slow-card").hidden = !activity;
  if (!activity) return;
  const requests = shortened("slow", activity.slow, LISTED_SLOW_REQUESTS);
  show("slow", ...requests.map(request => slowRequestItem(request, activity.at)));
  show("slow-note", requests.length ? "newest first" : "none in the last ten minutes");
  show("more-slow", showAllButton("slow", activity.slow.length, LISTED_SLOW_REQUESTS));
}
