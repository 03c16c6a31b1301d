// The npm package etcd3 at two fronts. test_clients.py runs this with their URLs, and with a password if they are encrypted.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const { Etcd3, EtcdLockFailedError } = require("etcd3");

async function main(first, second, password) {
  const login = password && { auth: { username: "app", password }, credentials: { rootCertificate: readFileSync("ca.pem") } };
  // Node refuses an IP address as the name of a TLS server.
  const [one, two] = [first, second].map((url) => new Etcd3({ hosts: password ? url.replace("127.0.0.1", "localhost") : url, ...login }));

  const watcher = await two.watch().key("counter").create();
  const seen = [];
  watcher.on("put", (pair) => seen.push(Number(pair.value)));
  const increment = (client) =>
    client.stm({ retries: 100 }).transact(async (keys) => keys.put("counter").value((await keys.get("counter").number()) + 1));
  await Promise.all(Array.from({ length: 10 }, (_, turn) => increment(turn % 2 ? one : two)));
  while (seen.length < 10) await once(watcher, "put");
  assert.deepEqual(seen, [1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);

  const lease = one.lease(2);
  await lease.put("alive").value("yes");
  await new Promise((resolve) => setTimeout(resolve, 4000));
  assert.equal(await two.get("alive").string(), "yes");
  await lease.revoke();
  assert.equal(await two.get("alive").string(), null);

  await one.lock("job").do(() => assert.rejects(two.lock("job").acquire(), EtcdLockFailedError));
  await two.lock("job").acquire();
}

process.exitCode = 1;
main(...process.argv.slice(2)).then(() => process.exit(0));
