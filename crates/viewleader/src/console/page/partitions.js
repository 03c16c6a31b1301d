// The busiest and the largest partitions. Their keys are users' text, and never become markup.

import { list, nodeName, number, size } from "./format.js";
import { pin } from "./ring.js";
import { $, put, rows } from "./rows.js";

/**
 * @typedef {{partition: number, primary: number, keys: number, bytes: number, reads: number, writes: number, is_named: boolean, label: string}} Partition
 * @typedef {{busiest: Partition[], largest: Partition[], unanswered: number[]}} Top
 */

const NODES_NAMED = 3, LABEL_MAX = 120;

/** @param {number[]} nodes @returns {string} */
function without(nodes) {
  const named = nodes.slice(0, NODES_NAMED).map(nodeName), more = nodes.length - named.length;
  return `without ${list(more ? [...named, `${number(more)} more`] : named)}: no answer`;
}

/** @param {string} id @param {Partition[]} partitions @param {(partition: Partition) => Record<string, string>} figures */
function showList(id, partitions, figures) {
  $(id).hidden = !partitions.length;
  rows(`${id}-rows`, partitions, one => one.partition, (one, row) => {
    row.className = one.is_named ? "named" : "";
    row.lastElementChild.title = one.label;
    const key = one.label.length > LABEL_MAX ? `${one.label.slice(0, LABEL_MAX)}…` : one.label;
    return { name: `p${one.partition}`, primary: nodeName(one.primary), key, ...figures(one) };
  });
}

/** Viewleaders before 0.7 send no `top`. @param {{top?: Top}} cluster */
export function showPartitions({ top: { busiest, largest, unanswered } = { busiest: [], largest: [], unanswered: [] } }) {
  $("partitions").hidden = !busiest.length && !largest.length;
  put($("partitions-sum"), unanswered.length ? without(unanswered) : "");
  showList("busiest", busiest, one => ({ reads: number(one.reads), writes: number(one.writes) }));
  showList("largest", largest, one => ({ keys: number(one.keys), size: size(one.bytes) }));
}

$("partitions").addEventListener("click", ({ target }) => {
  if (target.matches("button")) pin(Number(target.closest("tr").dataset.key));
});
