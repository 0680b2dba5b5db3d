// Turns numbers, times and node ids into text.

/** Stands for a figure that is not known. */
const NO_VALUE = "–";

/**
 * Rounds to a whole number, or to two digits below 10.
 * @param {number} value
 */
function amount(value) {
  return value.toLocaleString("en", value < 10 ? { maximumSignificantDigits: 2 } : { maximumFractionDigits: 0 });
}

/**
 * @param {number} count
 * @param {string} noun In the singular.
 */
function counted(count, noun) {
  const number = amount(count);
  return `${number} ${noun}${number === "1" ? "" : "s"}`;
}

/** @param {number} fraction */
function percent(fraction) {
  return fraction > 0 && fraction < 0.005 ? "<1%" : `${Math.round(100 * fraction)}%`;
}

/** @param {number} bytes */
function size(bytes) {
  let value = bytes;
  for (const unit of ["B", "KiB", "MiB", "GiB"]) {
    if (value < 1024) return `${amount(value)} ${unit}`;
    value /= 1024;
  }
  return `${amount(value)} TiB`;
}

/** @param {number | null} millis */
function latency(millis) {
  if (millis === null) return NO_VALUE;
  if (millis > 0 && millis < 0.01) return "<0.01 ms";
  return millis < 1000 ? `${amount(millis)} ms` : `${amount(millis / 1000)} s`;
}

/** @param {number} seconds */
function duration(seconds) {
  if (seconds >= 2 * 86400) return `${Math.floor(seconds / 86400)} days`;
  if (seconds >= 2 * 3600) return `${Math.floor(seconds / 3600)} hours`;
  if (seconds >= 2 * 60) return `${Math.floor(seconds / 60)} min`;
  return `${Math.ceil(seconds)} s`;
}

/** @param {number} time */
function clock(time) {
  return new Date(time).toLocaleTimeString("en", { hourCycle: "h23" });
}

/** @param {string} text */
function capitalized(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * The digits of an id. A JavaScript number loses the last digits of a large id, but the key of its name still has them.
 * @param {number} id
 */
function digits(id) {
  return [...seen.names.keys()].find(key => Number(key) === id) ?? String(id);
}

/**
 * A node's name, or its id if it has none.
 * @param {number} id
 */
function called(id) {
  return seen.names.get(digits(id)) ?? digits(id);
}

/**
 * Such as "nodes 4, 5".
 * @param {number[]} ids
 */
function named(ids) {
  return `${ids.length > 1 ? "nodes" : "node"} ${ids.map(called).join(", ")}`;
}

/**
 * Adds the name after each id in a node's sentence, but not in a command. A small number is an id only after "node".
 * @param {string} text
 */
function withNames(text) {
  return text.replace(/`[^`]*`|(\bnode )?(?<![\w.:/-])(\d+)(?![.:/-]?\w)/g, (match, nodePrefix, id) => {
    const isId = seen.names.has(id) && (nodePrefix || Number(id) >= 2 ** 32);
    return isId ? `${match} (${seen.names.get(id)})` : match;
  });
}
