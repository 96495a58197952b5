/**
 * The store of a companion on Redis: its options, its keys, and a server that fails.
 *
 * @module
 * @level quick
 * @portable long
 */

import { BabelQueue, type BabelQueueEvent, type BabelQueueOptions, memory } from "@bq/core";
import { companionAdmin } from "@bq/core/companion";
import type { Transport } from "@bq/core/transport";
import { redis, redisCompanion } from "@bq/redis";
import assert from "node:assert/strict";
import { createStore } from "../../../transports/redis/companion/companion.ts";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startProxy,
  startRedis,
} from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { clientOf } from "../../transports/redis/harness.ts";
import { claimOf, NEVER_ABORTED, NOW, testStore, timer } from "./store_suite.ts";
import { assertScrapeCost } from "../../fixtures/scrapes.ts";

const URN = "urn:babel:test:remind";
const DAY = { delayMs: 86_400_000, cancelable: true };

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

for (const client of ["own", "node-redis"] as const) {
  testStore(`Redis, ${client}`, () => {
    const { given, close } = clientOf({ broker: broker(), client, layout: "zset" });
    const keyPrefix = crypto.randomUUID();
    return { make: () => createStore({ ...given, keyPrefix }).store, close };
  }, { ignore });
}

/** Registers a test that gets an empty server, and a list of things to close. */
function redisTest(
  name: string,
  work: (server: RespClient, closing: { close(): unknown }[]) => Promise<void>,
): void {
  test(`Redis companion: ${name}`, async () => {
    const server = await RespClient.connect(broker().port);
    const closing: { close(): unknown }[] = [server];
    try {
      await server.text("FLUSHALL");
      await work(server, closing);
    } finally {
      for (const one of closing.toReversed()) await one.close();
    }
  }, { ignore });
}

function clientOn(transport: Transport, companion: BabelQueueOptions["companion"]): BabelQueue {
  return new BabelQueue(transport, { companion: companion!, deadLetter: true, onEvent: () => {} });
}

async function keysOf(server: RespClient): Promise<string[]> {
  const keys = await server.text("EVAL", "return table.concat(redis.call('KEYS', '*'), ' ')", "0");
  return keys.split(" ").filter(Boolean).sort();
}

for (const kind of ["ioredis", "iovalkey", "node-redis", "@db/redis", "raw"] as const) {
  redisTest(`a client of the user stays open, ${kind}`, async (_, closing) => {
    const made = clientOf({ broker: broker(), client: kind, layout: "zset" });
    closing.push(made);
    const client = made.given.client!;
    const first = clientOn(redis({ client }), true);
    const id = await first.publish(URN, {}, DAY).finally(() => first.close());
    const second = clientOn(redis({ client }), redisCompanion(client, { name: "mailer" }));
    closing.push(second);
    assert.equal(await second.cancel(id), true);
  });
}

for (const query of ["", "/3?laravel=1", "?layout=zset&prefix=shop:", "?keyPrefix=app:"]) {
  redisTest(
    `the URL of a transport has the timers of 'companion: true': ${query}`,
    async (_, closing) => {
      const url = broker().url + query;
      const [own, other] = [clientOn(redis(url), true), clientOn(redis(url), redisCompanion(url))];
      closing.push(own, other);
      assert.equal(await other.cancel(await own.publish(URN, {}, DAY)), true);
    },
  );
}

redisTest("both layouts share their timers, and another prefix has its own", async (_, closing) => {
  const clients = ["", "?laravel=1", "?laravel=1&prefix=shop:"]
    .map((query) => clientOn(redis(broker().url + query), true));
  closing.push(...clients);
  await clients[0]!.publish(URN, {}, DAY);
  const sizes = await Promise.all(clients.map((bq) => bq.size()));
  assert.deepEqual(sizes.map(({ timers }) => timers), [1, 1, 0]);
});

redisTest("the key prefix is the hash tag, unless it has one", async (server, closing) => {
  const { url } = broker();
  for (
    const companion of [`${url}?key_prefix=a`, { url, keyPrefix: "b:{c}" }].map((one) =>
      redisCompanion(one)
    )
  ) {
    const bq = clientOn(memory(), companion);
    closing.push(bq);
    await (await companionAdmin(bq)).pause("orders");
  }
  assert.deepEqual(await keysOf(server), ["b:{c}:pauses", "{a}:pauses"]);
});

redisTest("timers and pauses never expire, and all else does", async (server, closing) => {
  const { store } = createStore(broker().url, { keyPrefix: "p" });
  closing.push(store);
  await store.put([timer("a")], NEVER_ABORTED);
  await store.claim(claimOf(), NEVER_ABORTED);
  await store.setPause("q", "", NEVER_ABORTED);
  await store.change([{ key: "k", by: 1 }], NOW, NEVER_ABORTED);
  const counts = [{ queue: "q", minuteMs: NOW, handled: 1, failed: 0 }];
  await store.report({ id: "w", row: "{}", nowMs: NOW, untilMs: NOW + 1, counts }, NEVER_ABORTED);
  const lasting = [];
  for (const key of await keysOf(server)) {
    if (await server.text("PTTL", key) === "-1") lasting.push(key.slice("{p}:".length));
  }
  assert.deepEqual(lasting, ["claimed", "due:q", "pauses", "queues", "timers"]);
  await store.remove([timer("a")], NEVER_ABORTED);
  assert.deepEqual(
    (await keysOf(server)).map((key) => key.slice("{p}:".length)),
    ["counter:k", "minutes:q", "pauses", "worker_ends", "workers"],
  );
});

for (const when of ["before its first call", "later"]) {
  redisTest(
    `a call during an outage names the cause, and is never sent: ${when}`,
    async (_, closing) => {
      const proxy = await startProxy(broker().port);
      const { store } = createStore(`redis://127.0.0.1:${proxy.port}`);
      closing.push(proxy, store);
      if (when === "later") await store.count("q", NEVER_ABORTED);
      proxy.refuse();
      // A call before the loss is noticed would be sent.
      await eventually(() =>
        assert.rejects(
          store.count("q", AbortSignal.timeout(50)),
          /Cannot (reach|connect to) Redis: ./,
        )
      );
      const over = new AbortController();
      const [late, patient] = [
        store.put([timer("late")], over.signal),
        store.put([timer("a")], NEVER_ABORTED),
      ];
      over.abort();
      await assert.rejects(late, {
        code: "connection",
        message: /Cannot (reach|connect to) Redis/,
      });
      proxy.resume();
      await patient;
      assert.deepEqual(await store.list("q", { max: 9 }, NEVER_ABORTED), [timer("a")]);
    },
  );
}

redisTest("a write whose answer is lost is uncertain", async (_, closing) => {
  const proxy = await startProxy(broker().port);
  const { store } = createStore(`redis://127.0.0.1:${proxy.port}`);
  closing.push(proxy, store);
  await store.put([timer("a")], NEVER_ABORTED);
  const cut = proxy.cutAnswer({
    request: (bytes) => new TextDecoder().decode(bytes).includes("unanswered"),
  });
  await assert.rejects(store.put([timer("unanswered")], NEVER_ABORTED), {
    code: "publish_uncertain",
  });
  await cut;
  assert.equal((await store.count("q", NEVER_ABORTED)).count, 2);
});

redisTest("a change of a counter is uncertain if its reply is lost", async (_, closing) => {
  const proxy = await startProxy(broker().port);
  const { store } = createStore(`redis://127.0.0.1:${proxy.port}`);
  closing.push(proxy, store);
  await store.change([{ key: "answered", by: 1 }], NOW, NEVER_ABORTED);
  const cut = proxy.cutAnswer({
    request: (bytes) => new TextDecoder().decode(bytes).includes("unanswered"),
  });
  await assert.rejects(store.change([{ key: "unanswered", by: 1 }], NOW, NEVER_ABORTED), {
    code: "publish_uncertain",
  });
  await cut;
});

redisTest("a close ends the calls that wait for the server", async (_, closing) => {
  const proxy = await startProxy(broker().port);
  closing.push(proxy);
  proxy.refuse();
  const { store } = createStore(`redis://127.0.0.1:${proxy.port}`);
  const ended = assert.rejects(store.put([timer("a")], NEVER_ABORTED), /the companion is closed/);
  await store.close();
  await ended;
});

redisTest("the rights that the documentation names are enough", async (server, closing) => {
  const rights = "+@read +@write +@scripting +echo ~{bq:companion}:*".split(" ");
  await server.text("ACL", "SETUSER", "narrow", "on", ">secret", ...rights);
  const { store } = createStore(broker().url, {
    credentials: { username: "narrow", password: "secret" },
    clientOptions: { enableReadyCheck: false },
  });
  closing.push(store);
  await store.put([timer("a")], NEVER_ABORTED);
  await store.remove((await store.claim(claimOf(), NEVER_ABORTED)).timers, NEVER_ABORTED);
  const counts = [{ queue: "q", minuteMs: NOW, handled: 1, failed: 0 }];
  await store.report({ id: "w", row: "{}", nowMs: NOW, untilMs: NOW + 1, counts }, NEVER_ABORTED);
  assert.deepEqual(await store.queues(NEVER_ABORTED), []);
});

redisTest("a wrong login fails without a wait", async (_, closing) => {
  const { store } = createStore(broker().url, { credentials: { username: "none", password: "x" } });
  closing.push(store);
  await assert.rejects(store.put([timer("a")], NEVER_ABORTED), {
    code: "connection",
    message: /WRONGPASS/,
  });
});

redisTest(
  "a full server refuses a timer, and still lets the others leave",
  async (server, closing) => {
    const { store } = createStore(broker().url);
    closing.push(store, { close: () => server.text("CONFIG", "SET", "maxmemory", "0") });
    await store.put([timer("a")], NEVER_ABORTED);
    await server.text("CONFIG", "SET", "maxmemory", "1");
    await assert.rejects(store.put([timer("b")], NEVER_ABORTED), {
      code: "connection",
      message: /OOM/,
    });
    await store.setPause("q", "", NEVER_ABORTED);
    const report = { id: "w", row: "{}", nowMs: NOW, untilMs: NOW + 1, counts: [] };
    assert.deepEqual(await store.report(report, NEVER_ABORTED), ["q"]);
    await store.put([timer("b")], NEVER_ABORTED, true);
    const swap = { expected: null, timers: [timer("c")] };
    await assert.rejects(store.swap([swap], NEVER_ABORTED), { message: /OOM/ });
    assert.deepEqual(await store.swap([swap], NEVER_ABORTED, true), [true]);
    assert.deepEqual(await store.change([{ key: "crashes", by: 1 }], NOW, NEVER_ABORTED), [1]);
    await store.postpone([timer("a")], 0, NEVER_ABORTED);
    const { timers } = await store.claim(claimOf(), NEVER_ABORTED);
    assert.deepEqual(timers.map(({ id }) => id), ["a", "b", "c"]);
    await store.remove(timers, NEVER_ABORTED);
    assert.deepEqual(await store.queues(NEVER_ABORTED), []);
  },
);

redisTest("it warns of a server that may evict timers", async (server, closing) => {
  const policy = (name: string): Promise<string> =>
    server.text("CONFIG", "SET", "maxmemory-policy", name);
  const events: BabelQueueEvent[] = [];
  const companion = redisCompanion(broker().url);
  const bq = new BabelQueue(memory(), { companion, onEvent: (event) => void events.push(event) });
  closing.push(bq, { close: () => policy("noeviction") });
  await policy("allkeys-lru");
  await bq.publish(URN, {}, DAY);
  await eventually(() =>
    events.some((event) =>
      event.type === "warning" && event.code === "eviction" &&
      /companion.*timers/.test(event.message)
    )
  );
});

test("redisCompanion refuses wrong options, and those that only a transport has", () => {
  const url = "redis://127.0.0.1:1";
  const wrong: [Parameters<typeof redisCompanion>, RegExp][] = [
    [["http://127.0.0.1:1"], /url/],
    [[url, { keyPrefix: "" }], /keyPrefix/],
    [[url, { keyPrefix: "a{}" }], /hash tag/],
    [[url, { name: 7 as never }], /name/],
    [[url, { layout: "zset" } as never], /layout/],
    [[`${url}?unknown=1`], /unknown key/],
    [[{ sendCommand: () => {} } as never], /version 5/],
    [[{ call: () => Promise.resolve(null) }, { minReplicas: 1 }], /'client' and 'minReplicas'/],
  ];
  for (const [given, message] of wrong) {
    assert.throws(() => redisCompanion(...given), { code: "invalid_option", message });
  }
});

redisTest("a scrape is three calls, whatever the number of timers", async (server, closing) => {
  let calls = 0;
  const call = (args: readonly (string | Uint8Array)[]): Promise<never> => {
    // The checks of the environment run beside it.
    if (args.some((one) => String(one).includes("scraped"))) calls++;
    return server.call(...args) as Promise<never>;
  };
  const bq = clientOn(memory({ like: redis(broker().url) }), redisCompanion({ client: { call } }));
  closing.push(bq);
  await assertScrapeCost(bq, "scraped", { count: () => calls, requests: 3, delayMs: DAY.delayMs });
});

redisTest("a resent swap reports success, and writes nothing again", async (_, closing) => {
  const made = clientOf({ broker: broker(), client: "ioredis", layout: "zset" });
  closing.push(made);
  const { store } = createStore(made.given);
  closing.push({ close: () => store.close?.() });
  const swap = { expected: null, timers: [timer("job"), timer("message")] };
  await store.swap!([swap], NEVER_ABORTED);
  await store.remove([timer("message")], NEVER_ABORTED);

  assert.deepEqual(await store.swap!([swap], NEVER_ABORTED), [true]);

  assert.deepEqual(await store.list("q", { max: 9 }, NEVER_ABORTED), [timer("job")]);
});
