// Draws the five plots with dygraphs. A null is a gap, and stays one.

import {byId, moment} from "./parts.js";

// Its legend sets a style attribute, which the page's content policy forbids.
Dygraph.PLUGINS = [Dygraph.Plugins.Axes, Dygraph.Plugins.Grid];

const digits = value => value.toLocaleString("en-GB", {maximumSignificantDigits: 3});
const time = s => s >= 1 ? `${digits(s)} s` : `${digits(s * 1000)} ms`;

function bytes(count) {
  const power = Math.min(Math.max(Math.floor(Math.log10(count) / 3), 0), 4);
  return `${digits(count / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

// `least` is the lowest top of the axis, so that noise does not look like trouble.
const PLOTS = {
  commits: {unit: digits, least: 4, lines: [{column: "commits_per_s", fill: true}]},
  latency: {unit: time, least: 0.004, lines: [
    {column: "p50_s", label: "p50", fill: true}, {column: "p99_s", label: "p99", colour: "second"}]},
  lag: {unit: bytes, least: 1e5, lines: [{column: "lag_bytes", fill: true}]},
  connections: {unit: digits, least: 8, lines: [{column: "connections", fill: true}]},
  disk: {unit: bytes, least: 1e6, lines: [
    {column: "disk_used_bytes", fill: true}, {column: "disk_bytes", label: "of", colour: "faint", thin: true},
    {column: "forecast", dash: [5, 4]}]},
};
const charts = {};
let shown = null, bands = [], zoomTo = null;
const colour = name => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
const isKnown = value => value !== null;

export function start(onZoom) {
  zoomTo = onZoom;
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => shown && draw(shown));
}

export function draw(answer) {
  shown = answer;
  for (const [name, plot] of Object.entries(PLOTS)) {
    const columns = name === "disk" ? withForecast(answer) : answer.columns;
    const lines = plot.lines.map(line => columns[line.column]);
    const file = columns.wall_s.map((at_s, row) => [new Date(at_s * 1000), ...lines.map(each => each[row])]);
    const top = Math.max(Math.max(...lines.flat()) * (name === "commits" ? 1.25 : 1.12), plot.least);
    const dateWindow = [answer.from_s * 1000, Math.max(answer.to_s, columns.wall_s.at(-1)) * 1000];
    const settings = {...options(name, plot), dateWindow, valueRange: [0, top]};
    const figure = byId(`plot-${name}`), canvas = figure.querySelector(".canvas");
    if (charts[name]) charts[name].updateOptions({file, ...settings});
    else charts[name] = new Dygraph(canvas.firstElementChild, file, settings);
    const values = lines[0].filter(isKnown);
    const summary = values.length
      ? `from ${plot.unit(Math.min(...values))} to ${plot.unit(Math.max(...values))}` : "nothing recorded";
    figure.classList.toggle("blank", !values.length);
    canvas.ariaLabel = `${figure.querySelector("h3").textContent}: ${summary}`;
  }
  point(null);
}

export function shade(incidents) {
  if (JSON.stringify(incidents) === JSON.stringify(bands)) return;
  bands = incidents;
  if (shown) draw(shown);
}

// Adds a quarter of the period, with a line from the last value towards the full disk.
function withForecast({columns, forecast, from_s, to_s, wall_s, step_s}) {
  const used = columns.disk_used_bytes, last = used.findLastIndex(isKnown);
  const line = used.map(() => null);
  if (last < 0 || !forecast.full_s || wall_s - to_s > step_s) return {...columns, forecast: line};
  const last_s = columns.wall_s[last], size = columns.disk_bytes[last];
  const end_s = Math.min(to_s + (to_s - from_s) / 4, forecast.full_s);
  if (end_s <= columns.wall_s.at(-1)) return {...columns, forecast: line};
  line[last] = used[last];
  const then = used[last] + (size - used[last]) * (end_s - last_s) / (forecast.full_s - last_s);
  return {
    wall_s: [...columns.wall_s, end_s], disk_used_bytes: [...used, null],
    disk_bytes: [...columns.disk_bytes.map((each, at) => at > last ? size : each), size], forecast: [...line, then],
  };
}

function options(name, plot) {
  const series = line => ({
    color: colour(line.colour ?? "first"), strokeWidth: line.thin ? 1 : 1.5, fillGraph: Boolean(line.fill),
    strokePattern: line.dash ?? null, connectSeparatedPoints: Boolean(line.dash),
  });
  return {
    labels: ["time", ...plot.lines.map(line => line.column)],
    series: Object.fromEntries(plot.lines.map(line => [line.column, series(line)])),
    fillAlpha: 0.13, pointSize: 2, highlightCircleSize: 3, rightGap: 8, xAxisHeight: 22,
    axisLabelFontSize: 11, axisLineColor: colour("line"), gridLineColor: colour("line"), gridLineWidth: 1,
    axes: {
      x: {drawGrid: false, pixelsPerLabel: innerWidth > 960 && name === "commits" ? 72 : 50, axisLabelWidth: 56, axisLabelFormatter: tick},
      y: {pixelsPerLabel: 24, axisLabelWidth: 48, axisLabelFormatter: value => value ? plot.unit(value) : ""},
    },
    // Only a mouse zooms by dragging. A finger must be able to scroll the page.
    interactionModel: {mousedown: Dygraph.defaultInteractionModel.mousedown, willDestroyContextMyself: true},
    zoomCallback: (from_ms, to_ms) => zoomTo(from_ms / 1000, to_ms / 1000),
    highlightCallback: (_event, _x, _points, row) => point(row),
    unhighlightCallback: () => point(null),
    underlayCallback: (pen, area, chart) => {
      pen.save();
      drawBands(pen, area, chart);
      if (name === "commits") drawPauses(pen, area, chart);
      pen.restore();
    },
  };
}

function tick(date, granularity) {
  const at_s = date / 1000, text = moment(at_s, granularity < Dygraph.Granularity.MINUTELY ? "second" : "minute");
  return granularity >= Dygraph.Granularity.DAILY || text === "00:00" ? moment(at_s, "day") : text;
}

function drawBands(pen, area, chart) {
  for (const [from_s, to_s, planned] of bands) {
    const left = chart.toDomXCoord(from_s * 1000), right = chart.toDomXCoord(to_s * 1000);
    pen.fillStyle = `${colour(planned ? "faint" : "red")}24`;
    pen.fillRect(left, area.y, Math.max(right - left, 3), area.h);
  }
}

function drawPauses(pen, area, chart) {
  let free = 0;
  Object.assign(pen, {fillStyle: colour("red"), font: `600 11px ${colour("font")}`, textBaseline: "middle"});
  for (const [at_s, lasted_s] of [...shown.pauses].sort((a, b) => a[0] - b[0])) {
    const x = chart.toDomXCoord(at_s * 1000), isLast = x > area.x + area.w - 48;
    pen.fill(new Path2D(`M${x - 5} ${area.y + 2}h10l-5 8z`));
    pen.fillRect(x - 0.5, area.y + 2, 1, area.h);
    if (x - (isLast ? 48 : 0) < free) continue;
    pen.textAlign = isLast ? "right" : "left";
    pen.fillText(time(Number(lasted_s.toPrecision(2))), x + (isLast ? -8 : 8), area.y + 9);
    free = x + 56;
  }
}

// Shows the values of one row in all plots. Without a row, it shows those at the end of the period.
function point(row) {
  if (row >= shown.columns.wall_s.length) row = null;
  for (const [name, chart] of Object.entries(charts)) {
    if (row === null) chart.clearSelection();
    else chart.setSelection(row);
    caption(name, row);
  }
}

function caption(name, row) {
  const {columns, forecast, pauses} = shown, {lines, unit} = PLOTS[name], end = columns.wall_s.length - 1;
  // The last step may have only just begun.
  const at = row ?? [end, end - 1, end - 2].find(each => columns[lines[0].column][each] != null) ?? end;
  const words = lines.map(line => {
    if (line.dash) return ["faint", forecast.text];
    const value = columns[line.column][at], text = [line.label, value == null ? "–" : unit(value)].join(" ").trim();
    return [line.thin ? "faint" : line.label ? `key ${line.colour ?? "first"}` : "", text];
  });
  if (name === "commits" && columns.commits_per_s[at] != null) words[0][1] += "/s";
  if (name === "commits" && row !== null) words.unshift(["faint", moment(columns.wall_s[at], "full")]);
  else if (name === "commits" && pauses.length) words.unshift(["key pause faint", `${pauses.length} ${pauses.length > 1 ? "pauses" : "pause"}`]);
  byId(`plot-${name}`).querySelector(".values").replaceChildren(...words.map(
    ([className, textContent]) => Object.assign(document.createElement("span"), {className, textContent})));
}
