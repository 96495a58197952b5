/**
 * The plugin on a client: what runs, what is deferred, what a store that does not answer does.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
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

const ID = "6f1c2a3e-0000-4000-8000-000000000001";
const B = envelope({});

interface Setup extends ClientFixture {
  readonly store: InMemoryStore;
  /** `attempt` of each run of the handler. */
  readonly runs: number[];
  /** Delivers the message and gives what became of it. */
  deliver(body?: string): Promise<Record<string, number>>;
  /** Receives what is due. */
  receive(): Promise<Record<string, number>>;
}

/** A client with the plugin and one handler, on a store whose clock is the client's. */
async function withPlugin(
  options: IdempotentOptions & {
    readonly handler?: (clock: FakeClock) => unknown;
    readonly around?: (store: InMemoryStore) => ClaimingStore;
    readonly maxAttempts?: number;
  },
  work: (setup: Setup) => Promise<void>,
): Promise<void> {
  const { handler, around, maxAttempts = 3, ...rest } = options;
  await withClient({ maxAttempts, deadLetter: true, concurrency: 2 }, async (fixture) => {
    const { bq, clock } = fixture;
    const store = new InMemoryStore({ clock });
    const runs: number[] = [];
    bq.use(idempotent(around?.(store) ?? store, { clock, ...rest }));
    bq.handle(URN, async (_, ctx) => {
      runs.push(ctx.attempt);
      await handler?.(clock);
    });
    const receive = async (): Promise<Record<string, number>> => ({
      ...await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock),
    });
    const deliver = async (body = B): Promise<Record<string, number>> => {
      await bq.publishRaw("shop", bytes(body));
      return await receive();
    };
    await work({ ...fixture, store, runs, deliver, receive });
  });
}

/** A store with some methods replaced. */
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

const down = (): Promise<never> => Promise.reject(new Error("store down"));

test("a duplicate is acknowledged without its handler, with an event", async () => {
  const duplicates: string[] = [];
  const onDuplicate = (ctx: { readonly messageId: string }): void => {
    duplicates.push(ctx.messageId);
    throw new Error("ignored");
  };
  await withPlugin({ onDuplicate }, async ({ deliver, runs, store }) => {
    for (let n = 0; n < 3; n++) assert.deepEqual(await deliver(), { ...NO_COUNTS, handled: 1 });
    assert.deepEqual(runs, [1]);
    assert.deepEqual(duplicates, [ID, ID]);
    store.forget(ID);
    await deliver();
    assert.deepEqual(runs, [1, 1]);
  });
});

test("the mark is kept for ttlMs", async () => {
  await withPlugin({ ttlMs: 60_000 }, async ({ deliver, runs, clock }) => {
    await deliver();
    await clock.advance(59_000);
    await deliver();
    assert.deepEqual(runs, [1]);
    await clock.advance(2_000);
    await deliver();
    assert.deepEqual(runs, [1, 1]);
  });
});

// Contract: C216.
test("a failure releases the message for its next attempt", async () => {
  let fails = true;
  const handler = (): void => {
    if (fails) throw new Error("boom");
  };
  await withPlugin({ handler }, async ({ deliver, receive, runs, store }) => {
    assert.deepEqual(await deliver(), { ...NO_COUNTS, failed: 1, retried: 1 });
    assert.deepEqual(await receive(), { ...NO_COUNTS, failed: 1, retried: 1 });
    assert.deepEqual(await receive(), { ...NO_COUNTS, failed: 1, deadLettered: 1 });
    assert.deepEqual(runs, [1, 2, 3]);
    assert.equal(store.size, 0);
    fails = false;
    await deliver();
    await receive();
    assert.deepEqual(runs, [1, 2, 3, 1]);
    assert.equal(store.seen(ID), true);
  });
});

// Contract: C216.
test("while another worker has the message it is deferred, uncounted, and then acknowledged", async () => {
  await withPlugin({ maxAttempts: 1 }, async ({ deliver, receive, runs, store, clock, seen }) => {
    store.claim(ID, "another", 60_000);
    assert.deepEqual(await deliver(), { ...NO_COUNTS, released: 1 });
    for (let n = 0; n < 6; n++) {
      await clock.advance(5_000);
      assert.deepEqual(await receive(), { ...NO_COUNTS, released: 1 });
    }
    store.remember(ID);
    await clock.advance(5_000);
    assert.deepEqual(await receive(), { ...NO_COUNTS, handled: 1 });
    assert.deepEqual(runs, []);
    const waits = seen.of("released").map(({ delayMs, attempt }) => [delayMs, attempt]);
    assert.deepEqual(waits, Array(7).fill([5_000, 1]));
    assert.equal(seen.of("deferred").length, 7);
    assert.match(
      String(seen.of("deferred")[0]?.error),
      /another delivery of the same message holds the idempotency claim/,
    );
  });
});

test("the claim of a worker that died ends with its lease, and the message is handled at once then", async () => {
  await withPlugin({ maxAttempts: 1 }, async ({ deliver, receive, runs, store, clock, seen }) => {
    store.claim(ID, "dead", 7_000);
    await deliver();
    await clock.advance(5_000);
    await receive();
    assert.deepEqual(runs, []);
    await clock.advance(2_001);
    await receive();
    assert.deepEqual(runs, [1]);
    assert.deepEqual(seen.of("released").length, 2);
    assert.ok((seen.of("released")[1]?.delayMs ?? 0) <= 2_000);
  });
});

test("a claim lasts as long as its handler runs, however long that is", async () => {
  const door = latch();
  await withPlugin(
    { leaseMs: 3_000, handler: () => door.opened },
    async ({ bq, clock, store, runs, seen }) => {
      await bq.publishRaw("shop", bytes(B));
      const working = bq.consume({ waitMs: 0 });
      for (let n = 0; n < 60; n++) {
        await clock.advance(500);
        if (runs.length === 0) continue;
        const result = store.claim(ID, "another", 1);
        assert.ok(result.kind === "inProgress" && result.forMs >= 1_500, JSON.stringify(result));
      }
      door.open();
      await advanceUntilSettled(working, clock);
      assert.equal(store.seen(ID), true);
      assert.deepEqual([runs.length, seen.of("handled").length], [1, 1]);
    },
  );
});

test("two deliveries at a time in one worker run the handler once", async () => {
  const door = latch();
  await withPlugin(
    { handler: () => door.opened },
    async ({ bq, clock, runs, seen, receive }) => {
      for (let n = 0; n < 2; n++) await bq.publishRaw("shop", bytes(B));
      const working = bq.consume({ waitMs: 0 });
      await clock.advance(0);
      await seen.waitFor("released");
      door.open();
      await advanceUntilSettled(working, clock);
      await clock.advance(5_000);
      await receive();
      assert.deepEqual(runs, [1]);
      assert.equal(seen.of("handled").length, 2);
    },
  );
});

test("a handler that defers releases its claim", async () => {
  let first = true;
  const handler = (): void => {
    if (!first) return;
    first = false;
    throw new DeferError(100, "not yet");
  };
  await withPlugin({ handler }, async ({ deliver, receive, runs, clock }) => {
    await deliver();
    await clock.advance(100);
    await receive();
    assert.deepEqual(runs, [1, 1]);
  });
});

test("a message without a usable id is handled, and the store is not asked", async () => {
  const asked: string[] = [];
  const around = (store: InMemoryStore): ClaimingStore =>
    withMethods(store, {
      claim: (id) => {
        asked.push(id);
        return { kind: "done" };
      },
    });
  await withPlugin({ around }, async ({ deliver, runs }) => {
    for (const id of ["", " ", "\\t\\n"]) {
      const meta = META.replace(ID, id);
      for (let n = 0; n < 2; n++) await deliver(envelope({ meta }));
    }
    assert.deepEqual([runs.length, asked], [6, []]);
  });
});

test("a store that is down at the claim uses no attempt, and nothing is guessed (C210)", async () => {
  let calls = 0;
  const around = (store: InMemoryStore): ClaimingStore =>
    withMethods(store, { claim: (...args) => ++calls <= 5 ? down() : store.claim(...args) });
  await withPlugin({ around, maxAttempts: 1 }, async ({ deliver, runs, seen }) => {
    assert.deepEqual(await deliver(), { ...NO_COUNTS, handled: 1 });
    assert.deepEqual([runs, seen.of("dependencyFailed").length], [[1], 5]);
    assert.match(String(seen.of("dependencyFailed")[0]?.error), /Cannot claim .*store down/);
  });
});

test("a claim whose answer never comes is a failure of the store, and does not defer its own message", async () => {
  let calls = 0;
  const around = (store: InMemoryStore): ClaimingStore =>
    withMethods(store, {
      claim(...args) {
        const result = store.claim(...args);
        return ++calls === 1 ? new Promise(() => {}) : result;
      },
    });
  await withPlugin({ around, maxAttempts: 1 }, async ({ deliver, seen }) => {
    assert.deepEqual(await deliver(), { ...NO_COUNTS, handled: 1 });
    assert.match(String(seen.of("dependencyFailed")[0]?.error), /10000 ms \(storeTimeoutMs\)/);
  });
});

test("an id that the database cannot hold fails its message, and does not hold the queue", async () => {
  const refusals = [
    { code: "22P05" },
    { code: "ER_TRUNCATED_WRONG_VALUE_FOR_FIELD", sqlState: "HY000" },
    { message: "WRONGTYPE Operation against a key holding the wrong kind of value" },
  ];
  for (const refusal of refusals) {
    const claim = () => Promise.reject(Object.assign(new Error("refused"), refusal));
    const around = (store: InMemoryStore): ClaimingStore => withMethods(store, { claim });
    await withPlugin({ around, maxAttempts: 1 }, async ({ deliver }) => {
      assert.deepEqual(await deliver(), { ...NO_COUNTS, failed: 1, deadLettered: 1 });
    });
  }
});

test("a store that is down at the mark changes nothing for the message, and is reported (C211)", async () => {
  const reported: unknown[] = [];
  const onStoreError = (id: string, error: unknown): void => {
    reported.push(id, (error as Error).message);
    throw new Error("ignored");
  };
  const around = (store: InMemoryStore): ClaimingStore => withMethods(store, { remember: down });
  await withPlugin({ around, onStoreError }, async ({ deliver, seen }) => {
    assert.deepEqual(await deliver(), { ...NO_COUNTS, handled: 1 });
    assert.deepEqual(reported, [ID, "store down"]);
    assert.equal(seen.of("failed").length, 0);
  });
});

test("a store that is down at the release keeps the handler's own error, and is reported", async () => {
  const reported: unknown[] = [];
  const around = (store: InMemoryStore): ClaimingStore => withMethods(store, { release: down });
  const options = {
    around,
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

test("a claim is extended again after a store that was down for a moment", async () => {
  const door = latch();
  let calls = 0;
  const around = (store: InMemoryStore): ClaimingStore =>
    withMethods(store, {
      extend: (id, token, leaseMs) => ++calls % 2 ? down() : store.extend(id, token, leaseMs),
    });
  await withPlugin(
    { around, leaseMs: 3_000, handler: () => door.opened },
    async ({ bq, clock, store, runs }) => {
      await bq.publishRaw("shop", bytes(B));
      const working = bq.consume({ waitMs: 0 });
      for (let n = 0; n < 30; n++) {
        await clock.advance(500);
        if (runs.length > 0) assert.equal(store.claim(ID, "another", 1).kind, "inProgress");
      }
      door.open();
      await advanceUntilSettled(working, clock);
      assert.ok(calls > 6, `${calls}`);
    },
  );
});

test("a handler past its timeout loses its claim when the lease is over, and not before", async () => {
  await withClient({ handlerTimeoutMs: 2_000, maxAttempts: 1 }, async ({ bq, clock, seen }) => {
    const store = new InMemoryStore({ clock });
    bq.use(idempotent(store, { clock, leaseMs: 3_000 }));
    const door = latch();
    bq.handle(URN, () => door.opened);
    await bq.publishRaw("shop", bytes(B));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(seen.of("failed").length, 1);
    assert.equal(store.claim(ID, "another", 1).kind, "inProgress");
    await clock.advance(6_000);
    assert.equal(store.claim(ID, "another", 60_000).kind, "claimed");
    door.open();
    await seen.waitFor("lateResult");
    assert.equal(store.seen(ID), true, "the effect has happened after all");
  });
});

test("idempotent() rejects a value that is not a store and options out of bounds", () => {
  const store = new InMemoryStore();
  for (
    const wrong of [null, undefined, {}, 7, "redis", { seen() {}, remember() {}, forget() {} }]
  ) {
    assert.throws(() => idempotent(wrong as never), {
      code: "invalid_option",
      message: /^Cannot use this store: it does not implement .*claim\(\)/,
    });
  }
  const wrong: readonly (readonly [string, unknown])[] = [
    ["ttlMs", -1],
    ["ttlMs", NaN],
    ["ttlMs", Infinity],
    ["ttlMs", "1"],
    ["leaseMs", 0],
    ["leaseMs", 99],
    ["leaseMs", 4e15],
    ["deferMs", 0],
    ["storeTimeoutMs", 0],
    ["onDuplicate", 1],
    ["onStoreError", "x"],
    ["clock", {}],
    ["ttl", 1],
  ];
  for (const [name, value] of wrong) {
    assert.throws(() => idempotent(store, { [name]: value }), {
      code: "invalid_option",
      message: new RegExp(`'${name}'`),
    });
  }
  for (const options of [null, [], "x"]) {
    assert.throws(() => idempotent(store, options as never), { code: "invalid_option" });
  }
});

test("redisStore() rejects a value that is not a client, and fails on an invalid answer", async () => {
  for (const wrong of [null, undefined, {}, "redis://", 7, { get() {} }]) {
    assert.throws(() => redisStore(wrong as never), {
      code: "invalid_option",
      message: /^Cannot use this Redis client/,
    });
  }
  const client = () => Promise.resolve("QUEUED");
  assert.throws(() => redisStore(client, { prefix: 7 as never }), /'prefix'/);
  for (const answer of ["QUEUED", null, undefined, "", {}, NaN]) {
    const store = redisStore(() => Promise.resolve(answer));
    await assert.rejects(async () => await store.claim("m", "t", 1_000), { code: "connection" });
  }
  for (const answer of [-2, "-2", -2n, bytes("-2")]) {
    const store = redisStore(() => Promise.resolve(answer));
    assert.deepEqual(await store.claim("m", "t", 1_000), { kind: "claimed" });
  }
});

// Contract: C217, C220.
test("redisStore() writes the key and the value of the Go SDK", async () => {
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

for (
  const [where, afterMs, failures] of [
    ["without a middleware", undefined, 0],
    ["inside a middleware", 50, 0],
    ["but a middleware that overruns after it does", 200, 1],
  ] as const
) {
  test(`a slow mark does not time out, ${where}`, () =>
    withClient({ maxAttempts: 1 }, async ({ bq, clock, seen }) => {
      const store = new InMemoryStore({ clock });
      const remember = store.remember.bind(store);
      Object.assign(store, { remember: (id: string) => clock.sleep(500).then(() => remember(id)) });
      if (afterMs) {
        bq.use({
          name: "log",
          handle: (_, next) => next().then(() => clock.sleep(afterMs)),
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
