// Starts the page, and handles what the reader does. This is the only file that runs anything when it loads.

let isRedrawScheduled = false;

function redraw() {
  isRedrawScheduled = false;
  showBanner();
  byId("main").hidden = !seen.own;
  byId("sections").hidden = !seen.own;
  byId("main").classList.toggle("stale", seen.failure !== null);
  if (!seen.own) return;
  showOverview();
  showOperations();
  showNodes();
  showGroups();
  showCharts();
  showHotSpots();
  showStages();
  showSlowRequests();
  showEvents();
}

/** Responses that arrive together cause one redraw. */
function scheduleRedraw() {
  if (isRedrawScheduled) return;
  isRedrawScheduled = true;
  setTimeout(redraw, 50);
}

/** @param {string} id */
function inputText(id) {
  return /** @type {HTMLInputElement} */ (byId(id)).value.trim();
}

/** @param {SubmitEvent} event */
function logIn(event) {
  event.preventDefault();
  sessionStorage.setItem("token", inputText("token"));
  seen.failure = null;
  redraw();
}

/** @param {MouseEvent} event */
function handleClick({ target }) {
  const button = target instanceof Element ? target.closest("button") : null;
  if (!button) return;
  const { toggle: key, sort: column } = button.dataset;
  if (column) view.nodeOrder = column;
  if (key && view.expanded.has(key)) {
    view.expanded.delete(key);
  } else if (key) {
    view.expanded.add(key);
  }
  redraw();
}

byId("login").addEventListener("submit", logIn);
byId("main").addEventListener("click", handleClick);
byId("find").addEventListener("input", () => pointAt(inputText("find") ? Number(inputText("find")) : null));
addEventListener("resize", scheduleRedraw);
for (const poll of [pollNodes, pollHealth, pollActivity, pollPlan]) repeat(poll);
