// Turns the nodes' histories into the series of the charts.

const WRITE_STEP_MS = 4000;
/** The length of a period in `Activity.history`. */
const PERIOD_MS = 10_000;

/**
 * Writes per second, as the leaders count them. Unlike `Activity`, this covers old releases and nodes that have since failed.
 * @param {Run} own
 * @returns {Point[]}
 */
function writeRates(own) {
  /** @type {Map<number, number>} */
  const counts = new Map();
  for (const { start, writes } of seen.runs) {
    for (const [second, [done]] of writes) {
      const step = Math.floor((start + 1000 * second) / WRITE_STEP_MS);
      counts.set(step, (counts.get(step) ?? 0) + done);
    }
  }
  const now = own.start + own.now_ms;
  const firstStep = Math.ceil(Math.max(earliestStart(), now - HISTORY_MS) / WRITE_STEP_MS);
  // A step is complete once its last second has ended on every node.
  const endStep = Math.floor((now - 1000) / WRITE_STEP_MS);
  const points = [];
  for (let step = firstStep; step < endStep; step++) {
    points.push({ time: (step + 0.5) * WRITE_STEP_MS, value: (counts.get(step) ?? 0) * 1000 / WRITE_STEP_MS });
  }
  return points;
}

/**
 * One figure of each past period, followed by its `current` value.
 * @param {(period: PastLatency | undefined) => number | null} past Gets `undefined` for a period without requests.
 * @param {(activity: Activity) => number | null} current
 * @returns {Point[]}
 */
function activityPoints(past, current) {
  const activity = seen.activity;
  if (!activity) return [];
  const periods = new Map(activity.history.map(period => [period.age_s * 1000, period]));
  const begin = earliestStart();
  const points = [];
  for (let age = HISTORY_MS - PERIOD_MS; age >= 0; age -= PERIOD_MS) {
    // The age is that of the period's end, rounded down. On average, its middle is a whole period older.
    const time = activity.at - age - PERIOD_MS;
    const period = periods.get(age);
    if (period || time >= begin) points.push({ time: Math.max(time, begin), value: past(period) });
  }
  points.push({ time: activity.at, value: current(activity) });
  return points;
}

/**
 * @param {Run} own
 * @returns {Series[]}
 */
function rateSeries(own) {
  const reads = activityPoints(period => period?.reads_per_s ?? 0, activity => activity.reads.per_s);
  const failures = activityPoints(period => period?.failed_per_s ?? 0, activity => activity.reads.failed_per_s + activity.writes.failed_per_s);
  const series = [
    { label: "writes", colour: "--accent", points: writeRates(own) },
    { label: "reads", colour: "--second", points: reads },
  ];
  if (failures.some(point => point.value)) series.push({ label: "failed", colour: "--bad", points: failures });
  return series;
}

/**
 * @param {"read" | "write"} kind
 * @returns {Series[]}
 */
function latencySeries(kind) {
  const medians = activityPoints(period => period?.[`${kind}_p50_ms`] ?? null, activity => activity[`${kind}s`].p50_ms);
  const tails = activityPoints(period => period?.[`${kind}_p99_ms`] ?? null, activity => activity[`${kind}s`].p99_ms);
  return [
    { label: "p50", colour: "--accent", points: medians },
    { label: "p99", colour: "--third", points: tails },
  ];
}

function showCharts() {
  if (!seen.own) return;
  drawChart("rates", rateSeries(seen.own), amount);
  drawChart("write-times", latencySeries("write"), latency);
  drawChart("read-times", latencySeries("read"), latency);
}
