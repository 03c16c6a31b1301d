// Lists keys by prefix, and shows a value. Both are users' text, and never become markup.

import { liveOrigin } from "./connection.js";
import { counted, span } from "./format.js";
import { $, put, rows } from "./rows.js";

/** @typedef {string | {base64: string}} Bytes */

/** @type {Bytes[]} */
let keys = [];
let prefix = "", requests = 0;

/** @param {Bytes} bytes @returns {string} */
const text = bytes => typeof bytes === "string" ? bytes : `base64:${bytes.base64}`;

/**
 * Shows the answer, unless a later request has begun.
 * @param {Record<string, string>} query
 * @param {(answer: any) => void} show
 */
async function ask(query, show) {
  const request = ++requests, origin = liveOrigin();
  try {
    const response = await fetch(`${origin}/console/keys?${new URLSearchParams(query)}`).catch(() => {
      throw new Error(`the viewleader at ${origin} doesn't answer this browser; try again, or open the console of one that runs`);
    });
    if (!response.ok) throw new Error(await response.text());
    const answer = await response.json();
    if (request === requests) show(answer);
  } catch (error) {
    if (request === requests) put($("keys-sum"), error.message);
  }
}

/** @param {{keys: Bytes[], more: boolean}} page */
function addPage(page) {
  keys.push(...page.keys);
  rows("key-rows", keys, JSON.stringify, key => ({ name: text(key) }));
  $("more-keys").hidden = !page.more;
  put($("keys-sum"), `${page.more ? "the first " : ""}${keys.length} ${keys.length === 1 ? "key" : "keys"}`);
}

/** @param {{value?: Bytes, fields?: [Bytes, Bytes][], version?: string, ttl_ms?: number, lease?: number}} key */
function showKey({ value, fields, version, ttl_ms, lease }) {
  const life = lease ? `lives as long as the lease l${lease}` : ttl_ms ? `expires in ${span(ttl_ms)}` : "no TTL";
  const kind = fields ? `a hash with ${counted(fields.length, "field")} · ` : "";
  put($("key-facts"), version ? `${kind}version ${version} · ${life}` : "");
  put($("value"), fields ? fields.map(field => field.map(text).join(": ")).join("\n") : text(value ?? ""));
}

/** Begins to react to the form and the list. */
export function browseKeys() {
  $("prefix-form").addEventListener("submit", event => {
    event.preventDefault();
    [prefix, keys] = [$("prefix").value, []];
    addPage({ keys: [], more: false });
    showKey({});
    put($("keys-sum"), "looking …");
    ask({ prefix }, addPage);
  });
  $("more-keys").addEventListener("click", () => ask({ prefix, after: JSON.stringify(keys.at(-1)) }, addPage));
  $("key-rows").addEventListener("click", ({ target }) => {
    if (!target.dataset.key) return;
    for (const row of $("key-rows").children) row.setAttribute("aria-pressed", row === target);
    showKey({});
    ask({ key: target.dataset.key }, key =>
      key.value === null ? put($("keys-sum"), "this key no longer exists") : showKey(key));
  });
}
