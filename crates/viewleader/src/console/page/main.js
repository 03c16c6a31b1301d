// The page: a message comes in, and everything that it changes is shown. It only reads.

import { cluster, learn, learnTop } from "./cluster.js";
import { connect, learnOrigins } from "./connection.js";
import { span } from "./format.js";
import { browseKeys } from "./keys.js";
import { showAlarms, showBackups, showFronts, showHistory, showLocks, showTraffic, showViewleaders } from "./lists.js";
import { showNodes } from "./nodes.js";
import { showPartitions } from "./partitions.js";
import * as ring from "./ring.js";
import { $, put, putCommand, putWithCode } from "./rows.js";
import { sha1 } from "./sha1.js";
import { browseTenants, showTenants } from "./tenants.js";

const SILENT_MS = 3000;
const SIGNS = {                   // three shapes, not only three colours
  fine: "M22 3.5a18.5 18.5 0 1 0 0 37a18.5 18.5 0 1 0 0-37M14 22.5l6 6L31 17",
  care: "M22 5L41 38.5H3ZM22 17v10M22 32.5v.1",
  bad: "M14.5 3.5h15l11 11v15l-11 11h-15l-11-11v-15ZM16 16l12 12M28 16L16 28",
};

let heardAt = 0, asked = false;

function show() {
  if (asked || !heardAt) return;
  asked = true;
  // Hidden pages get no animation frames, but the title tells how the cluster is.
  (document.hidden ? setTimeout : requestAnimationFrame)(() => {
    asked = false;
    render();
  });
}

function render() {
  const silent = Date.now() - heardAt, isSilent = silent > SILENT_MS, epoch = $("epoch").textContent;
  cluster.now = cluster.time + silent;
  showVerdict(isSilent ? silence(silent) : cluster.verdict);
  $("live").className = isSilent || cluster.alone_since ? "old" : "";
  document.querySelector("main").className = isSilent ? "old" : "";
  const alone = cluster.alone_since && `${cluster.from} has had no leader for ${span(cluster.now - cluster.alone_since)}`;
  put($("live"), isSilent ? `silent for ${span(silent)}` : alone || `live from ${cluster.from}`);
  put($("cluster"), cluster.cluster.slice(0, 8));
  put($("epoch"), cluster.epoch);
  if (epoch && epoch !== $("epoch").textContent && !matchMedia("(prefers-reduced-motion: reduce)").matches)
    $("epoch").animate([{ background: "var(--tick)" }, { background: "transparent" }], 1200);
  if (document.hidden) return;
  showAlarms(cluster);
  showNodes(cluster);
  showPartitions(cluster);
  showFronts(cluster);
  showTenants(cluster);
  showBackups(cluster);
  showViewleaders(cluster);
  showTraffic(cluster);
  showHistory(cluster);
  showLocks(cluster);
  ring.showZones();
  ring.draw();
}

/** One sentence, what it means for users, and what to type. The servers choose it, so `dhtctl status` says the same. */
function showVerdict(verdict) {
  const { level, sentence } = verdict;
  document.title = { fine: "", care: "▲ ", bad: "✕ " }[level] + (level === "fine" ? "" : `${sentence} `) + "Ringleader";
  $("verdict").dataset.level = level;
  $("sign").setAttribute("d", SIGNS[level]);
  for (const part of ["sentence", "advice"]) put($(part), verdict[part]);
  for (const part of ["meaning", "afterwards"]) putWithCode($(part), verdict[part]);
  putCommand($("command"), verdict.command);
  $("command-box").hidden = !verdict.command;
}

const silence = ms => ({
  level: "care", sentence: "This page has lost its connection.",
  meaning: `What you see is ${span(ms)} old. No viewleader answers this browser; the cluster itself may be fine.`,
  advice: "Ask in a terminal:", command: "dhtctl status", afterwards: "The page goes on by itself when a viewleader answers.",
});

connect(message => {
  heardAt = Date.now();
  ring.fly(learn(message));
  learnOrigins(cluster.viewleaders.map(member => member.http).filter(Boolean));
  document.querySelector("main").hidden = false;
  show();
}, top => {
  learnTop(top);
  show();
});
setInterval(show, 1000);
browseKeys();
browseTenants(show);

$("key").addEventListener("input", () => {
  const key = $("key").value, tag = cluster.hash_tags && key.match(/^[^{]*\{([^}]+)\}/);
  const position = sha1(tag ? tag[1] : key), id = Math.floor(parseInt(position.slice(0, 8), 16) / 2 ** 32 * cluster.partitions.length);
  put($("found"), key && `partition p${id}, at ${position}`);
  ring.pin(key ? id : -1);
});
document.addEventListener("click", ({ target }) => {
  if (!target.matches(".command button")) return;
  getSelection().selectAllChildren(target.previousElementSibling);           // navigator.clipboard is missing over plain HTTP
  document.execCommand("copy");
  put(target, "Copied");
  setTimeout(() => put(target, "Copy"), 1500);
});
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", show);
document.addEventListener("visibilitychange", show);
addEventListener("resize", show);
