/**
 * Listing queues, removing messages from a list that moves, and the checks of a server.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { Peeked, Transport } from "@bq/core/transport";
import { stats, whyEmpty } from "@bq/core/operations";
import { redis, transportFromUrl } from "@bq/redis";
import { SAMPLE_BODY } from "../../../contract/vectors.ts";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { bytes, latinText } from "../../../fixtures/bytes.ts";
import { test } from "../../../fixtures/harness.ts";
import { URN, withClient } from "../../../fixtures/client.ts";
import { assertFaults, faultsOf, MINUTE_AHEAD, type Open, withTransports } from "../../findings.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));
const NO_AOF = /^warning persistence: .*appendonly yes/;

/** Runs a test on an empty server. */
function onServer(
  name: string,
  run: (server: RespClient, url: string, open: Open) => Promise<void>,
): void {
  test(name, async () => {
    const server = await RespClient.connect(broker().port);
    try {
      await server.call("FLUSHALL");
      await withTransports((open) => run(server, `redis://127.0.0.1:${broker().port}`, open))();
    } finally {
      await server.close();
    }
  }, { ignore });
}

const all = (transport: Transport): Promise<Peeked[]> =>
  Array.fromAsync(transport.peek!("q", { max: Infinity }));
const texts = (messages: readonly Peeked[]): string[] =>
  messages.map(({ body }) => latinText(body));
const numbers = (length: number): string[] => Array.from({ length }, (_, n) => `m${n}`);
const names = async (transport: Transport): Promise<string[]> =>
  (await Array.fromAsync(transport.queues!())).sort();

onServer(
  "queues() lists its own layout and prefix, and no list of another program",
  async (server, url, open) => {
    const legacy = await open(transportFromUrl(url));
    const zset = await open(transportFromUrl(`${url}?layout=zset&prefix=s[1]:`));
    const prefixed = await open(transportFromUrl(`${url}?keyPrefix=app:`));
    await legacy.publish("framed", [{ body: bytes(SAMPLE_BODY), headers: { tenant: "7" } }]);
    await legacy.publish("orders.dlq", [{ body: bytes("poison") }]);
    await server.call("RPUSH", "busy:processing", SAMPLE_BODY);
    await zset.publish("now", [{ body: bytes(SAMPLE_BODY) }]);
    await zset.publish("later", [{ body: bytes(SAMPLE_BODY), delayMs: 60_000 }]);
    await server.call("RPUSH", "recent-logins", "anna", '{"data":1}');
    await server.call("ZADD", "s[1]:scores:delayed", 1, "anna");
    assert.deepEqual(await names(legacy), ["busy", "framed", "orders.dlq"]);
    assert.deepEqual(await names(zset), ["later", "now"]);
    await prefixed.publish("mail", [{ body: bytes(SAMPLE_BODY) }]);
    assert.deepEqual(await names(prefixed), ["mail"]);
  },
);

onServer(
  "remove() finds its messages after workers have moved the list",
  async (server, url, open) => {
    const transport = await open(redis(url));
    await server.call("RPUSH", "q", ...numbers(20), "twin", "between", "twin");
    const seen = await all(transport);
    await server.call("LTRIM", "q", 10, -1);
    const chosen = [...seen.slice(0, 12), seen[22]!];
    assert.deepEqual(await transport.remove!("q", chosen), chosen.map((_, index) => index >= 10));
    assert.deepEqual(texts(await all(transport)), [...numbers(20).slice(12), "twin", "between"]);
    await assert.rejects(transport.remove!("q", [{ ...seen[15]! }]), { code: "invalid_option" });
  },
);

onServer(
  "a peek misses no message while workers and remove() shorten the list",
  async (server, url, open) => {
    const transport = await open(redis(url));
    await server.call("RPUSH", "q", ...numbers(600));
    const seen: string[] = [];
    for await (const message of transport.peek("q", { max: Infinity })) {
      const count = seen.push(latinText(message.body));
      if (count % 2 === 0) assert.deepEqual(await transport.remove!("q", [message]), [true]);
      if (count % 10 === 0) await server.call("LPOP", "q");
    }
    assert.deepEqual(seen, numbers(600));
  },
);

onServer(
  "remove() takes wake-up tokens along, and no delayed message",
  async (server, url, open) => {
    const transport = await open(redis({ url, layout: "zset" }));
    await transport.publish("q", [{ body: bytes("a") }, { body: bytes("b") }, {
      body: bytes("c"),
      delayMs: 60_000,
    }]);
    assert.deepEqual(await transport.remove!("q", (await all(transport)).slice(1)), [true, false]);
    assert.equal(Number(await server.call("LLEN", "queues:q:notify")), 1);
  },
);

onServer("remove() works when the memory of the server is full", async (server, url, open) => {
  const transport = await open(redis(url));
  await transport.publish(
    "q",
    numbers(3).map((body) => ({ body: bytes(body), headers: { a: "b" } })),
  );
  const seen = await all(transport);
  await server.call("CONFIG", "SET", "maxmemory", "1");
  try {
    assert.deepEqual(await transport.remove!("q", [seen[1]!]), [true]);
  } finally {
    await server.call("CONFIG", "SET", "maxmemory", "0");
  }
  assert.deepEqual(texts(await all(transport)), ["m0", "m2"]);
});

onServer(
  "the documented user may operate, and one without a command loses nothing",
  async (server, url, open) => {
    await server.call("RPUSH", "q", SAMPLE_BODY, "b", SAMPLE_BODY);
    await server.call("RPUSH", "hidden", SAMPLE_BODY);
    const rules = "reset on >secret ~q* +@read +@write +@scripting +@connection -@dangerous +info"
      .split(" ");
    await server.call("ACL", "SETUSER", "operator", ...rules);
    const transport = await open(redis(url.replace("//", "//operator:secret@")));
    assert.deepEqual(await names(transport), ["q"]);
    assertFaults(await faultsOf(transport, "q"), NO_AOF);
    assertFaults(
      await faultsOf(transport, "hidden"),
      NO_AOF,
      /^warning expiry: .*NOPERM/,
      /^error permissions: .*NOPERM/,
    );
    const seen = await all(transport);
    for (const command of ["lset", "lrem"]) {
      await server.call("ACL", "SETUSER", "operator", ...rules, `-${command}`);
      await assert.rejects(transport.remove!("q", seen), /Cannot remove from 'q'/);
      assert.deepEqual(texts(await all(transport)), [SAMPLE_BODY, "b", SAMPLE_BODY]);
    }
    assert.match((await faultsOf(transport, "q")).at(-1)!, /^error permissions: .*LREM q/);
    await server.call("ACL", "SETUSER", "operator", ...rules);
    assert.deepEqual(await transport.remove!("q", seen), [true, true, true]);
  },
);

onServer(
  "diagnose() names eviction, the clock, and the wrong layout or prefix",
  async (server, url, open) => {
    const zset = await open(redis({ url, layout: "zset", prefix: "shop:" }));
    await zset.publish("orders", [{ body: bytes(SAMPLE_BODY) }]);
    await server.call("RPUSH", "mail", SAMPLE_BODY);
    assertFaults(await faultsOf(zset, "orders"), NO_AOF);
    assertFaults(
      await faultsOf(zset, "mail"),
      NO_AOF,
      /^error layout: .*to read these messages, use layout=legacy$/,
    );
    const legacy = await open(redis(url), 60_000);
    await server.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru");
    try {
      assertFaults(
        await faultsOf(legacy, "orders"),
        /^error eviction: .*allkeys-lru.*noeviction/,
        NO_AOF,
        MINUTE_AHEAD,
        /^error layout: 'orders' .*to read these messages, use layout=zset&prefix=shop:$/,
      );
    } finally {
      await server.call("CONFIG", "SET", "maxmemory-policy", "noeviction");
    }
  },
);

/** Counts the calls of one command during some work. */
async function callsOf(server: RespClient, name: string, work: () => Promise<unknown>) {
  await server.call("CONFIG", "RESETSTAT");
  await work();
  const info = latinText(await server.call("INFO", "commandstats") as Uint8Array);
  return Number(new RegExp(`cmdstat_${name}:calls=(\\d+)`).exec(info)?.[1] ?? 0);
}

for (const layout of ["legacy", "zset"] as const) {
  onServer(
    `a cheap count keeps the list of queues only among many keys, ${layout}`,
    (server, url) =>
      withClient({ transport: redis({ url, layout }) }, async ({ bq, clock }) => {
        const shown = async (cheap = true) =>
          (await stats(bq, { cheap })).map(({ queue, ready }) => `${queue} ${ready}`);
        assert.deepEqual(await shown(), []);
        await bq.publish(URN, {}, { queue: "a.dlq" });
        assert.deepEqual(await shown(), ["a 0"]);

        await server.call("EVAL", "for n = 1, 58000 do redis.call('SET', n, 1) end", 0);
        assert.equal(await callsOf(server, "scan", shown), 12);
        await whyEmpty(bq, ["a"]);
        assert.equal(
          await callsOf(server, "scan", () => shown().then(() => whyEmpty(bq, ["a"]))),
          0,
        );
        for (const queue of ["a", "b"]) await bq.publish(URN, {}, { queue });
        assert.deepEqual(await shown(), ["a 1"]);
        await clock.advance(6_000);
        assert.deepEqual(await shown(), ["a 1", "b 1"]);
        await bq.publish(URN, {}, { queue: "c" });
        assert.deepEqual(await shown(false), ["a 1", "b 1", "c 1"]);
      }),
  );
}

for (const move of [["LPOP", "q", 3], ["LPOP", "q", 10], ["LPUSH", "q", "requeued"]]) {
  onServer(`a peek needs no LPOS beside ${move.join(" ")}`, async (server, url, open) => {
    const transport = await open(redis(url));
    await server.call("RPUSH", "q", ...numbers(2_000));
    const seen: string[] = [];
    const searches = await callsOf(server, "lpos", async () => {
      for await (const { body } of transport.peek("q", { max: Infinity })) {
        const count = seen.push(latinText(body));
        if (move[0] === "LPOP" ? count % 10 === 0 : count === 300) await server.call(...move);
      }
    });
    assert.equal(searches, 0);
    assert.deepEqual([...new Set(seen)].filter((text) => text !== "requeued"), numbers(2_000));
    if (move[0] === "LPOP") assert.equal(seen.length, 2_000);
  });
}

onServer(
  "a peek takes no equal message for the one that a worker has taken",
  async (server, url, open) => {
    const transport = await open(redis(url));
    const stored = numbers(1_000).map((text, at) => [16, 32, 900].includes(at) ? "equal" : text);
    await server.call("RPUSH", "q", ...stored);
    const seen: string[] = [];
    for await (const { body } of transport.peek("q", { max: Infinity })) {
      if (seen.push(latinText(body)) === 16) await server.call("LPOP", "q", 17);
    }
    assert.deepEqual(seen, stored.toSpliced(16, 1));
  },
);
