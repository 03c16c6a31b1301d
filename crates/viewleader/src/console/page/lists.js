// Everything below and beside the ring that is a plain list.

import { counted, latency, list, number, perSecond, span } from "./format.js";
import { $, put, putCommand, putWithCode, rows } from "./rows.js";

const SECONDS = 60;

export function showViewleaders({ viewleaders, from }) {
  const leader = viewleaders.find(member => member.role === "leader");
  put($("group-sum"), leader ? `${leader.name} leads since term ${leader.term}` : "none of them leads");
  putCommand($("leaders"), `export DHT_LEADERS=${viewleaders.map(member => member.address).join()}`);
  rows("group-rows", viewleaders, member => member.id, (member, row) => {
    const link = row.querySelector("a"), there = member.role !== "unreachable";
    row.className = there ? "" : "missing";
    link.title = member.address;
    if (member.http && there && member.name !== from) link.href = `${location.protocol}//${member.http}/`; else link.removeAttribute("href");
    return { name: member.name || member.address, role: there ? member.role : "missing", term: there ? member.term : "–",
      applied: there ? number(member.applied) : "–" };
  });
}

/** What `dhtctl status` lists below its tables. Notices don't change the verdict. */
export function showAlarms({ alarms = [], notices = [] }) {
  const lines = [...new Set([...alarms, ...notices])];
  $("alarms").hidden = !lines.length;
  rows("alarms", lines, text => text, (text, row) => {
    row.className = alarms.includes(text) ? "alarm" : "notice";
    putWithCode(row, text);
    return {};
  });
}

const NAMESPACES_MAX = 6;

const calls = ({ usage }) => usage ? usage.reads_per_minute + usage.writes_per_minute : 0;

export function showFronts({ fronts = [] }) {
  $("fronts").hidden = !fronts.length;
  const busiest = fronts.map((front, place) => ({ ...front, place })).sort((a, b) => calls(b) - calls(a));
  rows("front-rows", busiest, front => front.place, front => {
    const { address, namespaces, count = namespaces.length, usage } = front;
    return { address, connections: number(usage?.connections), calls: perSecond(calls(front)),
      namespaces: count > NAMESPACES_MAX ? `${number(count)}, ${number(usage?.loaded)} in memory` : namespaces.join(", ") };
  });
}

export function showBackups({ backups = [], now }) {
  $("backups").hidden = !backups.length;
  rows("backup-rows", backups, backup => backup.target, ({ target, current_at: at, is_behind: isBehind }, row) => {
    row.className = isBehind ? "held" : "";
    return { target, age: at == null ? "never" : `${span(now - at)} ago` };
  });
}

const LINES = [["reads", "reads", number], ["writes", "writes", number], ["p50 latency", "p50_us", latency], ["p99 latency", "p99_us", latency]];

export function showTraffic({ traffic, history, now }) {
  const newest = traffic.at(-1)?.second || 0, troubles = history.filter(entry => entry.trouble).map(entry => newest - entry.at / 1000);
  rows("traffic-rows", LINES, line => line[1], ([name, field, unit], row) => {
    spark(row.querySelector("svg"), traffic.map(second => [SECONDS - 1 - (newest - second.second), second[field]]), troubles);
    return { name, now: now / 1000 - newest < 5 && traffic.length ? unit(traffic.at(-1)[field]) : "–" };
  });
}

/** From zero, so that a dip looks as deep as it is; dashes where a node died. */
function spark(svg, points, troubles) {
  const shown = points.filter(([x]) => x >= 0), top = Math.max(1, ...shown.map(([, value]) => value)) * 1.05;
  const line = shown.map(([x, value]) => `${x} ${(19.5 - 19 * value / top).toFixed(1)}`).join("L");
  const [area, path, mark] = svg.children;
  area.setAttribute("d", line && `M${line}V20H${shown[0][0]}Z`);
  path.setAttribute("d", line && `M${line}`);
  mark.setAttribute("d", troubles.filter(age => age >= 0 && age < SECONDS).map(age => `M${(SECONDS - 1 - age).toFixed(1)} 0V20`).join(""));
}

export function showHistory({ history, now }) {
  rows("history-rows", history, entry => entry.first, entry => {
    const age = now - entry.at;
    return { epochs: `e${entry.first}${entry.last > entry.first ? `–${entry.last}` : ""}`, text: entry.text,
      ago: age < 1500 ? "now" : `${span(age)} ago` };
  });
}

export function showLocks({ locks, leases, now }) {
  const { held, shown } = locks, rest = held - shown.length;
  put($("locks-sum"), `${counted(held, "lock")} held, ${counted(leases, "lease")}`
    + (rest ? `; ${number(rest)} more locks: dhtctl locks` : ""));
  rows("lock-rows", shown, lock => lock.name, lock => ({ name: lock.name, client: lock.client, waiting: waiting(lock), token: lock.token,
    ends: lock.lease_ends ? span(lock.lease_ends - now) : "never" }));
}

function waiting({ waiting, waiting_count: count }) {
  const more = count - waiting.length;
  return count ? list(more ? [...waiting, `${number(more)} more`] : waiting) : "–";
}
