// Chooses the period, and keeps its plots, the incidents and the queries up to date.

import {ask, byId, moment, part, show, showText} from "./parts.js";
import * as plots from "./plots.js";

const HOUR_S = 3600, DAY_S = 86400, MONTH_S = 30 * DAY_S, SHORTEST_S = 60, WITHIN_MS = 10000;
// `zoom` and `incident` are [from, to]. Without a zoom, the plots show the last `span_s`.
let span_s = HOUR_S, zoom = null, incident = null, drawn = null, opener = null;
const tickets = {};

// Like ask, but returns null if a newer request of the same kind has been sent meanwhile.
async function latest(name, query) {
  const mine = tickets[name] = {};
  const answer = await ask(`dashboard/${name}?${new URLSearchParams(query)}`, {}, WITHIN_MS);
  return tickets[name] === mine ? answer : null;
}

async function loadSeries() {
  const answer = await latest("series", zoom ? {from: zoom[0], to: zoom[1]} : {span: span_s});
  if (!answer) return;
  const {body, refused} = answer;
  byId("plots-problem").textContent = body ? "" : `The plots are not up to date: ${refused ?? "no answer"}.`;
  if (!body) return;
  drawn = body;
  const form = body.to_s - body.from_s < HOUR_S ? "full" : "short";
  byId("period").textContent = `${moment(body.from_s, form)} to ${zoom ? moment(body.to_s, form) : "now"}`;
  plots.draw(body);
}

async function loadPart(name, query = {}) {
  const answer = await latest(name, query);
  if (answer?.body) show(answer.body.parts);
  else if (answer) showText(name, `This can't be shown: ${answer.refused ?? "no answer"}.`);
  return answer?.body;
}

async function loadIncidents() {
  const isMonth = span_s > DAY_S || (zoom && zoom[0] < drawn.wall_s - DAY_S);
  if (incident) loadPart("timeline", {from: incident[0], to: incident[1]});
  const body = await loadPart("incidents", {span: isMonth ? MONTH_S : DAY_S});
  if (!body) return;
  byId("list-period").textContent = isMonth ? "of the last month" : "of the last day";
  plots.shade(body.bands);
}

function choose(newZoom, newIncident = incident) {
  [zoom, incident] = [newZoom, newIncident];
  for (const button of document.querySelectorAll("[data-span]"))
    button.setAttribute("aria-pressed", !zoom && Number(button.dataset.span) === span_s);
  byId("list").hidden = Boolean(incident);
  byId("story").hidden = !incident;
  loadSeries();
  loadIncidents();
}

function zoomTo(from_s, to_s, newIncident = incident) {
  if (!drawn) return;
  const length_s = Math.min(Math.max(to_s - from_s, SHORTEST_S), MONTH_S);
  const now_s = Math.max(drawn.wall_s, newIncident?.[1] ?? 0);
  const end_s = Math.min((from_s + to_s + length_s) / 2, now_s);
  choose([end_s - length_s, end_s], newIncident);
}

function open(button) {
  const [from_s, to_s] = [button.dataset.from, button.dataset.to].map(Number);
  const around_s = Math.max(to_s - from_s, 150);
  opener = button;
  showText("timeline", "Loading …");
  if (drawn) zoomTo(from_s - around_s, to_s + around_s, [from_s, to_s]);
  else choose(null, [from_s, to_s]);
  byId("back").focus({preventScroll: true});
}

byId("past").addEventListener("click", ({target}) => {
  const button = target.closest("button");
  if (!button) return;
  const {span, from, move = 0, zoom: factor = 1} = button.dataset;
  if (from) return open(button);
  if (span) span_s = Number(span);
  if (span || button.id === "back") {
    choose(null, null);
    if (!span) (opener.isConnected ? opener : document.querySelector("[aria-pressed=true]")).focus();
  } else if (drawn) {
    const [from_s, to_s] = zoom ?? [drawn.from_s, drawn.to_s], length_s = to_s - from_s;
    const middle_s = zoom || factor == 1 ? (from_s + to_s) / 2 + move * length_s : to_s;
    zoomTo(middle_s - length_s * factor / 2, middle_s + length_s * factor / 2);
  }
});

function every(seconds, load) {
  setInterval(() => document.hidden || load(), seconds * 1000);
  document.addEventListener("visibilitychange", () => document.hidden || load());
}

plots.start(zoomTo);
choose(null);
every(10, loadSeries);
every(30, loadIncidents);
// The record is written a few seconds after the fact.
document.addEventListener("happened", () => setTimeout(loadIncidents, 6000));
if (part("queries")) {
  loadPart("queries");
  every(60, () => loadPart("queries"));
}
