// Charts of the last hour, and of a time series.

import { api } from "./api.js";
import { button, bytes, card, count, cssColor, h, patch } from "./ui.js";

const KEPT_S = 3600;
const DATE_MAX_MS = Date.UTC(10000, 0);
const HEIGHT_PX = 170;
const COLORS = ["#4c7df0", "#f0a63c"];
const AXIS = { stroke: () => cssColor("--muted"), grid: { stroke: () => cssColor("--line"), width: 1 }, ticks: { show: false }, font: "11px Inter, system-ui" };
const POWERS_OF_TWO = Array.from({ length: 50 }, (_, power) => 2 ** power);
const withUnit = (unit) => (value) => count(value) + (value == null ? "" : unit);
const CHARTS = [
  ["Throughput", count, { ops_per_s: "Commands / s" }],
  ["Execution time", withUnit(" µs"), { command_us: "Mean per command" }],
  ["Latency of a PING from the dashboard", withUnit(" ms"), { ping_median_ms: "Median primary", ping_max_ms: "Slowest primary" }],
  ["Memory", bytes, { memory_bytes: "Used", rss_bytes: "Resident" }],
  ["Hit ratio", withUnit("%"), { hit_percent: "Lookups that found a key" }],
  ["Evictions and expirations", count, { evicted_per_s: "Evicted / s", expired_per_s: "Expired / s" }],
  ["Connections", count, { clients: "Clients" }],
];

export function metrics(root) {
  let samples = [];
  let windowS = 300;
  const [ranges, grid] = [h(".toolbar"), h(".columns")];
  root.append(ranges, grid);
  const holders = CHARTS.map(([title]) => grid.appendChild(card(title, null, h("div"))).lastChild);
  const plots = CHARTS.map(([, format, series], index) => makePlot(holders[index], format, series));

  function draw() {
    const choose = (minutes) => () => {
      windowS = minutes * 60;
      draw();
    };
    patch(
      ranges,
      h("span.muted.grow", "Totals over the reachable primaries, since the dashboard started"),
      [1, 5, 15, 60].map((minutes) => button(`${minutes} min`, choose(minutes), { "aria-pressed": windowS === minutes * 60 })),
    );
    const endS = samples.at(-1)?.at_s ?? Date.now() / 1000;
    const startS = Math.max(endS - windowS, Math.min(samples[0]?.at_s ?? endS, endS - 60));
    plots.forEach((plot, index) =>
      plot.batch(() => {
        plot.setSize({ width: holders[index].clientWidth, height: HEIGHT_PX });
        plot.setData(["at_s", ...Object.keys(CHARTS[index][2])].map((name) => samples.map((sample) => sample[name])));
        plot.setScale("x", { min: startS, max: endS });
      }),
    );
  }

  const refresh = async () => {
    const lastS = samples.at(-1)?.at_s ?? 0;
    const reply = await api("history", { after_s: Math.floor(lastS) });
    samples = [...samples.filter((sample) => sample.at_s > lastS - KEPT_S), ...reply.samples];
    draw();
  };
  return Object.assign(refresh, { close: () => plots.forEach((plot) => plot.destroy()) });
}

function makePlot(holder, format, series) {
  const time = (seconds) => new Date(seconds * 1000).toLocaleTimeString("en", { hourCycle: "h23" });
  const lines = Object.values(series).map((label, index) => ({
    label,
    stroke: COLORS[index],
    fill: index ? undefined : `${COLORS[index]}1f`,
    width: 1.5,
    points: { show: false },
    value: (plot, value, line, at) => format(at == null ? plot.data[line].at(-1) : value),
  }));
  const options = {
    width: holder.clientWidth,
    height: HEIGHT_PX,
    cursor: { drag: { x: false }, y: false },
    scales: { y: { range: (plot, min, max) => [0, (max || 1) * 1.1] } },
    axes: [
      { ...AXIS, size: 28, space: 75, values: (plot, ticks) => ticks.map(time) },
      { ...AXIS, size: 72, ...(format === bytes && { incrs: POWERS_OF_TWO }), values: (plot, ticks) => ticks.map(format) },
    ],
    series: [{ label: "Time", value: (plot, seconds) => (seconds == null ? "latest" : time(seconds)) }, ...lines],
  };
  return new uPlot(options, [[], ...lines.map(() => [])], holder);
}

/** Return a plot of [timestamp in ms, value] pairs. Timestamps that are too large for dates are shown by position. */
export function plotSamples(samples, holder) {
  const areDates = samples.at(-1)[0] < DATE_MAX_MS;
  const number = (value) => (Math.abs(value) < 1e9 ? String(Number(value.toPrecision(8))) : value.toExponential(2));
  const time = (at) => (areDates ? new Date(at).toLocaleString("en", { hourCycle: "h23" }) : samples[at][0]);
  const options = {
    width: holder.clientWidth,
    height: 1.5 * HEIGHT_PX,
    ms: 1,
    cursor: { y: false },
    scales: { x: { time: areDates } },
    axes: [
      { ...AXIS, space: 75 },
      { ...AXIS, size: 72, values: (plot, ticks) => ticks.map(number) },
    ],
    series: [
      { label: "Time", value: (plot, at) => (at == null ? "latest" : time(at)) },
      { label: "Value", stroke: COLORS[0], width: 1.5, value: (plot, value, line, at) => samples.at(at ?? -1)[1] ?? "NaN" },
    ],
  };
  return new uPlot(options, [samples.map(([at], index) => (areDates ? at : index)), samples.map(([, value]) => value)], holder);
}
