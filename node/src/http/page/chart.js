// Draws a line chart of the last few minutes.

/** A young cluster's charts show only its lifetime, but no less than this. */
const MIN_CHART_MS = 120_000;
/** Every node starts without a leader. That is marked as an outage only if it lasts longer than this. */
const NORMAL_STARTUP_MS = 10_000;
const CHART_MARGIN = { left: 52, right: 6, top: 8, bottom: 22 };
/** The legend shows a point's value if the reader points within this time of it. */
const POINTING_RANGE_MS = 6000;

/** @typedef {{ time: number, value: number | null }} Point A value of `null` leaves a gap. */
/** @typedef {{ label: string, colour: string, points: Point[] }} Series `colour` names a colour of the style sheet. */

/** Maps times and values to the pixels of one chart. */
class Plot {
  /**
   * @param {Element} picture
   * @param {Run} own
   * @param {number} highest The highest value to fit in.
   */
  constructor(picture, own, highest) {
    this.left = CHART_MARGIN.left;
    this.right = picture.clientWidth - CHART_MARGIN.right;
    this.top = CHART_MARGIN.top;
    this.bottom = picture.clientHeight - CHART_MARGIN.bottom;
    this.end = own.start + own.now_ms;
    this.span = Math.max(MIN_CHART_MS, Math.min(HISTORY_MS, this.end - earliestStart()));
    this.begin = this.end - this.span;
    const power = 10 ** Math.floor(Math.log10(highest));
    this.ceiling = power * ([1, 2, 3, 4, 6, 8].find(factor => factor * power >= highest) ?? 10);
  }

  /** @param {number} time */
  x(time) {
    const fraction = Math.max(0, Math.min(1, (time - this.begin) / this.span));
    return this.left + fraction * (this.right - this.left);
  }

  /** @param {number} value */
  y(value) {
    return this.bottom - value / this.ceiling * (this.bottom - this.top);
  }

  /** @param {number} x */
  timeAt(x) {
    return this.begin + (x - this.left) / (this.right - this.left) * this.span;
  }

  /**
   * @param {number} from
   * @param {number} to
   */
  outage(from, to) {
    const width = Math.max(2, this.x(to) - this.x(from));
    return svg("rect", { class: "outage", x: this.x(from), width, y: this.top, height: this.bottom - this.top });
  }

  /** @param {(value: number) => string} format */
  axes(format) {
    const parts = [];
    for (const value of [0, this.ceiling / 2, this.ceiling]) {
      const y = this.y(value);
      parts.push(svg("line", { class: "grid", x1: this.left, x2: this.right, y1: y, y2: y }));
      parts.push(svg("text", { x: this.left - 8, y: y + 4, "text-anchor": "end" }, format(value)));
    }
    const step = this.span > HISTORY_MS / 2 ? 120_000 : 60_000;
    for (let time = Math.floor(this.end / step) * step; time > this.begin; time -= step) {
      const x = this.x(time);
      parts.push(svg("line", { class: "grid", x1: x, x2: x, y1: this.bottom, y2: this.bottom + 4 }));
      parts.push(svg("text", { x: Math.min(x, this.right - 12), y: this.bottom + 17, "text-anchor": "middle" }, clock(time).slice(0, 5)));
    }
    return parts;
  }

  /** @param {Series} series */
  line({ colour, points }) {
    let path = "";
    let command = "M";
    for (const { time, value } of points) {
      if (value === null || time < this.begin) {
        command = "M";
        continue;
      }
      // The empty stroke makes a lone point visible.
      path += `${command}${this.x(time).toFixed(1)} ${this.y(value).toFixed(1)}h0`;
      command = "L";
    }
    return svg("path", { style: `stroke: var(${colour})`, d: path });
  }
}

/** When the oldest known run began. */
function earliestStart() {
  return Math.min(...seen.runs.map(run => run.start));
}

/**
 * @param {string} colour The name of a colour of the style sheet.
 * @param {Child[]} children
 */
function legendEntry(colour, ...children) {
  return html("span", { class: "swatch", style: `--swatch: var(${colour})` }, ...children);
}

/**
 * @param {Point[]} points
 * @param {number} time
 */
function valueNear(points, time) {
  const near = points.filter(point => Math.abs(point.time - time) <= POINTING_RANGE_MS);
  near.sort((left, right) => Math.abs(left.time - time) - Math.abs(right.time - time));
  return near.at(0)?.value ?? null;
}

/**
 * The series' names, and their values at the moment at which the reader points.
 * @param {Series[]} allSeries
 * @param {(value: number) => string} format
 */
function chartLegend(allSeries, format) {
  const time = view.time;
  if (time === null) return allSeries.map(series => legendEntry(series.colour, series.label));
  const entries = [weak(clock(time))];
  for (const { label, colour, points } of allSeries) {
    const value = valueNear(points, time);
    entries.push(legendEntry(colour, `${label} `, html("b", {}, value === null ? NO_VALUE : format(value))));
  }
  return entries;
}

/**
 * Draws into the element `id`, and puts the legend into `id-legend`.
 * @param {string} id
 * @param {Series[]} allSeries
 * @param {(value: number) => string} format
 */
function drawChart(id, allSeries, format) {
  const own = seen.own;
  const picture = byId(id);
  if (!own || !picture.clientWidth) return;
  const values = allSeries.flatMap(series => series.points.map(point => point.value ?? 0));
  const plot = new Plot(picture, own, Math.max(0, ...values) || 1);

  const parts = [...plot.axes(format), ...allSeries.map(series => plot.line(series))];
  const legend = chartLegend(allSeries, format);
  const outages = [];
  for (const [from, to] of own.outages) {
    const end = to === null ? plot.end : own.start + to;
    const isStartup = from === 0 && to !== null && to < NORMAL_STARTUP_MS;
    if (end > plot.begin && !isStartup) outages.push(plot.outage(own.start + from, end));
  }
  if (outages.length && view.time === null) legend.push(legendEntry("--outage", "outage"));
  if (view.time !== null) {
    const x = plot.x(view.time);
    parts.push(svg("line", { class: "cursor", x1: x, x2: x, y1: plot.top, y2: plot.bottom }));
  }
  show(id, ...outages, ...parts);
  show(`${id}-legend`, ...legend);

  picture.onpointermove = ({ clientX }) => pointAtTime(plot.timeAt(clientX - picture.getBoundingClientRect().left));
  picture.onpointerdown = picture.onpointermove;
  picture.onpointerleave = ({ pointerType }) => {
    if (pointerType === "mouse") pointAtTime(null);
  };
}

/** @param {number | null} time */
function pointAtTime(time) {
  view.time = time;
  showCharts();
}
