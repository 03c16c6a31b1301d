// The ring: a lane for each node, or for each group of them, and in it the partitions that it stores.

import { cluster, isDown } from "./cluster.js";
import { nodeName, number } from "./format.js";
import { $, rows } from "./rows.js";

const TAU = 2 * Math.PI, SLOT = .15, FLIGHT_MS = 450, DRAWN_MAX = 1024, ARCS = 512;
const dial = $("dial"), canvas = dial.querySelector("canvas"), pen = canvas.getContext("2d");
const still = matchMedia("(prefers-reduced-motion: reduce)");
const flights = new Map();        // partitions whose primary is on its way from one lane to another
let lanes = [], pointed = -1, pinned = -1, lit = 0, last = 0, asked = false, mid, rim, core, colour;

const turn = share => SLOT / 2 - TAU / 4 + (TAU - SLOT) * share;
const soon = () => { if (!asked) { asked = true; requestAnimationFrame(draw); } };

function sector(path, from, to, [inner, outer]) {
  path.moveTo(mid + inner * Math.cos(from), mid + inner * Math.sin(from));
  path.arc(mid, mid, outer, from, to);
  path.arc(mid, mid, inner, to, from, true);
  path.closePath();
}

function fill(path, name, alpha = 1) {
  pen.fillStyle = colour(name);
  pen.globalAlpha = alpha;
  pen.fill(path);
  pen.globalAlpha = 1;
}

/** The first lane is the outermost. When nodes come and go, the lanes slide to where they belong. */
function layout(time) {
  const width = (rim - core) / Math.max(3, cluster.lanes.length), ease = still.matches ? 1 : 1 - Math.exp((last - time) / 80);
  last = time;
  lanes = cluster.lanes.map((lane, i) => {
    const goal = [rim - (i + 1) * width + 3, rim - i * width], before = lanes.find(({ key }) => key === lane.key)?.span;
    const from = before || (lanes.length ? [goal[0], goal[0]] : goal), track = new Path2D();
    const span = goal.map((r, end) => Math.abs(r - from[end]) < .3 ? r : from[end] + (r - from[end]) * ease);
    sector(track, turn(0), turn(1), span);
    fill(track, "track");
    return { ...lane, span, moving: span.some((r, end) => r !== goal[end]) };
  });
  return lanes.some(lane => lane.moving);
}

/** Each partition in the lanes of its replicas. Beyond a thousand an arc stands for many, its strong part for their primaries. */
function marks(time) {
  const all = cluster.partitions, arcs = all.length > DRAWN_MAX ? ARCS : all.length, each = all.length / arcs, gap = .12 / arcs, flying = [];
  const strong = lanes.map(() => new Path2D()), pale = lanes.map(() => new Path2D());
  for (let arc = 0; arc < arcs; arc++) {
    const from = turn(arc / arcs + gap), to = turn((arc + 1) / arcs - gap), held = [], led = [];
    for (let id = arc * each; id < (arc + 1) * each; id++) {
      all[id].forEach((node, i) => {
        const lane = cluster.laneOf.get(node);
        if (lane === undefined || (lit && node !== lit)) return;
        held[lane] = true;
        if (i > 0 || cluster.lacks[id] === 2 || isDown(cluster.byId.get(node))) return;
        if (flights.has(id)) flying.push({ id, from, to, lane, ...flights.get(id) }); else led[lane] = (led[lane] || 0) + 1;
      });
    }
    held.forEach((_, lane) => sector(pale[lane], from, to, lanes[lane].span));
    led.forEach((count, lane) => {
      const [inner, outer] = lanes[lane].span;
      sector(strong[lane], from, to, [inner, inner + (outer - inner) * (lit ? 1 : count / each)]);
    });
  }
  lanes.forEach((lane, i) => {
    fill(pale[i], lane.dead ? "soft" : `n${lane.colour}`, lane.dead ? .13 : Number(colour("copy")));
    fill(strong[i], `n${lane.colour}`);
  });
  for (const { id, from, to, lane, was, since } of flying) {
    const share = Math.min(1, (time - since) / FLIGHT_MS), eased = 1 - (1 - share) ** 3, path = new Path2D();
    const start = (lanes[cluster.laneOf.get(was)] || lanes[lane]).span;
    sector(path, from, to, start.map((r, end) => r + (lanes[lane].span[end] - r) * eased));
    fill(path, `n${lanes[lane].colour}`);
    if (share === 1) flights.delete(id);
  }
  return flying.length > 0;
}

/** Outside of all lanes, what lacks something: a thin line lacks replicas, a thick one a majority. */
function trouble() {
  const arcs = Math.min(cluster.lacks.length, ARCS), each = cluster.lacks.length / arcs;
  for (let arc = 0; arc < arcs; arc++) {
    const lacks = cluster.lacks.slice(arc * each, (arc + 1) * each), worst = Math.max(...lacks), path = new Path2D();
    if (!worst) continue;
    const share = Math.max(.1, lacks.filter(lack => lack === worst).length / each);      // a single one of many must be visible, too
    sector(path, turn(arc / arcs), turn((arc + share) / arcs) + (share === 1 ? .004 : 0), [rim + 3, rim + 3 + 2 * worst]);
    fill(path, worst === 2 ? "bad" : "care");
  }
}

/** One partition, drawn larger than it is, and a hand that points at it. */
function spoke(id) {
  const count = cluster.partitions.length, at = turn((id + .5) / count), half = Math.max(TAU / count / 2, 6.5 / rim), clear = new Path2D();
  sector(clear, at - half - 3 / rim, at + half + 3 / rim, [core - 1, rim + 1]);
  fill(clear, "bg");
  cluster.partitions[id].forEach((node, i) => {
    const lane = lanes[cluster.laneOf.get(node)], path = new Path2D(), alive = !isDown(cluster.byId.get(node));
    if (!lane) return;
    sector(path, at - half, at + half, [lane.span[0] + 1, lane.span[1] - 1]);
    fill(path, `n${lane.colour}`, !alive ? 0 : i ? .3 : 1);
    pen.strokeStyle = colour(alive ? `n${lane.colour}` : "soft");
    pen.stroke(path);
  });
  pen.save();
  pen.translate(mid, mid);
  pen.rotate(at);
  fill(new Path2D(`M${core} -1h-16v2h16z`), "ink");
  pen.restore();
}

function labels(side) {
  pen.textAlign = "center";
  pen.textBaseline = "middle";
  pen.font = `600 ${side < 400 ? 9.5 : 11}px Inter, system-ui, sans-serif`;
  for (const { label, dead, span: [inner, outer] } of lanes) {
    pen.fillStyle = colour(dead ? "care" : "soft");
    if (outer - inner > 9) pen.fillText(label, mid, mid - (inner + outer) / 2, SLOT * inner);
  }
  pen.font = `11px ${colour("mono")}`;
  pen.fillStyle = colour("soft");
  for (let digit = 0; digit < 16; digit++)
    pen.fillText(digit.toString(16), mid + (rim + 16) * Math.cos(turn(digit / 16)), mid + (rim + 16) * Math.sin(turn(digit / 16)));
}

export function draw(time = performance.now()) {
  asked = false;
  const side = canvas.clientWidth, dots = devicePixelRatio || 1, style = getComputedStyle(document.documentElement);
  if (!side) return;
  colour = name => style.getPropertyValue(`--${name}`).trim();
  mid = side / 2;
  rim = mid - 24;
  core = rim / 2;
  if (canvas.width !== Math.round(side * dots)) canvas.width = canvas.height = Math.round(side * dots);
  pen.setTransform(dots, 0, 0, dots, 0, 0);
  pen.clearRect(0, 0, side, side);
  const sliding = layout(time), flying = marks(time), count = cluster.partitions.length;
  trouble();
  labels(side);
  const shown = Math.min(pointed < 0 ? pinned : pointed, count - 1);
  if (shown >= 0) spoke(shown);
  describe(shown);
  if (sliding || flying) soon();
}

/** Says which zone each lane stands for, if nodes share lanes by zone. */
export function showZones() {
  rows("zones", cluster.lanes.filter(lane => "zone" in lane), lane => lane.key, ({ label, zone, colour }, row) => {
    row.style.setProperty("--colour", `var(--n${colour})`);
    return { label, zone: label === zone ? "" : zone || "no zone" };
  });
}

const element = (tag, className, text = "") => Object.assign(document.createElement(tag), { className, textContent: text });

/** The middle of the ring, and what a screen reader says. */
function describe(id) {
  const { partitions, short, lost, lacks } = cluster, all = partitions.length, hub = $("hub");
  dial.setAttribute("aria-valuemax", Math.max(0, all - 1));
  dial.setAttribute("aria-valuenow", Math.max(0, id));
  if (!all) return hub.replaceChildren(element("div", "", "no partitions yet"));
  if (id < 0) {
    const what = lost ? `${number(lost)} unavailable` : short ? `${short === all ? "all" : number(short)} lack a replica` : `${cluster.replication} replicas each`;
    dial.setAttribute("aria-valuetext", `${number(all)} partitions, ${what}`);
    return hub.replaceChildren(element("b", "", number(all)), element("div", "", "partitions"), element("div", "", what));
  }
  const lines = partitions[id].map((node, i) => {
    const known = cluster.byId.get(node), gone = isDown(known), primary = !i && lacks[id] < 2;
    return { text: `${nodeName(node)} ${gone ? `is ${known?.life ?? "dead"}` : primary ? "is the primary" : "has a copy"}`, gone, primary, lane: cluster.lanes[cluster.laneOf.get(node)] };
  }).sort((a, b) => a.gone - b.gone);
  dial.setAttribute("aria-valuetext", `p${id}: ${lines.map(line => line.text).join(", ")}`);
  hub.replaceChildren(element("b", "", `p${id}`), ...lines.map(({ text, gone, primary, lane }) => {
    const line = element("p", ""), chip = element("i", `chip ${gone ? "gone" : primary ? "" : "copy"}`);
    chip.style.setProperty("--colour", `var(--n${lane?.colour || 8})`);
    line.append(chip, text);
    return line;
  }));
}

function point(event) {
  const box = dial.getBoundingClientRect(), x = event.clientX - box.x - mid, y = event.clientY - box.y - mid;
  const share = ((Math.atan2(y, x) + TAU * 1.25) % TAU - SLOT / 2) / (TAU - SLOT);
  pointed = share < 0 || share >= 1 || Math.hypot(x, y) < core * .8 ? -1 : Math.floor(share * cluster.partitions.length);
  soon();
}
dial.addEventListener("pointermove", point);
dial.addEventListener("pointerdown", event => { point(event); pinned = pinned === pointed ? -1 : pointed; });
dial.addEventListener("pointerleave", () => { pointed = -1; soon(); });
dial.addEventListener("focus", () => { if (dial.matches(":focus-visible")) pin(Math.max(pinned, 0)); });
dial.addEventListener("keydown", event => {
  const all = cluster.partitions.length, steps = { ArrowRight: 1, ArrowUp: 1, ArrowLeft: -1, ArrowDown: -1, PageUp: all / 16, PageDown: -all / 16 };
  if (event.key in steps) pinned = Math.floor(pinned + steps[event.key] + all) % all;
  else if (event.key === "Home" || event.key === "End") pinned = event.key === "Home" ? 0 : all - 1;
  else if (event.key === "Escape") pinned = -1;
  else return;
  event.preventDefault();
  soon();
});

/** Shows one partition until another is pointed at; -1: none. */
export function pin(id) {
  pinned = id;
  soon();
}

/** Shows only what this node stores; 0: all nodes. */
export function light(node) {
  if (lit !== node) {
    lit = node;
    soon();
  }
}

/** Lets primaries fly from their former lanes, given by partition. */
export function fly(moved) {
  if (still.matches || cluster.partitions.length > DRAWN_MAX) return;
  for (const [id, was] of moved) flights.set(id, { was, since: performance.now() });
}
