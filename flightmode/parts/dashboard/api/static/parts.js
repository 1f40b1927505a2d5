// Asks the node, and puts the HTML of its answers into the page.

const WITHIN_MS = 5000;

export const byId = id => document.getElementById(id);
export const part = name => document.querySelector(`[data-part="${name}"]`);

// Returns {body} after a success, {refused: why} after an error, and {} without an answer.
export async function ask(path, options = {}, within_ms = WITHIN_MS) {
  const timeout = new AbortController(), timer = setTimeout(() => timeout.abort(), within_ms);
  try {
    const reply = await fetch(path, {...options, signal: timeout.signal});
    const body = await reply.json();
    return reply.ok ? {body} : {refused: body.error.message};
  } catch {
    return {};
  } finally {
    clearTimeout(timer);
  }
}

const DAY = {month: "short", day: "numeric"};
const MINUTE = {hour: "2-digit", minute: "2-digit", hourCycle: "h23"};
const SECOND = {...MINUTE, second: "2-digit"};
const FORMS = Object.fromEntries(Object.entries({
  day: DAY, minute: MINUTE, second: SECOND, short: {...DAY, ...MINUTE}, full: {...DAY, ...SECOND},
  exact: {...SECOND, fractionalSecondDigits: 1},
}).map(([name, form]) => [name, new Intl.DateTimeFormat("en-GB", form)]));

// Formats a Unix time in the reader's time zone.
export const moment = (wall_s, form) => FORMS[form].format(wall_s * 1000);

export function show(parts) {
  for (const [name, html] of Object.entries(parts)) {
    const template = document.createElement("template");
    template.innerHTML = html;
    for (const time of template.content.querySelectorAll("time"))
      time.textContent = moment(Date.parse(time.dateTime) / 1000, time.dataset.form);
    if (part(name)) update(part(name), template.content);
  }
}

export function showText(name, text) {
  const line = Object.assign(document.createElement("p"), {className: "empty", textContent: text});
  part(name)?.replaceChildren(line);
}

// Changes only what differs, so that the focus, a selection and open details stay.
// An element with an id is never turned into another: a button must not change under a finger.
function update(old, fresh) {
  const wanted = [...fresh.childNodes], ids = new Set(wanted.map(each => each.id));
  for (const each of [...old.children]) if (each.id && !ids.has(each.id)) each.remove();
  let next = old.firstChild;
  for (const node of wanted) {
    let same = next;
    while (node.id && same && same.id !== node.id) same = same.nextSibling;
    if (!same || same.nodeName !== node.nodeName || same.id !== node.id) {
      old.insertBefore(node, next);
      continue;
    }
    while (next !== same) next = removed(next);
    next = same.nextSibling;
    if (node.nodeType === Node.ELEMENT_NODE) updateElement(same, node);
    else if (same.data !== node.data) same.data = node.data;
  }
  while (next) next = removed(next);
}

function removed(node) {
  const next = node.nextSibling;
  node.remove();
  return next;
}

function updateElement(old, fresh) {
  for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const value = fresh.getAttribute(name);
    if (name === "open" || old.getAttribute(name) === value) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  update(old, fresh);
}
