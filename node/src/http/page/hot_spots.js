// The callers, keys, prefixes, operations and groups with the most load.

const LISTED_HOT_SPOTS = 4;

/** @param {HotSpot} spot */
function hotSpotItem(spot) {
  const rates = [`${amount(spot.reads_per_s + spot.writes_per_s)} req/s`, `${size(spot.bytes_per_s)}/s`, latency(spot.mean_ms)];
  if (spot.group) rates.push(`group ${spot.group}`);
  return html("li", {},
    html("p", { class: "spread" }, clientText(spot.name), html("span", {}, percent(spot.share))),
    bar(spot.share, "moving"),
    html("p", { class: "weak one-line" }, rates.join(" · ")));
}

/**
 * @param {string} title
 * @param {HotSpot[]} spots
 */
function hotSpotList(title, spots) {
  if (!spots.length) return null;
  const items = shortened(title, spots, LISTED_HOT_SPOTS).map(hotSpotItem);
  return html("div", { "data-list": title },
    html("h4", {}, title),
    html("ol", {}, ...items),
    html("p", { class: "more" }, showAllButton(title, spots.length, LISTED_HOT_SPOTS)));
}

/** @param {Activity} activity */
function hotSpotNote(activity) {
  if (!activity.shows_keys) return "Keys and callers are hidden, because they need the operator role.";
  return activity.operations.length ? "" : "There are no recent requests.";
}

function showHotSpots() {
  const activity = seen.activity;
  byId("hot-card").hidden = !activity;
  if (!activity) return;
  const groups = activity.groups.map(spot => ({ ...spot, name: `group ${spot.name}`, group: null }));
  show("hot-spots",
    hotSpotList("Callers", activity.callers),
    hotSpotList("Keys", activity.keys),
    hotSpotList("Prefixes", activity.prefixes),
    hotSpotList("Operations", activity.operations),
    seen.map?.places.length ? hotSpotList("Groups", groups) : null);
  show("hot-note", hotSpotNote(activity));
}
