"use strict";
// Names and meta come from other nodes. They are put into text nodes, never read as HTML.
const MAX_EVENTS = 200, PLOT_SECONDS = 120, SVG = "http://www.w3.org/2000/svg";
// Above this number, the browser lays out only the rows that are in view.
const MANY_MEMBERS = 200;
// The longest IPv4 address with a port.
const IPV4_CHARS = 21;
// The agent sends a message every second.
const SILENT_MS = 5000, RETRY_MS = 2000, MAX_PATIENCE_MS = 30000, GAP_SECONDS = 3;
const $ = (id) => document.getElementById(id);
const members = new Map(), order = [];
let own = "";

// Escapes control characters and those that change the direction of text, as the terminal output
// does.
function clean(text) {
  return text.replace(/[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu, (c) => `\\u{${c.charCodeAt(0).toString(16)}}`);
}

function element(tag, className, text) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  if (text !== undefined) setText(made, text);
  return made;
}

// Replaces a text only if it has changed, so that the user's selection remains.
function setText(node, text) {
  const cleaned = clean(text);
  if (node.textContent !== cleaned) node.textContent = cleaned;
}

// Shows an explanation from the library. Each line gets its own element, and some lines are
// indented.
function setLines(node, text) {
  const lines = text.trim().split("\n");
  lines.forEach((line, at) => {
    const row = node.children[at] || node.appendChild(element("div"));
    row.className = line.startsWith("  ") ? "sub" : "";
    setText(row, line.trim());
  });
  while (node.childElementCount > lines.length) node.lastChild.remove();
}

function span(seconds) {
  const s = Math.max(0, seconds);
  if (s < 60) return Math.floor(s) + " s";
  if (s < 3600) return Math.floor(s / 60) + " min";
  if (s < 172800) return (s / 3600).toFixed(1) + " h";
  const days = s / 86400;
  return days.toFixed(days < 99 ? 1 : 0) + " d";
}

// Like `span`, drops the decimals of large values, so that they fit their column.
function roundTrip(ms) {
  return ms < 1000 ? ms.toFixed(ms < 10 ? 2 : 0) + " ms" : (ms / 1000).toFixed(1) + " s";
}

function short(n) {
  if (n >= 1e6) return (n / 1e6).toFixed(1) + " M";
  if (n >= 1e4) return (n / 1e3).toFixed(1) + " k";
  return n >= 100 || Number.isInteger(n) ? String(Math.round(n)) : n.toFixed(1);
}

function metaOf(member) {
  if (!member.tags) return member.meta;
  return Object.entries(member.tags).map(([key, value]) => key + "=" + value).join(", ");
}

// ---- members

function rowOf(name) {
  const row = element("tr", "member"), button = element("button", "keeps-end"), addr = element("span");
  button.append(element("span", "", name));
  row.dataset.name = name;
  const cells = [["", ""], ["state", ""], ["number", "since"], ["mono keeps-end", "at"], ["number", "round trip"],
    ["zone", "zone"], ["meta mono", ""]].map(([className, label]) => {
    const cell = element("td", className);
    if (label) cell.dataset.label = label;
    row.append(cell);
    return cell;
  });
  button.type = "button";
  button.setAttribute("aria-expanded", "false");
  cells[0].append(button);
  cells[3].append(addr);
  const state = element("span"), word = element("span", "sign");
  state.append(word);
  const steadiness = element("span", "own suspect");
  cells[1].append(state, steadiness);
  // Dragging over a row selects its text, and ends with a click too.
  row.addEventListener("click", (click) => {
    if (button.contains(click.target) || window.getSelection().isCollapsed) toggle(name);
  });
  return { row, button, state, word, steadiness, addr, cells, why: null };
}

// Returns the key by which `order` is sorted: troubled members first, and then by name.
function keyOf({ name, state, steady }) {
  return (state === "suspect" || state === "dead" || !steady ? "0" : "1") + name;
}

function isInView({ row, why }) {
  return !row.hidden && row.getBoundingClientRect().top < innerHeight && why.getBoundingClientRect().bottom > 0;
}

// Returns the index of a key in `order`, or the index at which to insert it.
function indexOf(key) {
  let from = 0, to = order.length;
  while (from < to) {
    const middle = (from + to) >> 1;
    if (order[middle].key < key) from = middle + 1; else to = middle;
  }
  return from;
}

function place(entry) {
  const key = keyOf(entry.member);
  if (key === entry.key) return;
  if (entry.key) order.splice(indexOf(entry.key), 1);
  entry.key = key;
  const at = indexOf(key);
  // Moving an element takes its focus away.
  const hasFocus = document.activeElement === entry.button;
  const isWatched = entry.why && isInView(entry);
  $("members").insertBefore(entry.row, order[at]?.row ?? null);
  if (hasFocus) entry.button.focus({ preventScroll: true });
  if (entry.why) entry.row.after(entry.why);
  if (isWatched) for (const part of [entry.why, entry.row]) part.scrollIntoView({ block: "nearest" });
  order.splice(at, 0, entry);
}

// `isRemoved` is set if the node's table no longer has the member.
function put(member, isRemoved = false) {
  const entry = members.get(member.name) || rowOf(member.name);
  members.set(member.name, entry);
  entry.member = member;
  entry.isRemoved = isRemoved;
  entry.since = member.since_seconds === null ? null : performance.now() - 1000 * member.since_seconds;
  show(entry);
}

function show(entry) {
  const { member, cells } = entry;
  place(entry);
  const wanted = $("filter").value.trim().toLowerCase();
  // A member that the node no longer lists only appears on request.
  const isOmitted = member.listed === false && !wanted && !entry.why;
  entry.row.hidden = isOmitted || !member.name.toLowerCase().includes(wanted);
  if (entry.why) entry.why.hidden = entry.row.hidden;
  entry.state.className = member.state;
  setText(entry.word, member.state);
  setText(entry.steadiness, member.steady ? "" : "not steady");
  entry.steadiness.hidden = member.steady;
  setText(cells[2], entry.since === null ? "" : span((performance.now() - entry.since) / 1000));
  setText(entry.addr, member.addr);
  const rtt = entry.rtt !== undefined && member.state === "alive" ? roundTrip(entry.rtt) : "";
  setText(cells[4], member.name === own ? "this node" : rtt);
  cells[4].classList.toggle("dim", member.name === own);
  setText(cells[5], member.zone || "");
  if (member.zone) $("members").parentElement.className = "zones";
  setText(cells[6], metaOf(member));
}

// Shares the table's width among the columns, by the estimated pixels of their longest text.
function sizeColumns() {
  const shown = order.filter(({ member, row }) => member.listed !== false || !row.hidden);
  const longest = (field) => shown.reduce((most, { member }) => Math.max(most, member[field]?.length ?? 0), 0);
  const { style } = $("members").parentElement;
  style.setProperty("--name", Math.min(longest("name"), 48) * 9 + 38 + "fr");
  style.setProperty("--state", shown.every(({ member }) => member.steady) ? "92px" : "166px");
  style.setProperty("--addr", longest("addr") * 8 + 10 + "fr");
  style.setProperty("--min-addr", Math.min(longest("addr"), IPV4_CHARS) * 8 + 10 + "px");
  style.setProperty("--zone", (longest("zone") && Math.min(longest("zone"), 24) * 8 + 12) + "fr");
}

function showAll() {
  $("members").classList.toggle("many", members.size > MANY_MEMBERS);
  members.forEach(show);
  sizeColumns();
  $("no-match").hidden = members.size === 0 || order.some(({ row }) => !row.hidden);
  setText($("no-match"), `No member's name contains "${$("filter").value.trim()}".`);
}

function forget(name) {
  const entry = members.get(name);
  if (!entry) return;
  if (entry.why) entry.why.remove();
  entry.row.remove();
  members.delete(name);
  order.splice(indexOf(entry.key), 1);
}

let removedNames = new Set();

// Keeps the rows of those removed members that the agent still reports. It omits an unchanged list.
function keepRemoved(removed) {
  if (removed) removedNames = new Set(removed.map(({ name }) => name));
  for (const member of removed ?? []) put(member, true);
  for (const [name, { isRemoved }] of members) if (isRemoved && !removedNames.has(name)) forget(name);
}

function toggle(name) {
  const entry = members.get(name);
  if (entry.why) {
    entry.why.remove();
    entry.why = null;
  } else {
    entry.why = element("tr", "why");
    const cell = element("td");
    cell.append(explanationOf(name));
    entry.why.append(cell);
    entry.row.after(entry.why);
  }
  entry.row.classList.toggle("open", entry.why !== null);
  entry.button.setAttribute("aria-expanded", String(entry.why !== null));
}

$("filter").addEventListener("input", showAll);

// ---- explanations

const NO_RESPONSE = "the agent doesn't respond";
const loading = new WeakSet();
const isPlain = (response) => (response.headers.get("content-type") || "").startsWith("text/plain");

// Returns a box with a member's explanation, which stays current while it is in the page.
function explanationOf(name) {
  const box = element("div", "words");
  box.dataset.member = name;
  setLines(box, "loading…");
  explain(box);
  return box;
}

async function explain(box) {
  if (loading.has(box)) return;
  loading.add(box);
  let text = NO_RESPONSE;
  try {
    const path = "explain/" + encodeURIComponent(box.dataset.member);
    const response = await fetch(path, { signal: AbortSignal.timeout(patience) });
    // A name such as ".." leads to another page.
    if (response.status < 500) text = isPlain(response) ? await response.text() : "the agent cannot explain a member with this name";
  } catch {
    // The request has failed or timed out.
  }
  setLines(box, text);
  loading.delete(box);
}

const explainAll = () => document.querySelectorAll(".words[data-member]").forEach(explain);

// ---- events

const STATES = { join: "alive", alive: "alive", suspect: "suspect", dead: "dead", leave: "left" };

function note(at, word, name, rest, state) {
  const date = at.toDateString() === new Date().toDateString() ? "" : at.toLocaleDateString() + " ";
  const item = element("li"), time = element("time", "", date + at.toLocaleTimeString([], { hour12: false }));
  item.append(time, element("span", "word " + (state || ""), word), " ", element("span", "subject", name));
  if (rest) item.append(element("small", "", rest));
  $("events").prepend(item);
  while ($("events").childElementCount > MAX_EVENTS) $("events").lastChild.remove();
  return item;
}

// Makes an event open its member's explanation, which outlasts the member's row.
function explainOnClick(item, name) {
  const button = element("button", "", name);
  button.type = "button";
  button.setAttribute("aria-expanded", "false");
  item.querySelector(".subject").replaceWith(button);
  item.addEventListener("click", (click) => {
    const words = item.querySelector(".words");
    if (click.target !== button && !window.getSelection().isCollapsed) return;
    button.setAttribute("aria-expanded", String(!words));
    if (words) return words.remove();
    item.append(explanationOf(name));
  });
}

const isAboutMember = (change) => change.addr && change.state && change.name;

function list(change, at) {
  if (isAboutMember(change)) {
    const rest = change.reason || (change.event === "update" ? metaOf(change) : "");
    explainOnClick(note(at, change.event, change.name, rest, STATES[change.event]), change.name);
  } else if (change.event === "forgotten") {
    explainOnClick(note(at, "forgotten", change.name), change.name);
  } else if (change.event === "primary_key") {
    note(at, "new key", change.key);
  } else if (change.event === "conflict") {
    const claim = "the member at " + change.addr + " has this name; " + change.other + " uses it too";
    note(at, "conflict", change.name, claim, "dead");
  } else if (change.event === "name_lost") {
    note(at, "name lost", change.name, "the process at " + change.owner + " keeps this name", "dead");
  } else if (change.event === "refuted") {
    note(at, "refuted", change.by || "a member", "reported this node as " + change.accusation, "suspect");
  } else if (change.event === "awareness") {
    note(at, "health score", String(change.score), "", change.score > 0 ? "suspect" : "alive");
  }
}

function changed(change) {
  if (isAboutMember(change)) {
    put(change);
    const { why } = members.get(change.name);
    if (why) explain(why.querySelector(".words"));
  } else if (change.event === "forgotten" && members.has(change.name)) {
    members.get(change.name).isRemoved = true;
  }
  list(change, new Date());
}

// ---- traffic

const PLOTS = [["packets", ["sent", "received"], ""], ["bytes", ["sent", "received"], "B"], ["drops", ["drops"], ""]];
let last = null;

function plotOf([name, series, unit]) {
  const figure = element("figure"), caption = element("figcaption");
  const image = document.createElementNS(SVG, "svg"), scale = element("div", "scale");
  image.setAttribute("viewBox", `0 0 ${PLOT_SECONDS} 100`);
  image.setAttribute("preserveAspectRatio", "none");
  image.setAttribute("role", "img");
  image.setAttribute("aria-label", name + " per second");
  for (const y of [1, 50, 99]) {
    const line = document.createElementNS(SVG, "line");
    for (const [key, value] of [["x1", 0], ["x2", PLOT_SECONDS], ["y1", y], ["y2", y]]) line.setAttribute(key, value);
    image.append(line);
  }
  caption.append(element("span", "name", name));
  const lines = series.map((which) => {
    const line = document.createElementNS(SVG, "path"), legend = element("i", which);
    line.setAttribute("class", which);
    line.id = name + "-" + which;
    image.append(line);
    caption.append(legend);
    return { which, line, legend, points: [] };
  });
  const chart = element("div", "chart"), top = element("span", "top");
  chart.append(image, top);
  scale.append(element("span", "", "two minutes ago"), element("span", "", "now"));
  figure.append(caption, chart, scale);
  $("plots").append(figure);
  return { lines, top, unit };
}
const plots = PLOTS.map(plotOf);

// Adds the rates at the agent's time `now`, if there are any, and draws each point at its time.
function sample(plot, now, rates) {
  plot.lines.forEach((line, index) => {
    line.points = line.points.filter(({ at }) => at <= now && at >= now - PLOT_SECONDS);
    if (!rates) return;
    line.points.push({ at: now, rate: rates[index] });
    const label = line.which === "drops" ? "" : line.which + " ";
    setText(line.legend, label + short(rates[index]) + (plot.unit && " " + plot.unit));
  });
  const top = Math.max(1, ...plot.lines.flatMap((line) => line.points.map(({ rate }) => rate))) * 1.1;
  for (const { line, points } of plot.lines) {
    const steps = points.map(({ at, rate }, index) => {
      const command = at - points[index - 1]?.at <= GAP_SECONDS && !points[index - 1].isLast ? "L" : "M";
      return command + (PLOT_SECONDS - now + at).toFixed(1) + "," + (99 - 98 * rate / top).toFixed(1);
    });
    line.setAttribute("d", steps.join(" "));
  }
  setText(plot.top, short(top) + (plot.unit && " " + plot.unit));
}

// Moves the points to the clock of an agent that has started this many seconds after the last one.
function restartPlots(seconds) {
  last = null;
  for (const { points } of plots.flatMap(({ lines }) => lines)) {
    for (const point of points) point.at -= seconds;
    if (points.length > 0) points.at(-1).isLast = true;
  }
}

function showTraffic(stats) {
  const seconds = last ? stats.at_seconds - last.at_seconds : Infinity;
  if (seconds <= 0.2) return;
  const totals = ({ packets, bytes, drops_total }) => [[packets.sent, packets.received], [bytes.sent, bytes.received], [drops_total]];
  plots.forEach((plot, index) => {
    const rate = (total, line) => (total - totals(last)[index][line]) / seconds;
    sample(plot, stats.at_seconds, seconds <= GAP_SECONDS && totals(stats)[index].map(rate));
  });
  last = stats;
}

// ---- messages from the agent

const LEFT = "This node has left the cluster, so its list of members is out of date.";
const NAME_LOST = "Another process has taken this node's name, so its list of members is out of date.";

function expiry(what, date) {
  const seconds = (Date.parse(date) - Date.now()) / 1000;
  return seconds > 0 ? `${what} expires at ${date}, in ${span(seconds)}.` : `${what} expired at ${date}.`;
}

function showCertificate(dates) {
  $("certificate").hidden = !dates;
  if (!dates) return;
  const known = [["The certificate", dates.expires], ["Its CA", dates.ca_expires]].filter(([, date]) => date);
  setText($("certificate"), known.map(([what, date]) => expiry(what, date)).join(" "));
}

function showKey(key) {
  $("key").hidden = !key;
  if (!key) return;
  const isPlanned = key.next_step_seconds !== null && !key.overdue;
  const next = isPlanned ? ` The next step of its rotation is due in ${span(key.next_step_seconds)}.` : "";
  setText($("key"), `Key ${key.fingerprint} has been in use for ${span(key.age_seconds)}.${next}`);
}

// Shows the findings above the members, whose table may be long.
function showProblems({ health }) {
  $("attention").hidden = health.findings.length === 0;
  setLines($("problems"), health.findings.join("\n"));
}

function counted(stats) {
  for (const state of ["alive", "suspect", "dead", "left"]) {
    setText($("count-" + state), String(stats.members[state] || 0));
  }
  setText($("score"), String(stats.health.score));
  $("score").className = stats.health.healthy ? "alive" : "suspect";
  setLines($("health"), stats.has_left ? LEFT : stats.health.text);
  if (stats.has_lost_name) showLink("name lost", NAME_LOST);
  else if (stats.has_left) showLink("left", LEFT);
  else showLink("live", "");
  showProblems(stats);
  showKey(stats.key);
  showCertificate(stats.certificate);
  setText($("dropped"), short(stats.drops_total));
  const drops = Object.entries(stats.drops).map(([reason, count]) => reason.replaceAll("_", " ") + " " + count);
  const dropped = drops.length ? "Dropped since the start: " + drops.join(", ") : "Nothing was dropped since the start.";
  setText($("drops"), dropped);
  keepRemoved(stats.removed);
  const rtts = new Map(stats.rtt_ms);
  members.forEach((entry, name) => {
    entry.rtt = rtts.get(name);
    entry.member.steady = !stats.unsteady.includes(name);
  });
  showAll();
  explainAll();
  showTraffic(stats);
}

let startedAt = null, hasRestarted = false;

function everything(state) {
  own = state.node.name;
  document.title = clean(own) + " – memberlist";
  setText($("name"), own);
  setText($("about"), state.node.addr + " over " + state.node.transport
    + (state.node.cluster && " · cluster " + state.node.cluster) + " · memberlist " + state.node.version);
  const started = Date.parse(state.node.started_at);
  if (startedAt !== null && started !== startedAt) {
    hasRestarted = true;
    restartPlots((started - startedAt) / 1000);
  }
  startedAt = started;
  const present = new Set([...state.members, ...state.stats.removed].map((member) => member.name));
  for (const name of [...members.keys()]) if (!present.has(name)) forget(name);
  for (const member of state.members) put(member);
  counted(state.stats);
  // A tab gets a snapshot whenever it is shown again, which must not close open events.
  const labelOf = (button) => button.parentElement.querySelector(".word").textContent + " " + button.textContent;
  const opened = new Set([...$("events").querySelectorAll("[aria-expanded=true]")].map(labelOf));
  $("events").replaceChildren();
  if (hasRestarted) note(new Date(Date.now() - 1000 * state.stats.at_seconds), "restart", own, "", "suspect");
  for (const change of state.recent) list(change, new Date(Date.now() - 1000 * change.ago_seconds));
  for (const button of $("events").querySelectorAll("button")) if (opened.delete(labelOf(button))) button.click();
  if (state.missed > 0) {
    note(new Date(), "snapshot", "", state.missed + " messages were missed; the page shows the present state");
  }
}

// ---- the connection

let source = null, updatedAt = null, watchdog, retry, patience = SILENT_MS;

function showLink(word, notice) {
  $("link").className = notice ? "lost" : "dim";
  setText($("link"), word);
  $("notice").hidden = !notice;
  setText($("notice"), notice);
}

// A suspended agent or a cut link leaves the connection open, so silence counts as a failure too.
function expectMessage() {
  clearTimeout(watchdog);
  watchdog = setTimeout(() => {
    // On a slow link, the first message may just need more time.
    patience = Math.min(2 * patience, MAX_PATIENCE_MS);
    reconnect();
  }, patience);
}

function disconnect() {
  source?.close();
  source = null;
  clearTimeout(watchdog);
  clearTimeout(retry);
}

// Browsers give up after an error status, such as a proxy's 502, so the page retries by itself.
function reconnect(word = "no response", cause = "The agent doesn't respond.") {
  disconnect();
  retry = setTimeout(connect, RETRY_MS);
  const since = updatedAt ? ` The last update was at ${updatedAt.toLocaleString([], { hour12: false })}.` : "";
  showLink(word, `${cause}${since} Retrying.`);
}

// Returns why the agent refuses the stream, as arguments for `reconnect`. An `EventSource` hides
// the response that has failed it, so this repeats the request.
async function refusal() {
  try {
    const response = await fetch("events", { signal: AbortSignal.timeout(SILENT_MS) });
    const text = !response.ok && isPlain(response) ? (await response.text()).trim() : "";
    if (text.startsWith("too many viewers")) return ["too many viewers", "The agent has too many viewers, so close another one."];
    if (text && response.status === 403) return ["refused", `The agent refuses the request: ${text}.`];
    if (response.ok) await response.body.cancel();
  } catch {
    // The agent is down.
  }
  return [];
}

async function failed({ target }) {
  const cause = target.readyState === EventSource.CLOSED ? await refusal() : [];
  if (target === source) reconnect(...cause);
}

// A browser opens only six connections to a host, so hidden tabs give theirs up.
function connect() {
  disconnect();
  if (document.hidden) return setText($("link"), "paused");
  source = new EventSource("events");
  for (const [kind, handle] of [["snapshot", everything], ["change", changed], ["stats", counted]]) {
    source.addEventListener(kind, (message) => {
      updatedAt = new Date();
      patience = SILENT_MS;
      handle(JSON.parse(message.data));
      expectMessage();
    });
  }
  source.addEventListener("error", failed);
  expectMessage();
}

document.addEventListener("visibilitychange", connect);
connect();
