/**
 * Tests the `idempotent` plugin (`features/idempotency/plugin.ts` and `claims.ts`), and
 * `redisStore` on a fake client.
 *
 * Before a handler runs, the plugin _claims_ the message's id: it takes a lock that expires after a
 * _lease_. On success it replaces the claim with a _mark_, the record that the message was handled.
 * A skipped duplicate counts as `handled`, and a deferred message as `released`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { DeferError } from "@bq/core";
import type { FakeClock } from "@bq/core/testing";
import { bytes } from "../../fixtures/bytes.ts";
import {
  type ClaimingStore,
  idempotent,
  type IdempotentOptions,
  InMemoryStore,
  redisStore,
} from "../../../features/idempotency/mod.ts";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  type ClientFixture,
  envelope,
  latch,
  META,
  NO_COUNTS,
  URN,
  withClient,
} from "../../fixtures/client.ts";

/** The `meta.id` of `BODY`. */
const ID = "6f1c2a3e-0000-4000-8000-000000000001";
const BODY = envelope({});

interface Setup extends ClientFixture {
  readonly store: InMemoryStore;
  /** The `ctx.attempt` of each run of the handler. */
  readonly attempts: number[];
  /** Publishes a body, by default `BODY`, and then calls `receive`. */
  deliver(body?: string): Promise<Record<string, number>>;
  /** Consumes the messages that are due, and returns the counts of their outcomes. */
  receive(): Promise<Record<string, number>>;
}

/** Runs `work` on a client with the plugin and one handler. The store uses the client's clock. */
async function withPlugin(
  options: IdempotentOptions & {
    readonly handler?: (clock: FakeClock) => unknown;
    readonly wrapStore?: (store: InMemoryStore) => ClaimingStore;
    readonly maxAttempts?: number;
  },
  work: (setup: Setup) => Promise<void>,
): Promise<void> {
  const { handler, wrapStore, maxAttempts = 3, ...rest } = options;
  await withClient({ maxAttempts, deadLetter: true, concurrency: 2 }, async (fixture) => {
    const { bq, clock } = fixture;
    const store = new InMemoryStore({ clock });
    const attempts: number[] = [];
    bq.use(idempotent(wrapStore?.(store) ?? store, { clock, ...rest }));
    bq.handle(URN, async (_, ctx) => {
      attempts.push(ctx.attempt);
      await handler?.(clock);
    });
    const receive = async (): Promise<Record<string, number>> => ({
      ...await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock),
    });
    const deliver = async (body = BODY): Promise<Record<string, number>> => {
      await bq.publishRaw("shop", bytes(body));
      return await receive();
    };
    await work({ ...fixture, store, attempts, deliver, receive });
  });
}

/** Returns a store that delegates to `store`, except for the given methods. */
function withMethods(
  store: InMemoryStore,
  methods: Partial<ClaimingStore>,
): ClaimingStore {
  return {
    seen: (id) => store.seen(id),
    remember: (id, ttlMs) => store.remember(id, ttlMs),
    forget: (id) => store.forget(id),
    claim: (id, token, leaseMs) => store.claim(id, token, leaseMs),
    extend: (id, token, leaseMs) => store.extend(id, token, leaseMs),
    release: (id, token) => store.release(id, token),
    ...methods,
  };
}

const rejectAsStoreDown = (): Promise<never> => Promise.reject(new Error("store down"));

test("a duplicate is acknowledged without a run and passed to onDuplicate, until its id is forgotten", async () => {
  const duplicates: string[] = [];
  const onDuplicate = (ctx: { readonly messageId: string }): void => {
    duplicates.push(ctx.messageId);
    throw new Error("ignored");
  };
  await withPlugin({ onDuplicate }, async ({ deliver, attempts, store }) => {
    for (let n = 0; n < 3; n++) assert.deepEqual(await deliver(), { ...NO_COUNTS, handled: 1 });
    assert.deepEqual(attempts, [1]);
    assert.deepEqual(duplicates, [ID, ID]);

    store.forget(ID);
    await deliver();
    assert.deepEqual(attempts, [1, 1]);
  });
});

test("a duplicate is skipped within ttlMs, and runs after it", async () => {
  await withPlugin({ ttlMs: 60_000 }, async ({ deliver, attempts, clock }) => {
    await deliver();
    await clock.advance(59_000);
    await deliver();
    assert.deepEqual(attempts, [1]);
    await clock.advance(2_000);
    await deliver();
    assert.deepEqual(attempts, [1, 1]);
  });
});

// Contract: C216.
test("a failed attempt releases its claim, so that retries and a later delivery can run", async () => {
  let shouldFail = true;
  const handler = (): void => {
    if (shouldFail) throw new Error("boom");
  };
  await withPlugin({ handler }, async ({ deliver, receive, attempts, store }) => {
    assert.deepEqual(await deliver(), { ...NO_COUNTS, failed: 1, retried: 1 });
    assert.deepEqual(await receive(), { ...NO_COUNTS, failed: 1, retried: 1 });
    assert.deepEqual(await receive(), { ...NO_COUNTS, failed: 1, deadLettered: 1 });
    assert.deepEqual(attempts, [1, 2, 3]);
    assert.equal(store.size, 0);

    // The dead-lettered message is published again, and now succeeds.
    shouldFail = false;
    await deliver();
    await receive();
    assert.deepEqual(attempts, [1, 2, 3, 1]);
    assert.equal(store.seen(ID), true);
  });
});

// Contract: C216.
test("a message that another worker has claimed is deferred without using an attempt, and skipped once it is marked", async () => {
  await withPlugin(
    { maxAttempts: 1 },
    async ({ deliver, receive, attempts, store, clock, seen }) => {
      store.claim(ID, "another", 60_000);
      assert.deepEqual(await deliver(), { ...NO_COUNTS, released: 1 });
      for (let n = 0; n < 6; n++) {
        await clock.advance(5_000);
        assert.deepEqual(await receive(), { ...NO_COUNTS, released: 1 });
      }

      // The other worker finishes.
      store.remember(ID);
      await clock.advance(5_000);
      assert.deepEqual(await receive(), { ...NO_COUNTS, handled: 1 });
      assert.deepEqual(attempts, []);

      // The first delivery and six redeliveries each waited for the default `deferMs` of 5 s.
      const waits = seen.of("released").map(({ delayMs, attempt }) => ({ delayMs, attempt }));
      assert.deepEqual(waits, Array(7).fill({ delayMs: 5_000, attempt: 1 }));
      assert.equal(seen.of("deferred").length, 7);
      assert.match(
        String(seen.of("deferred")[0]?.error),
        /another delivery of the same message holds the idempotency claim/,
      );
    },
  );
});

test("a message that a dead worker has claimed runs as soon as the lease expires", async () => {
  await withPlugin(
    { maxAttempts: 1 },
    async ({ deliver, receive, attempts, store, clock, seen }) => {
      store.claim(ID, "dead", 7_000);
      await deliver();
      await clock.advance(5_000);
      await receive();
      assert.deepEqual(attempts, []);

      // Only 2 s of the lease remain, so the second deferral is shorter than `deferMs`.
      await clock.advance(2_001);
      await receive();
      assert.deepEqual(attempts, [1]);
      assert.equal(seen.of("released").length, 2);
      const delayMs = seen.of("released")[1]?.delayMs ?? 0;
      assert.ok(delayMs <= 2_000, `the second deferral was for ${delayMs} ms`);
    },
  );
});

test("a claim is extended for as long as its handler runs", async () => {
  const handlerGate = latch();
  await withPlugin(
    { leaseMs: 3_000, handler: () => handlerGate.opened },
    async ({ bq, clock, store, attempts, seen }) => {
      await bq.publishRaw("shop", bytes(BODY));
      const working = bq.consume({ waitMs: 0 });
      // The handler runs for ten leases. The claim is extended every second, so at least 2 s of it
      // should always remain. The bound leaves a margin.
      for (let n = 0; n < 60; n++) {
        await clock.advance(500);
        if (attempts.length === 0) continue;
        const result = store.claim(ID, "another", 1);
        assert.ok(result.kind === "inProgress" && result.forMs >= 1_500, JSON.stringify(result));
      }

      handlerGate.open();
      await advanceUntilSettled(working, clock);
      assert.equal(store.seen(ID), true);
      assert.equal(attempts.length, 1);
      assert.equal(seen.of("handled").length, 1);
    },
  );
});

test("two concurrent deliveries of a message in one worker run the handler once", async () => {
  const handlerGate = latch();
  await withPlugin(
    { handler: () => handlerGate.opened },
    async ({ bq, clock, attempts, seen, receive }) => {
      for (let n = 0; n < 2; n++) await bq.publishRaw("shop", bytes(BODY));
      const working = bq.consume({ waitMs: 0 });
      await clock.advance(0);
      await seen.waitFor("released");
      handlerGate.open();
      await advanceUntilSettled(working, clock);
      // The second delivery comes back after the default `deferMs`.
      await clock.advance(5_000);
      await receive();
      assert.deepEqual(attempts, [1]);
      assert.equal(seen.of("handled").length, 2);
    },
  );
});

test("a handler that defers releases its claim", async () => {
  let isFirstRun = true;
  const handler = (): void => {
    if (!isFirstRun) return;
    isFirstRun = false;
    throw new DeferError(100, "not yet");
  };
  await withPlugin({ handler }, async ({ deliver, receive, attempts, clock }) => {
    await deliver();
    await clock.advance(100);
    await receive();
    assert.deepEqual(attempts, [1, 1]);
  });
});

test("a message with a blank id runs on every delivery, and is never claimed", async () => {
  const claimedIds: string[] = [];
  const wrapStore = (store: InMemoryStore): ClaimingStore =>
    withMethods(store, {
      claim: (id) => {
        claimedIds.push(id);
        return { kind: "done" };
      },
    });
  await withPlugin({ wrapStore }, async ({ deliver, attempts }) => {
    for (const id of ["", " ", "\\t\\n"]) {
      const meta = META.replace(ID, id);
      for (let n = 0; n < 2; n++) await deliver(envelope({ meta }));
    }
    // Each of the three ids was delivered twice.
    assert.equal(attempts.length, 3 * 2);
    assert.deepEqual(claimedIds, []);
  });
});

test("if the store is down, a message waits for its claim without using an attempt (C210)", async () => {
  let calls = 0;
  const wrapStore = (store: InMemoryStore): ClaimingStore =>
    withMethods(store, {
      claim(...args) {
        calls++;
        return calls <= 5 ? rejectAsStoreDown() : store.claim(...args);
      },
    });
  await withPlugin({ wrapStore, maxAttempts: 1 }, async ({ deliver, attempts, seen }) => {
    assert.deepEqual(await deliver(), { ...NO_COUNTS, handled: 1 });
    assert.deepEqual(attempts, [1]);
    assert.equal(seen.of("dependencyFailed").length, 5);
    assert.match(String(seen.of("dependencyFailed")[0]?.error), /Cannot claim .*store down/);
  });
});

test("a granted claim whose reply is lost counts as a store outage, and does not defer its own message", async () => {
  let calls = 0;
  const wrapStore = (store: InMemoryStore): ClaimingStore =>
    withMethods(store, {
      claim(...args) {
        const result = store.claim(...args);
        calls++;
        return calls === 1 ? new Promise(() => {}) : result;
      },
    });
  await withPlugin({ wrapStore, maxAttempts: 1 }, async ({ deliver, seen }) => {
    assert.deepEqual(await deliver(), { ...NO_COUNTS, handled: 1 });
    assert.match(String(seen.of("dependencyFailed")[0]?.error), /10000 ms \(storeTimeoutMs\)/);
  });
});

for (
  const { what, refusal } of [
    { what: "PostgreSQL cannot encode", refusal: { code: "22P05" } },
    {
      what: "MySQL cannot encode",
      refusal: { code: "ER_TRUNCATED_WRONG_VALUE_FOR_FIELD", sqlState: "HY000" },
    },
    {
      what: "Redis uses for another data type",
      refusal: { message: "WRONGTYPE Operation against a key holding the wrong kind of value" },
    },
  ]
) {
  test(`an id that ${what} fails its message instead of blocking the queue`, async () => {
    const error = Object.assign(new Error("refused"), refusal);
    const wrapStore = (store: InMemoryStore): ClaimingStore =>
      withMethods(store, {
        claim: (id, token, leaseMs) =>
          id === ID ? Promise.reject(error) : store.claim(id, token, leaseMs),
      });
    await withPlugin({ wrapStore, maxAttempts: 1 }, async ({ deliver }) => {
      assert.deepEqual(await deliver(), { ...NO_COUNTS, failed: 1, deadLettered: 1 });
      const nextBody = envelope({ meta: META.replace(ID, "next") });
      assert.deepEqual(await deliver(nextBody), { ...NO_COUNTS, handled: 1 });
    });
  });
}

test("if the mark cannot be written, the message still succeeds and onStoreError is called (C211)", async () => {
  const reported: unknown[] = [];
  const onStoreError = (id: string, error: unknown): void => {
    reported.push({ id, message: (error as Error).message });
    throw new Error("ignored");
  };
  const wrapStore = (store: InMemoryStore): ClaimingStore =>
    withMethods(store, { remember: rejectAsStoreDown });
  await withPlugin({ wrapStore, onStoreError }, async ({ deliver, seen }) => {
    assert.deepEqual(await deliver(), { ...NO_COUNTS, handled: 1 });
    assert.deepEqual(reported, [{ id: ID, message: "store down" }]);
    assert.equal(seen.of("failed").length, 0);
  });
});

test("if the claim cannot be released, the message fails with the handler's error and onStoreError is called", async () => {
  const reported: unknown[] = [];
  const wrapStore = (store: InMemoryStore): ClaimingStore =>
    withMethods(store, { release: rejectAsStoreDown });
  const options = {
    wrapStore,
    onStoreError: (id: string) => void reported.push(id),
    handler: () => {
      throw new Error("boom");
    },
  };
  await withPlugin({ ...options, maxAttempts: 1 }, async ({ deliver, seen }) => {
    await deliver();
    assert.deepEqual(reported, [ID]);
    assert.match(String(seen.of("failed")[0]?.error), /boom/);
  });
});

test("a claim is kept even if every other extension fails", async () => {
  const handlerGate = latch();
  let calls = 0;
  const wrapStore = (store: InMemoryStore): ClaimingStore =>
    withMethods(store, {
      extend(id, token, leaseMs) {
        calls++;
        return calls % 2 ? rejectAsStoreDown() : store.extend(id, token, leaseMs);
      },
    });
  await withPlugin(
    { wrapStore, leaseMs: 3_000, handler: () => handlerGate.opened },
    async ({ bq, clock, store, attempts }) => {
      await bq.publishRaw("shop", bytes(BODY));
      const working = bq.consume({ waitMs: 0 });
      for (let n = 0; n < 30; n++) {
        await clock.advance(500);
        if (attempts.length > 0) assert.equal(store.claim(ID, "another", 1).kind, "inProgress");
      }
      handlerGate.open();
      await advanceUntilSettled(working, clock);
      // An extension is due every second for 15 s, so the bound is loose.
      assert.ok(calls > 6, `extend() was called ${calls} times`);
    },
  );
});

test("a handler that has timed out keeps its claim until the lease expires, and its late success is marked", async () => {
  await withClient({ handlerTimeoutMs: 2_000, maxAttempts: 1 }, async ({ bq, clock, seen }) => {
    const store = new InMemoryStore({ clock });
    bq.use(idempotent(store, { clock, leaseMs: 3_000 }));
    const handlerGate = latch();
    bq.handle(URN, () => handlerGate.opened);
    await bq.publishRaw("shop", bytes(BODY));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(seen.of("failed").length, 1);
    assert.equal(store.claim(ID, "another", 1).kind, "inProgress");

    // The claim is no longer extended, so it expires.
    await clock.advance(6_000);
    assert.equal(store.claim(ID, "another", 60_000).kind, "claimed");

    // The handler finishes its work after all.
    handlerGate.open();
    await seen.waitFor("lateResult");
    assert.equal(store.seen(ID), true);
  });
});

for (
  const { what, store } of [
    { what: "null", store: null },
    { what: "undefined", store: undefined },
    { what: "an empty object", store: {} },
    { what: "a number", store: 7 },
    { what: "a string", store: "redis" },
    {
      what: "an object that supports only marks",
      store: { seen() {}, remember() {}, forget() {} },
    },
  ]
) {
  test(`idempotent() rejects ${what} as its store`, () => {
    assert.throws(() => idempotent(store as never), {
      code: "invalid_option",
      message: /^Cannot use this store: it does not implement .*claim\(\)/,
    });
  });
}

const INVALID_OPTIONS: readonly { readonly name: string; readonly value: unknown }[] = [
  { name: "ttlMs", value: -1 },
  { name: "ttlMs", value: NaN },
  { name: "ttlMs", value: Infinity },
  { name: "ttlMs", value: "1" },
  // A lease must be between 100 ms and 100 years.
  { name: "leaseMs", value: 0 },
  { name: "leaseMs", value: 99 },
  { name: "leaseMs", value: 4e15 },
  { name: "deferMs", value: 0 },
  { name: "storeTimeoutMs", value: 0 },
  { name: "onDuplicate", value: 1 },
  { name: "onStoreError", value: "x" },
  { name: "clock", value: {} },
  // There is no such option.
  { name: "ttl", value: 1 },
];

for (const { name, value } of INVALID_OPTIONS) {
  test(`idempotent() rejects the option ${name}: ${inspect(value)}`, () => {
    assert.throws(() => idempotent(new InMemoryStore(), { [name]: value }), {
      code: "invalid_option",
      message: new RegExp(`'${name}'`),
    });
  });
}

for (const options of [null, [], "x"]) {
  test(`idempotent() rejects ${inspect(options)} as its options`, () => {
    assert.throws(() => idempotent(new InMemoryStore(), options as never), {
      code: "invalid_option",
    });
  });
}

for (const client of [null, undefined, {}, "redis://", 7, { get() {} }]) {
  test(`redisStore() rejects ${inspect(client)} as its client`, () => {
    assert.throws(() => redisStore(client as never), {
      code: "invalid_option",
      message: /^Cannot use this Redis client/,
    });
  });
}

test("redisStore() rejects a prefix that is not a string", () => {
  const client = () => Promise.resolve("QUEUED");
  assert.throws(() => redisStore(client, { prefix: 7 as never }), /'prefix'/);
});

for (const reply of ["QUEUED", null, undefined, "", {}, NaN]) {
  test(`redisStore() fails a claim with 'connection' if the reply is ${inspect(reply)}`, async () => {
    const store = redisStore(() => Promise.resolve(reply));
    await assert.rejects(async () => await store.claim("m", "t", 1_000), { code: "connection" });
  });
}

// The claim script returns -2 when it grants a claim.
for (
  const { what, reply } of [
    { what: "a number", reply: -2 },
    { what: "a string", reply: "-2" },
    { what: "a bigint", reply: -2n },
    { what: "bytes", reply: bytes("-2") },
  ]
) {
  test(`redisStore() recognizes a granted claim whose reply arrives as ${what}`, async () => {
    const store = redisStore(() => Promise.resolve(reply));
    assert.deepEqual(await store.claim("m", "t", 1_000), { kind: "claimed" });
  });
}

// Contract: C217, C220.
test("redisStore() writes a mark with the same key and value as the Go SDK", async () => {
  const commands: (readonly string[])[] = [];
  const store = redisStore((command) => Promise.resolve(commands.push(command)));
  await store.remember("m");
  await store.remember("m", 500);
  await store.forget("m");
  assert.deepEqual(commands, [
    ["SET", "bq:idemp:m", "1"],
    ["SET", "bq:idemp:m", "1", "PX", "500"],
    ["GET", "bq:idemp:m@versions"],
    ["DEL", "bq:idemp:m"],
  ]);
});

// The handler uses 900 ms of its 1,000 ms timeout. The mark takes 500 ms, which must not count, so
// 100 ms remain for a middleware's work after the mark.
for (
  const { title, workAfterMarkMs, failures } of [
    { title: "a slow mark does not time out its handler", workAfterMarkMs: undefined, failures: 0 },
    {
      title: "a slow mark inside a middleware does not time out its handler",
      workAfterMarkMs: 50,
      failures: 0,
    },
    {
      title: "a middleware that overruns the timeout after a slow mark fails the attempt",
      workAfterMarkMs: 200,
      failures: 1,
    },
  ]
) {
  test(title, () =>
    withClient({ maxAttempts: 1 }, async ({ bq, clock, seen }) => {
      const store = new InMemoryStore({ clock });
      const remember = store.remember.bind(store);
      Object.assign(store, { remember: (id: string) => clock.sleep(500).then(() => remember(id)) });
      if (workAfterMarkMs) {
        bq.use({
          name: "log",
          handle: (_, next) => next().then(() => clock.sleep(workAfterMarkMs)),
        });
      }
      bq.use(idempotent(store, { clock }));
      bq.handle(URN, () => clock.sleep(900), { timeoutMs: 1_000 });
      const id = await bq.publish(URN, {});
      void bq.run();
      await clock.advance(3_000);
      assert.deepEqual(
        { failures: seen.of("failed").length, isMarked: store.seen(id) },
        { failures, isMarked: true },
      );
    }));
}
