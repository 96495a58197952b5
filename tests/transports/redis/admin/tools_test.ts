/**
 * Tests the transport's `queues()`, `peek()`, `remove()` and `diagnose()`
 * (`transports/redis/admin/`).
 *
 * `peek()` and `remove()` address messages by list index, and indexes shift when workers take
 * messages. The tests imitate workers with `LPOP` and `LTRIM`. To detect a shift, a peek remembers
 * its _anchor_: the first message of the next page.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import type { Peeked, Transport } from "@bq/core/transport";
import { stats, whyEmpty } from "@bq/core/operations";
import { redis } from "@bq/redis";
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
/** The test server has no append-only file, so every diagnosis includes this warning. */
const NO_AOF_WARNING = /^warning persistence: .*appendonly yes/;

/** Runs a test on an empty server. */
function testOnEmptyServer(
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

const peekAll = (transport: Transport): Promise<Peeked[]> =>
  Array.fromAsync(transport.peek!("q", { max: Infinity }));
const bodiesOf = (messages: readonly Peeked[]): string[] =>
  messages.map(({ body }) => latinText(body));
const numberedBodies = (length: number): string[] => Array.from({ length }, (_, n) => `m${n}`);
const queueNames = async (transport: Transport): Promise<string[]> =>
  (await Array.fromAsync(transport.queues!())).sort();

testOnEmptyServer(
  "queues() lists the queues in its own layout and prefix, and ignores other programs' keys",
  async (server, url, open) => {
    const legacy = await open(redis(url));
    const zset = await open(redis(`${url}?layout=zset&prefix=s[1]:`));
    const prefixed = await open(redis(`${url}?keyPrefix=app:`));
    await legacy.publish("framed", [{ body: bytes(SAMPLE_BODY), headers: { tenant: "7" } }]);
    await legacy.publish("orders.dlq", [{ body: bytes("poison") }]);
    await server.call("RPUSH", "busy:processing", SAMPLE_BODY);
    await zset.publish("now", [{ body: bytes(SAMPLE_BODY) }]);
    await zset.publish("later", [{ body: bytes(SAMPLE_BODY), delayMs: 60_000 }]);
    // These keys could be queues, but their contents are not messages.
    await server.call("RPUSH", "recent-logins", "anna", '{"data":1}');
    await server.call("ZADD", "s[1]:scores:delayed", 1, "anna");
    assert.deepEqual(await queueNames(legacy), ["busy", "framed", "orders.dlq"]);
    assert.deepEqual(await queueNames(zset), ["later", "now"]);
    await prefixed.publish("mail", [{ body: bytes(SAMPLE_BODY) }]);
    assert.deepEqual(await queueNames(prefixed), ["mail"]);
  },
);

testOnEmptyServer(
  "remove() finds peeked messages after their indexes have shifted",
  async (server, url, open) => {
    const transport = await open(redis(url));
    await server.call("RPUSH", "q", ...numberedBodies(20), "twin", "between", "twin");
    const peeked = await peekAll(transport);

    // Workers take m0 to m9. Of the chosen messages, only m10, m11 and the second twin remain.
    await server.call("LTRIM", "q", 10, -1);
    const chosen = [...peeked.slice(0, 12), peeked[22]!];
    assert.deepEqual(await transport.remove!("q", chosen), chosen.map((_, index) => index >= 10));
    assert.deepEqual(bodiesOf(await peekAll(transport)), [
      ...numberedBodies(20).slice(12),
      "twin",
      "between",
    ]);

    // `remove()` needs the object that `peek()` returned, and rejects a copy.
    await assert.rejects(transport.remove!("q", [{ ...peeked[15]! }]), { code: "invalid_option" });
  },
);

testOnEmptyServer(
  "a peek misses no message while workers and remove() shorten the list",
  async (server, url, open) => {
    const transport = await open(redis(url));
    await server.call("RPUSH", "q", ...numberedBodies(600));
    const peeked: string[] = [];
    for await (const message of transport.peek("q", { max: Infinity })) {
      const count = peeked.push(latinText(message.body));
      if (count % 2 === 0) assert.deepEqual(await transport.remove!("q", [message]), [true]);
      if (count % 10 === 0) await server.call("LPOP", "q");
    }
    assert.deepEqual(peeked, numberedBodies(600));
  },
);

testOnEmptyServer(
  "remove() removes a ready message with its wake-up token, but not a delayed message",
  async (server, url, open) => {
    const transport = await open(redis({ url, layout: "zset" }));
    await transport.publish("q", [{ body: bytes("a") }, { body: bytes("b") }, {
      body: bytes("c"),
      delayMs: 60_000,
    }]);
    const readyAndDelayed = (await peekAll(transport)).slice(1);
    assert.deepEqual(await transport.remove!("q", readyAndDelayed), [true, false]);
    // Each ready message has one token in the notify list, and only "a" is still ready.
    assert.equal(Number(await server.call("LLEN", "queues:q:notify")), 1);
    assert.deepEqual(bodiesOf(await peekAll(transport)), ["a", "c"]);
  },
);

testOnEmptyServer(
  "remove() works when the memory of the server is full",
  async (server, url, open) => {
    const transport = await open(redis(url));
    await transport.publish(
      "q",
      numberedBodies(3).map((body) => ({ body: bytes(body), headers: { a: "b" } })),
    );
    const peeked = await peekAll(transport);
    await server.call("CONFIG", "SET", "maxmemory", "1");
    try {
      assert.deepEqual(await transport.remove!("q", [peeked[1]!]), [true]);
    } finally {
      await server.call("CONFIG", "SET", "maxmemory", "0");
    }
    assert.deepEqual(bodiesOf(await peekAll(transport)), ["m0", "m2"]);
  },
);

testOnEmptyServer(
  "the documented ACL allows the admin methods, and remove() loses nothing if a command is denied",
  async (server, url, open) => {
    await server.call("RPUSH", "q", SAMPLE_BODY, "b", SAMPLE_BODY);
    await server.call("RPUSH", "hidden", SAMPLE_BODY);
    const rules = "reset on >secret ~q* +@read +@write +@scripting +@connection -@dangerous +info"
      .split(" ");
    await server.call("ACL", "SETUSER", "operator", ...rules);
    const transport = await open(redis(url.replace("//", "//operator:secret@")));

    // The user may access only the keys that start with "q".
    assert.deepEqual(await queueNames(transport), ["q"]);
    assertFaults(await faultsOf(transport, "q"), NO_AOF_WARNING);
    assertFaults(
      await faultsOf(transport, "hidden"),
      NO_AOF_WARNING,
      /^warning expiry: .*NOPERM/,
      /^error permissions: .*NOPERM/,
    );
    const peeked = await peekAll(transport);

    // `remove()` overwrites the messages with LSET, and then deletes them with LREM.
    for (const command of ["lset", "lrem"]) {
      await server.call("ACL", "SETUSER", "operator", ...rules, `-${command}`);
      await assert.rejects(
        transport.remove!("q", peeked),
        /Cannot remove from 'q'/,
        `without ${command}, remove() did not reject as expected`,
      );
      const remaining = bodiesOf(await peekAll(transport));
      assert.deepEqual(
        remaining,
        [SAMPLE_BODY, "b", SAMPLE_BODY],
        `without ${command}, the queue has ${remaining}`,
      );
    }
    assert.match((await faultsOf(transport, "q")).at(-1)!, /^error permissions: .*LREM q/);

    // With both commands allowed again, the same messages can be removed.
    await server.call("ACL", "SETUSER", "operator", ...rules);
    assert.deepEqual(await transport.remove!("q", peeked), [true, true, true]);
  },
);

testOnEmptyServer(
  "diagnose() reports an eviction policy, clock skew, and a wrong layout or prefix",
  async (server, url, open) => {
    const zset = await open(redis({ url, layout: "zset", prefix: "shop:" }));
    await zset.publish("orders", [{ body: bytes(SAMPLE_BODY) }]);
    await server.call("RPUSH", "mail", SAMPLE_BODY);
    assertFaults(await faultsOf(zset, "orders"), NO_AOF_WARNING);
    assertFaults(
      await faultsOf(zset, "mail"),
      NO_AOF_WARNING,
      /^error layout: .*to read these messages, use layout=legacy$/,
    );

    // This transport has the wrong layout for "orders", and its clock is 60 s ahead.
    const legacy = await open(redis(url), 60_000);
    await server.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru");
    try {
      assertFaults(
        await faultsOf(legacy, "orders"),
        /^error eviction: .*allkeys-lru.*noeviction/,
        NO_AOF_WARNING,
        MINUTE_AHEAD,
        /^error layout: 'orders' .*to read these messages, use layout=zset&prefix=shop:$/,
      );
    } finally {
      await server.call("CONFIG", "SET", "maxmemory-policy", "noeviction");
    }
  },
);

/** Returns how often the server runs the command `name` during `work`. */
async function countCalls(server: RespClient, name: string, work: () => Promise<unknown>) {
  await server.call("CONFIG", "RESETSTAT");
  await work();
  const info = latinText(await server.call("INFO", "commandstats") as Uint8Array);
  return Number(new RegExp(`cmdstat_${name}:calls=(\\d+)`).exec(info)?.[1] ?? 0);
}

for (const layout of ["legacy", "zset"] as const) {
  testOnEmptyServer(
    `stats({ cheap: true }) caches the queue list only if the server has many keys, ${layout}`,
    (server, url) =>
      withClient({ transport: redis({ url, layout }) }, async ({ bq, clock }) => {
        const readyCounts = async ({ cheap } = { cheap: true }) =>
          (await stats(bq, { cheap })).map(({ queue, ready }) => `${queue} ${ready}`);

        // With few keys, nothing is cached, so a new queue appears immediately.
        assert.deepEqual(await readyCounts(), []);
        await bq.publish(URN, {}, { queue: "a.dlq" });
        assert.deepEqual(await readyCounts(), ["a 0"]);

        // 58,000 keys take 12 SCANs of 5,000 keys. A list that takes more than 10 is cached.
        await server.call("EVAL", "for n = 1, 58000 do redis.call('SET', n, 1) end", 0);
        assert.equal(await countCalls(server, "scan", readyCounts), 12);
        await whyEmpty(bq, ["a"]);
        assert.equal(
          await countCalls(server, "scan", () => readyCounts().then(() => whyEmpty(bq, ["a"]))),
          0,
        );

        // The counts are current, but "b" appears only when the cache expires, after 12 × 500 ms.
        for (const queue of ["a", "b"]) await bq.publish(URN, {}, { queue });
        assert.deepEqual(await readyCounts(), ["a 1"]);
        await clock.advance(6_000);
        assert.deepEqual(await readyCounts(), ["a 1", "b 1"]);

        // Without `cheap`, the cache is bypassed.
        await bq.publish(URN, {}, { queue: "c" });
        assert.deepEqual(await readyCounts({ cheap: false }), ["a 1", "b 1", "c 1"]);
      }),
  );
}

const CONCURRENT_COMMANDS = [["LPOP", "q", 3], ["LPOP", "q", 10], ["LPUSH", "q", "requeued"]];

for (const command of CONCURRENT_COMMANDS) {
  const isPop = command[0] === "LPOP";
  testOnEmptyServer(
    `peek() misses no message and sends no LPOS if '${command.join(" ")}' shifts the list`,
    async (server, url, open) => {
      const transport = await open(redis(url));
      await server.call("RPUSH", "q", ...numberedBodies(2_000));
      const peeked: string[] = [];
      const lposCalls = await countCalls(server, "lpos", async () => {
        for await (const { body } of transport.peek("q", { max: Infinity })) {
          const count = peeked.push(latinText(body));
          const shouldShift = isPop ? count % 10 === 0 : count === 300;
          if (shouldShift) await server.call(...command);
        }
      });
      assert.equal(lposCalls, 0);
      assert.deepEqual(
        [...new Set(peeked)].filter((text) => text !== "requeued"),
        numberedBodies(2_000),
      );
      if (isPop) assert.equal(peeked.length, 2_000);
    },
  );
}

testOnEmptyServer(
  "if a worker takes the anchor, peek() does not skip ahead to an identical message",
  async (server, url, open) => {
    const transport = await open(redis(url));
    // The first page has 16 messages, so the anchor is at index 16.
    const stored = numberedBodies(1_000).map((text, at) =>
      [16, 32, 900].includes(at) ? "equal" : text
    );
    await server.call("RPUSH", "q", ...stored);
    const peeked: string[] = [];
    for await (const { body } of transport.peek("q", { max: Infinity })) {
      peeked.push(latinText(body));
      // Workers take the first page and the anchor.
      if (peeked.length === 16) await server.call("LPOP", "q", 17);
    }
    assert.deepEqual(peeked, stored.toSpliced(16, 1));
  },
);

testOnEmptyServer(
  "queues() on the legacy layout tells a queue whose name ends in ':notify' from wake-up tokens",
  async (_, url, open) => {
    const legacy = await open(redis(url));
    for (const queue of ["orders", "orders:notify", "users:notify"]) {
      await legacy.publish(queue, [{ body: bytes(SAMPLE_BODY) }]);
    }
    // These queues have real tokens, under Laravel's prefix and under another one.
    for (const prefix of ["queues:", "shop:"]) {
      const zset = await open(redis({ url, layout: "zset", prefix }));
      for (const queue of ["mail", "mail.dlq"]) {
        await zset.publish(queue, [{ body: bytes(SAMPLE_BODY) }]);
      }
    }
    assert.deepEqual(await queueNames(legacy), ["orders", "orders:notify", "users:notify"]);
  },
);

const DELAYED_KEY = "queues:q:delayed";

/** Stores the numbers from `first` on as delayed messages, each due at the time that it names. */
async function addDelayed(server: RespClient, first: number, count: number): Promise<void> {
  const numbers = Array.from({ length: count }, (_, n) => first + n);
  await server.call("ZADD", DELAYED_KEY, ...numbers.flatMap((n) => [n, n]));
}

testOnEmptyServer(
  "a peek ends even if every delayed message is retried between any two pages",
  async (server, url, open) => {
    const rules = "reset on >secret ~* +@connection +eval +evalsha +lrange +zrange".split(" ");
    await server.call("ACL", "SETUSER", "reader", ...rules);
    const transport = await open(redis(url.replace("//", "//reader:secret@"), { layout: "zset" }));
    const delayedCount = 100;
    // Large messages keep the pages at their first size of 16.
    const padding = "x".repeat(20_000);
    const retryAll = async (attempt: number): Promise<void> => {
      await server.call("DEL", DELAYED_KEY);
      const members = numberedBodies(delayedCount).map((id) => `${id} ${attempt} ${padding}`);
      await server.call("ZADD", DELAYED_KEY, ...members.flatMap((member, n) => [n, member]));
    };
    await retryAll(0);

    let peekedCount = 0;
    for await (const _ of transport.peek("q", { max: 10 * delayedCount })) {
      if (++peekedCount % 16 === 0) await retryAll(peekedCount);
    }

    // One page precedes the first restart. The bound on the count is below twice the real count,
    // and one pass by index follows.
    assert.ok(peekedCount <= 16 + 3 * delayedCount, `the peek yielded ${peekedCount} messages`);
  },
);

testOnEmptyServer(
  "a peek that restarts repeatedly misses no delayed message that is still waiting",
  async (server, url, open) => {
    const transport = await open(redis({ url, layout: "zset" }));
    await addDelayed(server, 0, 1_000);
    const known = new Set<number>();
    let dueCount = 0;

    for await (const { body } of transport.peek("q", { max: Infinity })) {
      const number = Number(latinText(body));
      known.add(number);
      // Whenever the peek reaches the first waiting message, 150 fall due, including the anchor.
      if (number !== dueCount || dueCount >= 450) continue;
      await server.call("ZPOPMIN", DELAYED_KEY, 150);
      dueCount += 150;
    }

    assert.equal([...known].filter((number) => number >= 450).length, 1_000 - 450);
  },
);

/**
 * Peeks at 400 delayed messages, and returns the transport's warnings. The first 16 fall due together
 * with their anchor, so the peek restarts. It then uses anchors for 512 messages, which is its bound
 * for the count, and pages by index through the rest of the 400 that have arrived meanwhile.
 *
 * @param dueAt The numbers of the messages at which the earliest delayed message falls due.
 */
async function peekAfterRestart(
  server: RespClient,
  url: string,
  dueAt: readonly number[],
): Promise<string[]> {
  // Large messages keep the pages at their first size of 16.
  const padding = " ".repeat(20_000);
  const addLarge = async (first: number): Promise<void> => {
    const numbers = Array.from({ length: 400 }, (_, n) => first + n);
    await server.call("ZADD", DELAYED_KEY, ...numbers.flatMap((n) => [n, `${n}${padding}`]));
  };
  const warnings: string[] = [];
  const bq = new BabelQueue(redis({ url, layout: "zset" }), {
    onEvent(event) {
      if (event.type === "warning" && event.code === "transport") warnings.push(event.message);
    },
  });
  try {
    await addLarge(0);
    for await (const { body } of bq.peek("q", { max: 10_000 })) {
      const number = Number(latinText(body));
      if (number === 0) await server.call("ZPOPMIN", DELAYED_KEY, 17);
      if (number === 17) await addLarge(400);
      if (dueAt.includes(number)) await server.call("ZPOPMIN", DELAYED_KEY, 1);
    }
    return warnings;
  } finally {
    await bq.close();
  }
}

testOnEmptyServer(
  "a peek warns once if delayed messages shift twice while it pages by index",
  async (server, url) => {
    const warnings = await peekAfterRestart(server, url, [600, 700]);
    assertFaults(warnings, /^the listing of 'q' may miss or repeat delayed messages/);
  },
);

testOnEmptyServer(
  "a peek does not warn if delayed messages shift only while it uses anchors",
  async (server, url) => {
    assert.deepEqual(await peekAfterRestart(server, url, [100, 200]), []);
  },
);
