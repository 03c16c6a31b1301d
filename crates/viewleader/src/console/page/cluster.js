// What the page knows of the cluster. A viewleader's first message says everything, later ones only what changed.

import { nodeName } from "./format.js";

export const LANES_MAX = 8;       // lanes of the ring, and colours
const SECONDS_MAX = 60, LABEL_MAX = 4;

export const cluster = { nodes: [], partitions: [], history: [], traffic: [], tenants: [], viewleaders: [] };

/** Items with the same key are replaced, new ones added, and those whose keys are in `gone` dropped. */
function merge(known, news, key, gone = []) {
  const replaced = new Set([...gone, ...news.map(item => item[key])]);
  return [...known.filter(item => !replaced.has(item[key])), ...news];
}

/** Takes in a message. Returns the partitions that got another primary, each with the former one. */
export function learn({ all, nodes = [], history = [], traffic = [], tenants = [], gone = {}, partitions, ...rest }) {
  const moved = new Map(), before = cluster.partitions;
  if (all) Object.assign(cluster, { nodes: [], history: [], traffic: [], tenants: [], top: undefined });
  cluster.nodes = merge(cluster.nodes, nodes, "id", gone.nodes).sort((a, b) => a.id - b.id);
  cluster.history = merge(cluster.history, history, "first", gone.history).sort((a, b) => b.first - a.first);
  cluster.traffic = merge(cluster.traffic, traffic, "second").sort((a, b) => a.second - b.second).slice(-SECONDS_MAX);
  cluster.tenants = merge(cluster.tenants, tenants, "name", gone.tenants);
  if (Array.isArray(partitions)) cluster.partitions = partitions;
  for (const id in partitions) {
    const was = before[id]?.[0];
    if (was !== undefined && was !== partitions[id][0] && before.length === cluster.partitions.length) moved.set(Number(id), was);
    cluster.partitions[id] = partitions[id];
  }
  Object.assign(cluster, rest);
  survey();
  return moved;
}

/** Takes in what the storage nodes have answered to the page's viewleader. */
export function learnTop(top) {
  cluster.top = top;
  if (cluster.alone_since) survey();
}

/** `alive`, `dead`, `silent` or `unknown`. Without a leader no node is declared dead, so only a node's own answer counts. */
function lifeOf(node) {
  if (!node.alive) return "dead";
  if (!cluster.alone_since) return node.is_silent ? "silent" : "alive";
  return cluster.top?.unanswered.includes(node.id) ? "silent" : cluster.top?.versions[node.id] ? "alive" : "unknown";
}

export const isDown = node => !node || node.life === "dead" || node.life === "silent";

/** What follows from it: the state of each node, the ring's lanes, and what each partition lacks. */
function survey() {
  for (const node of cluster.nodes) node.life = lifeOf(node);
  cluster.byId = new Map(cluster.nodes.map(node => [node.id, node]));
  const lanes = cluster.nodes.length <= LANES_MAX ? laneForEach(cluster.nodes) : laneForMany(cluster.nodes);
  cluster.lanes = lanes;
  cluster.laneOf = new Map(lanes.flatMap((lane, i) => lane.nodes.map(node => [node.id, i])));
  const alive = new Set(cluster.nodes.filter(node => !isDown(node)).map(node => node.id));
  cluster.lacks = cluster.partitions.map(replicas => {          // 0: nothing, 1: replicas, 2: a majority or its primary
    if (cluster.byId.get(replicas[0])?.life === "silent") return 2;
    let there = 0;
    for (const id of replicas) if (alive.has(id)) there++;
    return there * 2 <= replicas.length ? 2 : there < Math.max(replicas.length, cluster.replication) ? 1 : 0;
  });
  cluster.short = cluster.lacks.filter(lack => lack === 1).length;
  cluster.lost = cluster.lacks.filter(lack => lack === 2).length;
}

function laneForEach(nodes) {
  const taken = [];
  return nodes.map(node => {
    let colour = (node.id - 1) % LANES_MAX;      // by its ID, so that a node keeps its colour whoever comes and goes
    while (taken[colour]) colour = (colour + 1) % LANES_MAX;
    taken[colour] = true;
    return { key: node.id, label: nodeName(node.id), colour: colour + 1, dead: isDown(node), nodes: [node] };
  });
}

/** Many nodes share lanes: those of a zone, or neighbours if the zones don't divide them well. */
function laneForMany(nodes) {
  const zones = [...new Set(nodes.map(node => node.zone))].sort();
  if (zones.length > 1 && zones.length <= LANES_MAX) {
    const labels = zoneLabels(zones);
    return zones.map((zone, i) => ({ key: zone, zone, label: labels[i], colour: i + 1, nodes: nodes.filter(node => node.zone === zone) }));
  }
  const each = Math.ceil(nodes.length / 5);
  return Array.from({ length: Math.ceil(nodes.length / each) }, (_, i) => {
    const some = nodes.slice(i * each, (i + 1) * each);
    return { key: some[0].id, label: `${nodeName(some[0].id)}…`, colour: i + 1, nodes: some };
  });
}

/** A different short label for each zone: the part of the names that tells them apart, or else a number. */
function zoneLabels(zones) {
  const named = zones.filter(Boolean), words = zone => zone.split(/[-_./ ]/);
  let same = 0;                                  // in `eu-1a` and `eu-1b`, only `a` and `b` tell them apart
  while (named.every(zone => same < zone.length - 1 && zone[same] === named[0][same])) same++;
  const ways = [zone => zone, zone => words(zone).at(-1), zone => zone.slice(same), zone => words(zone)[0]];
  const fit = labels => new Set(labels).size === zones.length && labels.every(label => label && label.length <= LABEL_MAX);
  return ways.map(way => zones.map(zone => zone ? way(zone) : "–")).find(fit) || zones.map((_, i) => `z${i + 1}`);
}
