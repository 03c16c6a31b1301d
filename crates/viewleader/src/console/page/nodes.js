// The storage nodes: a row for each, and small squares as an overview if there are many.

import { isDown } from "./cluster.js";
import { counted, nodeName, number, size, span } from "./format.js";
import { light } from "./ring.js";
import { $, put, rows } from "./rows.js";
import { byText, largestFirst, sortable } from "./sorting.js";

const ROWS_MAX = 12, ZONES_MAX = 6;
let chosen = 0;                   // the node whose partitions the ring shows alone
let shown;

const trouble = node => 4 * (isDown(node) || !!node.sickness) + 2 * (node.duty !== "active") + !!(node.arriving || node.low_space);
const versionOf = node => shown.top?.versions[node.id];
const sorted = sortable($("nodes"), {
  name: byText(node => nodeName(node.id)),
  state: largestFirst(trouble),
  zone: byText(node => node.zone),
  partitions: largestFirst(node => node.partitions),
  primaries: largestFirst(node => node.primaries),
  keys: largestFirst(node => node.keys),
  size: largestFirst(node => node.bytes),
  free: { ...largestFirst(node => node.room_bytes), ascending: true },
  requests: largestFirst(node => node.alive ? node.requests : null),
  version: byText(versionOf),
}, () => {
  $("node-list").scrollTop = 0;
  showNodes(shown);
});

export function showNodes(cluster) {
  shown = cluster;
  const { nodes, lanes, laneOf } = cluster, many = nodes.length > ROWS_MAX;
  if (!cluster.byId.has(chosen)) chosen = 0;
  const colour = node => `var(--n${lanes[laneOf.get(node.id)].colour})`;
  put($("nodes-sum"), details(cluster.byId.get(chosen)) || `${aliveOf(nodes)} of ${number(nodes.length)} alive`);
  put($("safety"), safety(cluster));
  showCells(many ? nodes : [], colour);
  rows("node-rows", sorted(nodes), node => node.id, (node, row) => {
    const share = filled(node), bar = row.querySelector(".bar");
    row.className = isDown(node) ? "dead" : node.low_space || node.sickness ? "full" : "";
    row.style.setProperty("--colour", colour(node));
    row.querySelector(".node").setAttribute("aria-pressed", node.id === chosen);
    bar.hidden = share === undefined;
    bar.firstElementChild.style.width = `${share}%`;
    return { name: nodeName(node.id), state: state(node, cluster.now), zone: node.zone || "–", partitions: number(node.partitions),
      primaries: number(node.primaries), keys: number(node.keys), size: size(node.bytes), free: size(node.room_bytes),
      requests: node.alive ? number(node.requests) : "–", version: versionOf(node) ?? "–" };
  });
  $("stuck").hidden = !cluster.stuck?.length;
  rows("stuck", cluster.stuck || [], text => text, text => ({ text }));
}

const aliveOf = nodes => nodes.some(node => node.life === "unknown") ? "?" : number(nodes.filter(node => node.life === "alive").length);

/** What may fail, and how many nodes are alive in each zone. */
function safety({ may_fail: mayFail, nodes }) {
  const zones = [...new Set(nodes.map(node => node.zone))].sort(), groups = new Set(nodes.map(node => node.group).filter(Boolean));
  const ofZone = zone => {
    const all = nodes.filter(node => node.zone === zone);
    return `${zone || "–"} ${aliveOf(all)}/${number(all.length)}`;
  };
  return [mayFail && `May fail now: ${mayFail}.`, zones.length > 1 && zones.length <= ZONES_MAX && `Alive by zone: ${zones.map(ofZone).join(", ")}.`,
    groups.size && `${counted(groups.size, "group")}.`].filter(Boolean).join(" ");
}

/** How much of its share a node has, in percent, while that changes. */
function filled(node) {
  const all = node.partitions + node.arriving;
  return node.alive && node.arriving ? Math.floor(100 * node.partitions / all) : undefined;
}

function state(node, now) {
  if (node.sickness) return "sick";
  if (!node.alive) return node.silent_since ? `dead for ${span(now - node.silent_since)}` : "dead";
  if (node.life !== "alive") return node.life;
  if (node.duty === "draining") return node.partitions ? `draining, ${number(node.partitions)} left` : "drained, can be stopped";
  const words = [node.low_space ? "disk nearly full" : node.arriving ? `filling, ${filled(node)} %` : node.duty !== "active" ? node.duty
    : node.partitions ? "alive" : "alive, empty"];
  if (node.weight !== 100) words.push(`weight ${node.weight}`);
  return words.join(", ");
}

const inGroup = node => node.group ? `, group ${node.group}` : "";
const details = node => node && `${nodeName(node.id)} is at ${node.address}, weight ${node.weight}${inGroup(node)}; stores ${counted(node.partitions, "partition")}`;

/** A small square for each node, filled like its disk compared with the fullest one. */
function showCells(nodes, colour) {
  const most = Math.max(1, ...nodes.map(node => node.bytes));
  const cells = [...nodes].sort((a, b) => a.zone.localeCompare(b.zone) || a.id - b.id);
  $("cells").hidden = !nodes.length;
  rows("cells", cells, node => node.id, (node, cell) => {
    cell.title = `${nodeName(node.id)}, zone ${node.zone || "–"}${inGroup(node)}, ${state(node, shown.now)}, ${size(node.bytes)}`;
    cell.className = isDown(node) ? "gone" : node.low_space || node.sickness || node.duty !== "active" ? "news" : "";
    cell.tabIndex = node.id === (chosen || cells[0].id) ? 0 : -1;
    cell.style.setProperty("--colour", colour(node));
    cell.style.setProperty("--full", `${Math.round(100 * node.bytes / most)}%`);
    cell.setAttribute("aria-label", cell.title);
    cell.setAttribute("aria-pressed", node.id === chosen);
    return {};
  });
}

/** Pointing at a node, or choosing it, shows on the ring what it stores. */
const nodeAt = event => Number(event.target.closest?.("#node-rows tr, #cells button")?.dataset.key || 0);
for (const kind of ["pointerover", "focusin"]) $("nodes").addEventListener(kind, event => light(nodeAt(event) || chosen));
for (const kind of ["pointerleave", "focusout"]) $("nodes").addEventListener(kind, () => light(chosen));
$("nodes").addEventListener("click", event => {
  if (!event.target.closest("button") || !nodeAt(event)) return;
  chosen = chosen === nodeAt(event) ? 0 : nodeAt(event);
  light(chosen);
  showNodes(shown);
  $("node-rows").querySelector("[aria-pressed=true]")?.scrollIntoView({ block: "nearest" });
});
$("cells").addEventListener("keydown", event => {              // one stop for the tab key, arrows inside
  const to = { ArrowRight: "nextElementSibling", ArrowLeft: "previousElementSibling" }[event.key];
  if (to) event.target[to]?.focus();
});
