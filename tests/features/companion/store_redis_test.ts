/**
 * Tests the companion store on a real Redis (`transports/redis/companion/`): the shared store
 * tests, its options, its keys, and server failures.
 *
 * A _timer_ is a delayed message in the store. The client kind `own` means that the store opens its
 * own connection.
 *
 * @module
 * @level quick
 * @portable long
 */

import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import { companionAdmin, defineCompanion } from "@bq/core/companion";
import type { Transport } from "@bq/core/transport";
import { redis, redisCompanion } from "@bq/redis";
import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { encodeTimer } from "../../../features/companion/timers/timer.ts";
import { spareIdOf } from "../../../features/companion/timers/versions.ts";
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
const DUE_IN_A_DAY = { delayMs: 86_400_000, cancelable: true };

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

for (const client of ["own", "node-redis"] as const) {
  testStore(`Redis, ${client}`, () => {
    const { given, close } = clientOf({ broker: broker(), client, layout: "zset" });
    const keyPrefix = crypto.randomUUID();
    return { newStore: () => createStore({ ...given, keyPrefix }).store, close };
  }, { ignore });
}

/** Registers a test on an empty server. Afterwards, closes `toClose` in reverse order. */
function redisTest(
  name: string,
  work: (server: RespClient, toClose: { close(): unknown }[]) => Promise<void>,
): void {
  test(`Redis companion: ${name}`, async () => {
    const server = await RespClient.connect(broker().port);
    const toClose: { close(): unknown }[] = [server];
    try {
      await server.text("FLUSHALL");
      await work(server, toClose);
    } finally {
      for (const resource of toClose.toReversed()) await resource.close();
    }
  }, { ignore });
}

function createClient(transport: Transport, companion: BabelQueueOptions["companion"]): BabelQueue {
  return new BabelQueue(transport, { companion: companion!, deadLetter: true, onEvent: () => {} });
}

async function keysOf(server: RespClient): Promise<string[]> {
  const keys = await server.text("EVAL", "return table.concat(redis.call('KEYS', '*'), ' ')", "0");
  return keys.split(" ").filter(Boolean).sort();
}

for (const kind of ["ioredis", "iovalkey", "node-redis", "@db/redis", "raw"] as const) {
  redisTest(`close() leaves the user's ${kind} client open`, async (_, toClose) => {
    const userClient = clientOf({ broker: broker(), client: kind, layout: "zset" });
    toClose.push(userClient);
    const client = userClient.given.client!;
    const first = createClient(redis({ client }), true);
    const id = await first.publish(URN, {}, DUE_IN_A_DAY).finally(() => first.close());

    const second = createClient(redis({ client }), redisCompanion(client, { name: "mailer" }));
    toClose.push(second);
    assert.equal(await second.cancel(id), true);
  });
}

for (const query of ["", "/3?laravel=1", "?layout=zset&prefix=shop:", "?keyPrefix=app:"]) {
  redisTest(
    `redisCompanion(url) shares the timers of 'companion: true', with the URL suffix '${query}'`,
    async (_, toClose) => {
      const url = broker().url + query;
      const builtIn = createClient(redis(url), true);
      const explicit = createClient(redis(url), redisCompanion(url));
      toClose.push(builtIn, explicit);
      const id = await builtIn.publish(URN, {}, DUE_IN_A_DAY);
      assert.equal(await explicit.cancel(id), true);
    },
  );
}

redisTest(
  "a cancelable publish takes one round trip, even if it replaces another client's version",
  async (_, toClose) => {
    for (const version of [1, 2]) {
      const { store } = createStore(broker().url);
      const steps: string[] = [];
      const record = <T>(name: string, call: Promise<T>): Promise<T> => {
        steps.push(name);
        return call.finally(() => steps.push("reply"));
      };
      const [find, replace] = [store.find.bind(store), store.replace.bind(store)];
      store.find = (...args) => record("find", find(...args));
      store.replace = (...args) => record("replace", replace(...args));
      const bq = createClient(memory(), defineCompanion(store));
      toClose.push(bq);

      await bq.publish(URN, { version }, { ...DUE_IN_A_DAY, messageId: "a" });
      assert.deepEqual(steps, ["replace", "reply"]);
    }
  },
);

/** The timer id of the message `a` on the memory transport. */
const MAIN_ID = "memory: a";

for (const [where, id] of [["main", MAIN_ID], ["spare", spareIdOf(MAIN_ID)]] as const) {
  redisTest(
    `a body with another layout under the ${where} id admits only its own URN`,
    async (_, toClose) => {
      const { store } = createStore(broker().url);
      const bq = createClient(memory(), defineCompanion(store));
      toClose.push(bq);
      const envelope = { meta: { id: "a", schema_version: 1 }, trace_id: "t", data: {}, job: URN };
      const message = { body: new TextEncoder().encode(JSON.stringify(envelope)) };
      const data = encodeTimer({ queue: "default", dueAtMs: NOW, message });
      await store.put([timer(id, { data })], NEVER_ABORTED);

      const options = { ...DUE_IN_A_DAY, messageId: "a" };
      await assert.rejects(bq.publish(`${URN}er`, {}, options), /is waiting under its id/);
      assert.equal((await bq.size()).timers, 0);
      await bq.publish(URN, {}, options);
      assert.equal((await bq.size()).timers, 1);
    },
  );
}

redisTest(
  "timers are shared between layouts, but not between queue prefixes",
  async (_, toClose) => {
    const clientWith = (query: string) => createClient(redis(broker().url + query), true);
    const publisher = clientWith("");
    const otherLayout = clientWith("?laravel=1");
    const otherPrefix = clientWith("?laravel=1&prefix=shop:");
    toClose.push(publisher, otherLayout, otherPrefix);

    await publisher.publish(URN, {}, DUE_IN_A_DAY);

    assert.equal((await publisher.size()).timers, 1);
    assert.equal((await otherLayout.size()).timers, 1);
    assert.equal((await otherPrefix.size()).timers, 0);
  },
);

redisTest(
  "`keyPrefix` becomes the keys' hash tag, unless it already contains a hash tag",
  async (server, toClose) => {
    const { url } = broker();
    const withoutTag = redisCompanion(`${url}?key_prefix=a`);
    const withTag = redisCompanion({ url, keyPrefix: "b:{c}" });
    for (const companion of [withoutTag, withTag]) {
      const bq = createClient(memory(), companion);
      toClose.push(bq);
      await (await companionAdmin(bq)).pause("orders");
    }
    assert.deepEqual(await keysOf(server), ["b:{c}:pauses", "{a}:pauses"]);
  },
);

redisTest("every key expires, except the keys of timers and pauses", async (server, toClose) => {
  const { store } = createStore(broker().url, { keyPrefix: "p" });
  toClose.push(store);
  await store.put([timer("a")], NEVER_ABORTED);
  await store.claim(claimOf(), NEVER_ABORTED);
  await store.setPause("q", "", NEVER_ABORTED);
  await store.change([{ key: "k", by: 1 }], NOW, NEVER_ABORTED);
  const counts = [{ queue: "q", minuteMs: NOW, handled: 1, failed: 0 }];
  await store.report({ id: "w", row: "{}", nowMs: NOW, untilMs: NOW + 1, counts }, NEVER_ABORTED);

  const keysWithoutExpiry = [];
  for (const key of await keysOf(server)) {
    if (await server.text("PTTL", key) === "-1") keysWithoutExpiry.push(key.slice("{p}:".length));
  }
  assert.deepEqual(keysWithoutExpiry, ["claimed", "due:q", "pauses", "queues", "timers"]);

  // Removing the last timer deletes all the timer keys.
  await store.remove([timer("a")], NEVER_ABORTED);
  assert.deepEqual(
    (await keysOf(server)).map((key) => key.slice("{p}:".length)),
    ["counter:k", "minutes:q", "pauses", "worker_ends", "workers"],
  );
});

for (
  const { when, connectsFirst } of [
    { when: "before the first call", connectsFirst: false },
    { when: "after a successful call", connectsFirst: true },
  ]
) {
  redisTest(
    `in an outage that starts ${when}, an aborted call names the cause and is never sent`,
    async (_, toClose) => {
      const proxy = await startProxy(broker().port);
      const { store } = createStore(`redis://127.0.0.1:${proxy.port}`);
      toClose.push(proxy, store);
      if (connectsFirst) await store.count("q", NEVER_ABORTED);
      proxy.refuse();
      // Wait until the store notices the outage, because it would still send an earlier call.
      await eventually(() =>
        assert.rejects(
          store.count("q", AbortSignal.timeout(50)),
          /Cannot (reach|connect to) Redis: ./,
        )
      );

      const controller = new AbortController();
      const abortedPut = store.put([timer("late")], controller.signal);
      const waitingPut = store.put([timer("a")], NEVER_ABORTED);
      controller.abort();
      await assert.rejects(abortedPut, {
        code: "connection",
        message: /Cannot (reach|connect to) Redis/,
      });

      proxy.resume();
      await waitingPut;
      assert.deepEqual(await store.list("q", { max: 9 }, NEVER_ABORTED), [timer("a")]);
    },
  );
}

redisTest("put() rejects with publish_uncertain if its reply is lost", async (_, toClose) => {
  const proxy = await startProxy(broker().port);
  const { store } = createStore(`redis://127.0.0.1:${proxy.port}`);
  toClose.push(proxy, store);
  await store.put([timer("a")], NEVER_ABORTED);
  const cut = proxy.cutAnswer({
    request: (bytes) => new TextDecoder().decode(bytes).includes("unanswered"),
  });
  await assert.rejects(store.put([timer("unanswered")], NEVER_ABORTED), {
    code: "publish_uncertain",
  });
  await cut;
  // The server did store the second timer.
  assert.equal((await store.count("q", NEVER_ABORTED)).count, 2);
});

redisTest("change() rejects with publish_uncertain if its reply is lost", async (_, toClose) => {
  const proxy = await startProxy(broker().port);
  const { store } = createStore(`redis://127.0.0.1:${proxy.port}`);
  toClose.push(proxy, store);
  await store.change([{ key: "answered", by: 1 }], NOW, NEVER_ABORTED);
  const cut = proxy.cutAnswer({
    request: (bytes) => new TextDecoder().decode(bytes).includes("unanswered"),
  });
  await assert.rejects(store.change([{ key: "unanswered", by: 1 }], NOW, NEVER_ABORTED), {
    code: "publish_uncertain",
  });
  await cut;
});

redisTest(
  "put() rejects with publish_uncertain if the user's client resends it to a full server",
  async (server, toClose) => {
    const proxy = await startProxy(broker().port);
    const client = new Redis(proxy.port, "127.0.0.1", { retryStrategy: () => 10 });
    client.on("error", () => {});
    const { store } = createStore({ client });
    const setMaxMemory = (bytes: number) => server.call("CONFIG", "SET", "maxmemory", bytes);
    toClose.push(proxy, { close: () => client.disconnect() }, store);
    toClose.push({ close: () => setMaxMemory(0) });
    await store.put([timer("a")], NEVER_ABORTED);

    // The first attempt is stored. The client cannot reconnect until the server is full.
    const cut = proxy.cutAnswer({
      request: (bytes) => new TextDecoder().decode(bytes).includes("unanswered"),
    });
    const rejected = assert.rejects(store.put([timer("unanswered")], NEVER_ABORTED), {
      code: "publish_uncertain",
      message: /OOM/,
    });
    await cut;
    proxy.stall();
    await setMaxMemory(1);
    proxy.resume();
    await rejected;
    assert.equal((await store.count("q", NEVER_ABORTED)).count, 2);

    // Without an interruption, the same refusal is a certain failure.
    await assert.rejects(store.put([timer("b")], NEVER_ABORTED), { code: "connection" });
  },
);

redisTest("close() rejects a call that is waiting for the server", async (_, toClose) => {
  const proxy = await startProxy(broker().port);
  toClose.push(proxy);
  proxy.refuse();
  const { store } = createStore(`redis://127.0.0.1:${proxy.port}`);
  const putRejected = assert.rejects(
    store.put([timer("a")], NEVER_ABORTED),
    /the companion is closed/,
  );
  await store.close();
  await putRejected;
});

redisTest("the store works with only the documented ACL permissions", async (server, toClose) => {
  const permissions = "+@read +@write +@scripting +echo ~{bq:companion}:*".split(" ");
  await server.text("ACL", "SETUSER", "narrow", "on", ">secret", ...permissions);
  const { store } = createStore(broker().url, {
    credentials: { username: "narrow", password: "secret" },
    clientOptions: { enableReadyCheck: false },
  });
  toClose.push(store);
  await store.put([timer("a")], NEVER_ABORTED);
  await store.replace([{ timer: timer("b"), otherId: "c", bodyStart: "" }], NEVER_ABORTED);
  await store.remove((await store.claim(claimOf(), NEVER_ABORTED)).timers, NEVER_ABORTED);
  const counts = [{ queue: "q", minuteMs: NOW, handled: 1, failed: 0 }];
  await store.report({ id: "w", row: "{}", nowMs: NOW, untilMs: NOW + 1, counts }, NEVER_ABORTED);
  assert.deepEqual(await store.queues(NEVER_ABORTED), []);
});

redisTest(
  "put() rejects on wrong credentials, instead of waiting for a connection",
  async (_, toClose) => {
    const { store } = createStore(broker().url, {
      credentials: { username: "none", password: "x" },
    });
    toClose.push(store);
    await assert.rejects(store.put([timer("a")], NEVER_ABORTED), {
      code: "connection",
      message: /WRONGPASS/,
    });
  },
);

redisTest(
  "a full server refuses new timers, but stored timers can still be claimed and removed",
  async (server, toClose) => {
    const { store } = createStore(broker().url);
    toClose.push(store, { close: () => server.text("CONFIG", "SET", "maxmemory", "0") });
    await store.put([timer("a")], NEVER_ABORTED);

    await server.text("CONFIG", "SET", "maxmemory", "1");
    await assert.rejects(store.put([timer("b")], NEVER_ABORTED), {
      code: "connection",
      message: /OOM/,
    });

    // Pauses and worker reports still work.
    await store.setPause("q", "", NEVER_ABORTED);
    const report = { id: "w", row: "{}", nowMs: NOW, untilMs: NOW + 1, counts: [] };
    assert.deepEqual(await store.report(report, NEVER_ABORTED), ["q"]);

    // A new timer is accepted only with `evenIfFull`.
    const evenIfFull = true;
    await store.put([timer("b")], NEVER_ABORTED, evenIfFull);
    const swap = { expected: null, timers: [timer("c")] };
    await assert.rejects(store.swap([swap], NEVER_ABORTED), { message: /OOM/ });
    assert.deepEqual(await store.swap([swap], NEVER_ABORTED, evenIfFull), [true]);
    const entries = [{ timer: timer("c", { version: "v2" }), otherId: "d", bodyStart: "" }];
    await store.remove([timer("c")], NEVER_ABORTED);
    await assert.rejects(store.replace(entries, NEVER_ABORTED), { message: /OOM/ });
    assert.equal((await store.replace(entries, NEVER_ABORTED, evenIfFull))[0]!.isStored, true);

    // Counters still work, and the stored timers can be drained.
    assert.deepEqual(await store.change([{ key: "crashes", by: 1 }], NOW, NEVER_ABORTED), [1]);
    await store.postpone([timer("a")], 0, NEVER_ABORTED);
    const { timers } = await store.claim(claimOf(), NEVER_ABORTED);
    assert.deepEqual(timers.map(({ id }) => id), ["a", "b", "c"]);
    await store.remove(timers, NEVER_ABORTED);
    assert.deepEqual(await store.queues(NEVER_ABORTED), []);
  },
);

const UNUSED_URL = "redis://127.0.0.1:1";
const INVALID_ARGUMENTS: {
  what: string;
  args: Parameters<typeof redisCompanion>;
  message: RegExp;
}[] = [
  { what: "an HTTP URL", args: ["http://127.0.0.1:1"], message: /url/ },
  { what: "an empty `keyPrefix`", args: [UNUSED_URL, { keyPrefix: "" }], message: /keyPrefix/ },
  { what: "an empty hash tag", args: [UNUSED_URL, { keyPrefix: "a{}" }], message: /hash tag/ },
  { what: "a number for `name`", args: [UNUSED_URL, { name: 7 as never }], message: /name/ },
  {
    what: "the transport option `layout`",
    args: [UNUSED_URL, { layout: "zset" } as never],
    message: /layout/,
  },
  { what: "an unknown URL parameter", args: [`${UNUSED_URL}?unknown=1`], message: /unknown key/ },
  {
    what: "a node-redis client older than version 5",
    args: [{ sendCommand: () => {} } as never],
    message: /version 5/,
  },
  {
    what: "`minReplicas` with the user's client",
    args: [{ call: () => Promise.resolve(null) }, { minReplicas: 1 }],
    message: /'client' and 'minReplicas'/,
  },
];

for (const { what, args, message } of INVALID_ARGUMENTS) {
  test(`redisCompanion() throws invalid_option for ${what}`, () => {
    assert.throws(() => redisCompanion(...args), { code: "invalid_option", message });
  });
}

redisTest(
  "a metrics scrape takes three calls, regardless of the number of timers",
  async (server, toClose) => {
    let calls = 0;
    const call = (args: readonly (string | Uint8Array)[]): Promise<never> => {
      // Count only the calls for this queue, because the environment checks run concurrently.
      if (args.some((arg) => String(arg).includes("scraped"))) calls++;
      return server.call(...args) as Promise<never>;
    };
    const bq = createClient(
      memory({ like: redis(broker().url) }),
      redisCompanion({ client: { call } }),
    );
    toClose.push(bq);
    await assertScrapeCost(bq, "scraped", {
      count: () => calls,
      requests: 3,
      delayMs: DUE_IN_A_DAY.delayMs,
    });
  },
);

redisTest(
  "a resent swap() reports success, and does not write its timers again",
  async (_, toClose) => {
    const userClient = clientOf({ broker: broker(), client: "ioredis", layout: "zset" });
    toClose.push(userClient);
    const { store } = createStore(userClient.given);
    toClose.push({ close: () => store.close?.() });
    const swap = { expected: null, timers: [timer("job"), timer("message")] };
    await store.swap([swap], NEVER_ABORTED);
    await store.remove([timer("message")], NEVER_ABORTED);

    assert.deepEqual(await store.swap([swap], NEVER_ABORTED), [true]);

    assert.deepEqual(await store.list("q", { max: 9 }, NEVER_ABORTED), [timer("job")]);
  },
);

redisTest(
  "a large swap() or replace() uses only requests of at most 3,999 arguments",
  async (_, toClose) => {
    const client = new Redis(broker().url);
    toClose.push({ close: () => client.quit() });
    let requestSizes: number[] = [];
    const sendCommand = client.sendCommand.bind(client);
    client.sendCommand = (command, ...rest) => {
      if (/^eval/i.test(command.name)) requestSizes.push(1 + command.args.length);
      return sendCommand(command, ...rest);
    };
    const { store } = createStore({ client });
    toClose.push({ close: () => store.close?.() });
    const ids = Array.from({ length: 1_000 }, (_, index) => `${index}`);
    await store.put([timer("700", { version: "taken" })], NEVER_ABORTED);

    const swaps = ids.map((id) => ({ expected: null, timers: [timer(id), timer(`${id}+`)] }));
    assert.deepEqual(await store.swap(swaps, NEVER_ABORTED), ids.map((id) => id !== "700"));
    await store.replace(
      ids.map((id) => ({ timer: timer(`new ${id}`, { queue: id }), otherId: "x", bodyStart: "" })),
      NEVER_ABORTED,
    );
    assert.equal((await store.queues(NEVER_ABORTED)).length, 1_001);
    await store.remove(ids.map((id) => timer(`new ${id}`, { queue: id })), NEVER_ABORTED);
    assert.equal((await store.queues(NEVER_ABORTED)).length, 1);
    assert.ok(requestSizes.length > 3 && Math.max(...requestSizes) <= 3_999, `${requestSizes}`);

    // One swap is atomic, so it must be one request.
    requestSizes = [];
    const timers = ids.map((id) => timer(`part ${id}`));
    assert.deepEqual(await store.swap([{ expected: null, timers }], NEVER_ABORTED), [true]);
    assert.equal(requestSizes.length, 1);
    assert.ok(requestSizes[0]! <= 3_999, `the request has ${requestSizes[0]} arguments`);
  },
);
