"use strict";
// Names and meta come from other nodes. They are put into text nodes, never read as HTML.
const MAX_EVENTS = 200, SAMPLES = 120, SVG = "http://www.w3.org/2000/svg";
const $ = (id) => document.getElementById(id);
const members = new Map(), order = [];
let own = "";

function element(tag, className, text) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  if (text !== undefined) made.textContent = text;
  return made;
}

// Replaces a text only if it has changed, so that the user's selection remains.
function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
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
  return (s / 86400).toFixed(1) + " d";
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
  const row = element("tr", "member"), button = element("button", "", name);
  row.dataset.name = name;
  const cells = [["", ""], ["state", ""], ["number", "since"], ["mono", "at"], ["number", "round trip"],
    ["number", "incarnation"], ["zone", "zone"], ["", "meta"]].map(([className, label]) => {
    const cell = element("td", className);
    if (label) cell.dataset.label = label;
    row.append(cell);
    return cell;
  });
  button.type = "button";
  button.setAttribute("aria-expanded", "false");
  cells[0].append(button);
  if (name === own) cells[0].append(element("span", "own", "this node"));
  const state = element("span"), word = element("span", "sign");
  state.append(word);
  const steadiness = element("span", "own suspect");
  cells[1].append(state, steadiness);
  row.addEventListener("click", () => toggle(name));
  return { row, button, state, word, steadiness, cells, why: null };
}

// Returns the index of a name in the sorted list, or the index at which to insert it.
function indexOf(name) {
  let from = 0, to = order.length;
  while (from < to) {
    const middle = (from + to) >> 1;
    if (order[middle] < name) from = middle + 1; else to = middle;
  }
  return from;
}

function put(member) {
  const known = members.get(member.name);
  const entry = known || Object.assign(rowOf(member.name), { rtt: undefined });
  entry.member = member;
  entry.since = performance.now() - 1000 * member.since_seconds;
  if (member.rtt_ms !== undefined) entry.rtt = member.rtt_ms;
  if (!known) {
    const at = indexOf(member.name), next = order[at];
    $("members").insertBefore(entry.row, next === undefined ? null : members.get(next).row);
    members.set(member.name, entry);
    order.splice(at, 0, member.name);
  }
  show(entry);
}

function show(entry) {
  const { member, cells } = entry;
  entry.state.className = member.state;
  setText(entry.word, member.state);
  setText(entry.steadiness, member.steady ? "" : "not steady");
  entry.steadiness.hidden = member.steady;
  setText(cells[2], span((performance.now() - entry.since) / 1000));
  setText(cells[3], member.addr);
  setText(cells[4], entry.rtt === undefined ? "" : entry.rtt.toFixed(2) + " ms");
  setText(cells[5], String(member.incarnation));
  setText(cells[6], member.zone || "");
  if (member.zone) $("members").parentElement.className = "zones";
  setText(cells[7], metaOf(member));
}

function forget(name) {
  const entry = members.get(name);
  if (!entry) return;
  if (entry.why) entry.why.remove();
  entry.row.remove();
  members.delete(name);
  order.splice(indexOf(name), 1);
}

function toggle(name) {
  const entry = members.get(name);
  if (window.getSelection().toString()) return;
  if (entry.why) {
    entry.why.remove();
    entry.why = null;
  } else {
    entry.why = element("tr", "why");
    const cell = element("td");
    cell.colSpan = 8;
    cell.append(element("div", "words"));
    entry.why.append(cell);
    entry.row.after(entry.why);
    explain(name);
  }
  entry.button.setAttribute("aria-expanded", String(entry.why !== null));
}

async function explain(name) {
  let text;
  try {
    const answer = await fetch("explain/" + encodeURIComponent(name));
    const plain = (answer.headers.get("content-type") || "").startsWith("text/plain");
    text = plain ? await answer.text() : "the agent cannot explain a member with this name";
  } catch {
    text = "the agent does not answer";
  }
  const entry = members.get(name);
  if (entry && entry.why) setLines(entry.why.querySelector(".words"), text);
}

// ---- events

const STATES = { join: "alive", alive: "alive", suspect: "suspect", dead: "dead", leave: "left" };

function note(at, word, name, rest, state) {
  const date = at.toDateString() === new Date().toDateString() ? "" : at.toLocaleDateString() + " ";
  const item = element("li"), time = element("time", "", date + at.toLocaleTimeString([], { hour12: false }));
  item.append(time, element("span", "word " + (state || ""), word), " ", element("span", "", name));
  if (rest) item.append(element("small", "", rest));
  $("events").prepend(item);
  while ($("events").childElementCount > MAX_EVENTS) $("events").lastChild.remove();
}

const isAboutMember = (change) => change.addr && change.state && change.name;

function list(change, at) {
  if (isAboutMember(change)) {
    note(at, change.event, change.name, change.reason || (change.event === "update" ? metaOf(change) : ""),
      STATES[change.event]);
  } else if (change.event === "forgotten") {
    note(at, "forgotten", change.name);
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
    if (members.get(change.name).why) explain(change.name);
  } else if (change.event === "forgotten") {
    forget(change.name);
  }
  list(change, new Date());
}

// ---- traffic

const PLOTS = [["packets", ["sent", "received"], ""], ["bytes", ["sent", "received"], "B"], ["drops", ["drops"], ""]];
let last = null;

function plotOf([name, series, unit]) {
  const figure = element("figure"), caption = element("figcaption");
  const image = document.createElementNS(SVG, "svg"), scale = element("div", "scale");
  image.setAttribute("viewBox", "0 0 " + (SAMPLES - 1) + " 100");
  image.setAttribute("preserveAspectRatio", "none");
  image.setAttribute("role", "img");
  image.setAttribute("aria-label", name + " per second");
  for (const y of [1, 50, 99]) {
    const line = document.createElementNS(SVG, "line");
    for (const [key, value] of [["x1", 0], ["x2", SAMPLES - 1], ["y1", y], ["y2", y]]) line.setAttribute(key, value);
    image.append(line);
  }
  caption.append(element("span", "name", name));
  const lines = series.map((which) => {
    const line = document.createElementNS(SVG, "polyline"), legend = element("i", which);
    line.setAttribute("class", which);
    line.id = name + "-" + which;
    image.append(line);
    caption.append(legend);
    return { which, line, legend, values: [] };
  });
  const chart = element("div", "chart"), top = element("span", "top");
  chart.append(image, top);
  scale.append(element("span", "", "two minutes ago"), element("span", "", "now"));
  figure.append(caption, chart, scale);
  $("plots").append(figure);
  return { lines, top, unit };
}
const plots = PLOTS.map(plotOf);

function sample(plot, rates) {
  plot.lines.forEach((line, at) => {
    line.values.push(rates[at]);
    if (line.values.length > SAMPLES) line.values.shift();
    const label = line.which === "drops" ? "" : line.which + " ";
    setText(line.legend, label + short(rates[at]) + (plot.unit && " " + plot.unit));
  });
  const top = Math.max(1, ...plot.lines.flatMap((line) => line.values)) * 1.1;
  for (const { line, values } of plot.lines) {
    const first = SAMPLES - values.length;
    const points = values.map((value, at) => first + at + "," + (99 - 98 * value / top).toFixed(1));
    line.setAttribute("points", points.join(" "));
  }
  setText(plot.top, short(top) + (plot.unit && " " + plot.unit));
}

// ---- messages from the agent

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

// Shows the findings and a broken key file above the members, whose table may be long.
function showProblems({ health, key }) {
  const problems = [...health.findings];
  if (key && key.reload_error) problems.push("the changed key file is not in effect: " + key.reload_error);
  $("attention").hidden = problems.length === 0;
  setLines($("problems"), problems.join("\n"));
}

function counted(stats) {
  for (const state of ["alive", "suspect", "dead", "left"]) {
    setText($("count-" + state), String(stats.members[state] || 0));
  }
  setText($("score"), String(stats.health.score));
  $("score").className = stats.health.healthy ? "alive" : "suspect";
  setLines($("health"), stats.health.text);
  showProblems(stats);
  showKey(stats.key);
  showCertificate(stats.certificate);
  setText($("dropped"), short(stats.drops_total));
  const drops = Object.entries(stats.drops).map(([reason, count]) => reason.replaceAll("_", " ") + " " + count);
  const dropped = drops.length ? "Dropped since the start: " + drops.join(", ") : "Nothing was dropped since the start.";
  setText($("drops"), dropped);
  for (const [name, rtt] of stats.rtt_ms) {
    const entry = members.get(name);
    if (entry) entry.rtt = rtt;
  }
  members.forEach((entry, name) => { entry.member.steady = !stats.unsteady.includes(name); });
  members.forEach(show);
  if (!document.hidden) members.forEach((entry, name) => { if (entry.why) explain(name); });
  const seconds = last ? stats.at_seconds - last.at_seconds : 0;
  if (seconds > 0.2) {
    const rate = (of) => (of(stats) - of(last)) / seconds;
    for (const at of [0, 1]) {
      const what = PLOTS[at][0];
      sample(plots[at], ["sent", "received"].map((way) => rate((s) => s[what][way])));
    }
    sample(plots[2], [rate((s) => s.drops_total)]);
  }
  if (!last || seconds > 0.2) last = stats;
}

function everything(state) {
  own = state.node.name;
  document.title = own + " – memberlist";
  setText($("name"), own);
  setText($("about"), state.node.addr + " over " + state.node.transport
    + (state.node.cluster && " · cluster " + state.node.cluster) + " · memberlist " + state.node.version);
  if (last && state.stats.at_seconds < last.at_seconds) last = null;
  const present = new Set(state.members.map((member) => member.name));
  for (const name of [...members.keys()]) if (!present.has(name)) forget(name);
  state.members.forEach(put);
  counted(state.stats);
  $("events").replaceChildren();
  for (const change of state.recent) list(change, new Date(Date.now() - 1000 * change.ago_seconds));
  if (state.missed > 0) {
    note(new Date(), "snapshot", "", state.missed + " messages were missed; the page shows the present state");
  }
}

function connected(yes) {
  $("link").className = yes ? "dim" : "lost";
  setText($("link"), yes ? "live" : "the agent does not answer; retrying");
}

const source = new EventSource("events");
source.addEventListener("snapshot", (message) => { connected(true); everything(JSON.parse(message.data)); });
source.addEventListener("change", (message) => changed(JSON.parse(message.data)));
source.addEventListener("stats", (message) => counted(JSON.parse(message.data)));
source.addEventListener("error", () => {
  connected(false);
  // A browser does not retry after an error status: there are too many viewers, or the agent is
  // stopping.
  if (source.readyState === EventSource.CLOSED) setTimeout(() => location.reload(), 5000);
});
