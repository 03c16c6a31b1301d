// The Node.js programs of test_programs.py. The arguments are the nodes' addresses.
const assert = require("node:assert/strict");
const { after, test } = require("node:test");
const Redis = require("ioredis");
const { RateLimiterRedis, RateLimiterRes } = require("rate-limiter-flexible");
const Redlock = require("redlock");

const clients = process.argv.slice(2).map((address) => new Redis(`redis://${address}/3`));
const times = (count, items) => Array.from({ length: count }, () => items).flat();
after(() => clients.forEach((client) => client.disconnect()));

test("rate-limiter-flexible lets each user have exactly their points", async () => {
  const limiters = clients.map((storeClient) => new RateLimiterRedis({ storeClient, points: 40, duration: 600 }));
  const users = ["a", "b", "c"];
  const results = await Promise.allSettled(times(30, limiters).flatMap((limiter) => users.map((user) => limiter.consume(user))));
  assert.deepEqual(results.filter(({ reason }) => reason && !(reason instanceof RateLimiterRes)), []);
  assert.equal(results.filter(({ value }) => value).length, 40 * users.length);
  assert.equal((await limiters[0].get("a")).consumedPoints, 30 * clients.length);
});

test("redlock has one holder at a time", async () => {
  const increment = async (client) => {
    const lock = await new Redlock([client], { retryCount: -1, retryDelay: 100 }).lock(["one", "other"], 60_000);
    await client.set("count", Number(await client.get("count")) + 1);
    await (await lock.extend(60_000)).unlock();
  };
  await Promise.all(times(5, clients).map(increment));
  assert.deepEqual(await clients[0].mget("count", "one", "other"), [`${5 * clients.length}`, null, null]);
});
