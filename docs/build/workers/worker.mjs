// A worker that shares a lock and keys with others, through HTTP alone. It needs Node.js 20.
//
//     node worker.mjs NAME JOBS TOTAL
//
// It does JOBS jobs under the lock, prints the jobs of all workers, and ends when there are TOTAL.

const nodes = (process.env.NODES ?? "localhost:13800,localhost:13801,localhost:13802").split(",");
const authorization = process.env.DHT_TOKEN ? { Authorization: `Bearer ${process.env.DHT_TOKEN}` } : {};
const [name, jobs, total] = process.argv.slice(2);
const done = encodeURIComponent("{jobs}/done/");
let turn = 0;

/**
 * Repeats a request at one node after the other, until one answers it.
 * @param {string} method @param {string} path @param {object} [body] @param {Record<string, string>} [headers]
 * @returns {Promise<{status: number, [field: string]: any}>}
 */
async function call(method, path, body, headers) {
  for (; ; await pause()) {
    const request = { method, body: JSON.stringify(body), headers: { ...authorization, ...headers } };
    const answer = await fetch(`http://${nodes[turn % nodes.length]}${path}`, { ...request, signal: AbortSignal.timeout(15_000) })
      .then(async (response) => ({ ...(await response.json()), status: response.status }))
      .catch(() => ({ status: 503 }));
    if (answer.status < 300 || [404, 409, 410].includes(answer.status)) return answer;
    if (answer.status < 500 && answer.status !== 429) throw new Error(answer.error);
  }
}

/** Waits a moment, and chooses the next node. */
function pause() {
  turn += 1;
  return new Promise((resolve) => setTimeout(resolve, 100));
}

/** Takes the next number under the lock. @returns {Promise<boolean>} false if the lock was not to be had, or was lost */
async function doJob() {
  const { lease } = await call("POST", "/kvs/leases", { ttl_ms: 10_000 });
  const lock = await call("PUT", "/kvs/locks/jobs", { lease, wait_ms: 5000, holder: name });
  let isDone = false;
  if (lock.status === 200) {
    const number = String(Number((await call("GET", "/kvs/keys/last-job")).value ?? 0) + 1);
    const steps = [{ set: "last-job", value: number }, { set: `{jobs}/done/${number}`, value: name }];
    const once = { "Idempotency-Key": crypto.randomUUID() };
    // oxlint-disable-next-line no-thenable -- the field of a transaction
    isDone = (await call("POST", "/kvs/transactions", { then: steps, fence: lock.fence }, once)).status === 200;
  }
  await call("DELETE", `/kvs/leases/${lease}`);
  return isDone;
}

/** The events after a cursor, until the stream ends or is silent. @param {string} cursor */
async function* eventsAfter(cursor) {
  const silence = new AbortController();
  const timer = setTimeout(() => silence.abort(), 30_000);
  try {
    const url = `http://${nodes[turn % nodes.length]}/kvs/watch?prefix=${done}&cursor=${cursor}`;
    const response = await fetch(url, { headers: authorization, signal: silence.signal });
    let rest = "";
    for await (const text of response.body?.pipeThrough(new TextDecoderStream()) ?? []) {
      timer.refresh();
      const lines = (rest + text).split("\n");
      rest = lines.pop() ?? "";
      yield* lines.filter((line) => line.startsWith("data: ")).map((line) => JSON.parse(line.slice(6)));
    }
  } catch {
    // The caller lists again.
  } finally {
    clearTimeout(timer);
  }
}

/** Prints each job once: first those of a list, and then the changes since that list. */
async function follow() {
  const seen = new Set();
  /** @param {{key: string, value: string}} job */
  const show = ({ key, value }) => {
    if (!seen.has(key)) console.log(key, value);
    seen.add(key);
  };
  for (; seen.size < Number(total); await pause()) {
    const { items, cursor } = await call("GET", `/kvs/list?prefix=${done}`);
    items.forEach(show);
    for await (const event of eventsAfter(cursor)) {
      if (event.event === "set") show(event);
      if (seen.size >= Number(total)) return;
    }
  }
}

const following = follow();
for (let left = Number(jobs); left > 0; ) {
  if (await doJob()) left -= 1;
}
await following;
