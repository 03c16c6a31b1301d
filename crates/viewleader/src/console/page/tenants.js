// The etcd namespaces: those in trouble first, unless the reader filters or sorts them.

import { counted, latency, number, perSecond, size } from "./format.js";
import { $, put, rows } from "./rows.js";
import { byText, largestFirst, sortable } from "./sorting.js";

const ROWS_MAX = 200;
const TROUBLES = ["not served", "full", "throttled", "nearly full", "not loaded"];      // the worst first

const calls = usage => usage.reads_per_minute + usage.writes_per_minute;
const largest = field => largestFirst(tenant => tenant.usage[field]);
const severity = tenant => tenant.trouble ? TROUBLES.length - TROUBLES.indexOf(tenant.trouble) : 0;

const COLUMNS = {
  name: byText(tenant => tenant.name),
  state: { ...largestFirst(severity), ties: (a, b) => calls(b.usage) - calls(a.usage) },
  size: largest("used_bytes"),
  quota: largest("quota_bytes"),
  reads: largest("reads_per_minute"),
  writes: largest("writes_per_minute"),
  bytes: largest("bytes_per_second"),
  watchers: largest("watchers"),
  p99: largest("p99_us"),
};

/** `browseTenants` sets it before the first message arrives. */
let sorted;

function troubleOf({ usage, absence }) {
  if (absence) return TROUBLES.includes(absence) ? absence : "";
  if (!usage.quota_bytes) return "not loaded";
  if (usage.used_bytes >= usage.quota_bytes) return "full";
  if (usage.limited_per_minute) return "throttled";
  return usage.used_bytes >= 0.8 * usage.quota_bytes ? "nearly full" : "";
}

function activity(usage) {
  if (usage.connections) return counted(usage.connections, "connection");
  return calls(usage) ? "in use" : "idle";
}

/** The filter looks at the state that the row shows. */
function judged(tenant) {
  const trouble = troubleOf(tenant);
  return { ...tenant, trouble, state: trouble || tenant.absence || activity(tenant.usage) };
}

function summary(all, matching) {
  const troubles = TROUBLES.map(trouble => [all.filter(tenant => tenant.trouble === trouble).length, trouble]);
  const parts = [number(all.length), ...troubles.filter(([count]) => count).map(([count, trouble]) => `${number(count)} ${trouble}`)];
  if (matching.length < all.length) parts.push(`${number(matching.length)} found`);
  if (matching.length > ROWS_MAX) parts.push(`the first ${ROWS_MAX} are listed`);
  return parts.join(" · ");
}

export function showTenants({ tenants }) {
  $("namespaces").hidden = !tenants.length;
  const filter = $("tenant").value.trim().toLowerCase();
  const all = tenants.map(judged);
  const matching = all.filter(({ name, state }) => name.toLowerCase().includes(filter) || state.includes(filter));
  put($("namespaces-sum"), summary(all, matching));
  rows("namespace-rows", sorted(matching).slice(0, ROWS_MAX), tenant => tenant.name, ({ name, usage, trouble, state }, row) => {
    const known = bytes => usage.quota_bytes ? size(bytes) : "–";
    row.className = trouble ? "held" : "";
    return {
      name, state, size: known(usage.used_bytes), quota: known(usage.quota_bytes),
      reads: perSecond(usage.reads_per_minute), writes: perSecond(usage.writes_per_minute), bytes: size(usage.bytes_per_second),
      watchers: number(usage.watchers), p99: latency(usage.p99_us),
    };
  });
}

/** `show` draws the page again. */
export function browseTenants(show) {
  const update = () => {
    $("tenant-list").scrollTop = 0;
    show();
  };
  $("tenant").addEventListener("input", update);
  sorted = sortable($("namespaces"), COLUMNS, update);
}
