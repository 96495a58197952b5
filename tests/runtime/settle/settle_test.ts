/**
 * Tests settles that fail, expire or hang, and the events that report each kind of settlement
 * (`runtime/settle/`).
 *
 * To _settle_ a delivery is to acknowledge, retry, requeue (`return` or `leave`) or dead-letter it.
 * A retry or a dead letter needs a _write_, which publishes a new message. A `SettleWriteError`
 * means that the write failed and the worker still has the original. The bodies "[]" and "not json"
 * are _poison_: they are not valid envelopes.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import type { Settlement } from "@bq/core/transport";
import { SettleWriteError } from "@bq/core/codec";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  type ClientFixture,
  envelope,
  latch,
  NO_COUNTS,
  NOW_MS,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { hangForever, type Script, type ScriptedOptions, ScriptedTransport } from "../scripted.ts";

/** Runs `work` with a connected client whose handler throws for `FAILING_BODY`. */
async function withScript(
  { script = {}, ...rest }: BabelQueueOptions & ScriptedOptions & { readonly script?: Script },
  work: (fixture: ClientFixture<ScriptedTransport>) => Promise<void>,
): Promise<void> {
  const { capabilities, policy, ...options } = rest;
  const transport = new ScriptedTransport(script, {
    ...(capabilities ? { capabilities } : {}),
    ...(policy ? { policy } : {}),
  });
  await withClient({ transport, ...options }, async (fixture) => {
    await fixture.bq.connect();
    fixture.bq.handle(URN, ({ fails }) => {
      if (fails) throw new Error("boom");
    });
    await work(fixture);
  });
}

const FAILING_BODY = envelope({ data: '{"fails":true}' });

/** Returns a script that answers the first `count` settles with `fail`. Later settles succeed. */
function failFirstSettles(count: number, fail: () => Promise<never>): Script {
  let calls = 0;
  return {
    settle() {
      calls++;
      return calls <= count ? fail() : undefined;
    },
  };
}

const rejectAsDiskFull = () => Promise.reject(new SettleWriteError("disk full"));

const SETTLE_FAILURES = [
  { what: "rejects with an Error", fail: () => Promise.reject(new Error("channel gone")) },
  { what: "rejects with a string", fail: () => Promise.reject("channel gone") },
  {
    what: "throws",
    fail: () => {
      throw new Error("channel gone");
    },
  },
];

// Contract: G42.
for (const { what, fail } of SETTLE_FAILURES) {
  test(`a settle that ${what} is reported and not repeated, and the next message is handled`, async () => {
    const script = failFirstSettles(1, fail);
    await withScript({ script, deadLetter: true }, async ({ bq, transport, clock, seen }) => {
      for (let n = 0; n < 2; n++) transport.put("shop");
      const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(counts, { ...NO_COUNTS, handled: 2 });
      assert.deepEqual(transport.settlements, ["ack", "ack"]);
      assert.deepEqual(
        seen.of("settleFailed").map(({ error, level }) => ({ message: error.message, level })),
        [{ message: "channel gone", level: "error" }],
      );
    });
  });
}

// Contract: C142, C143, G43.
test("a retry whose settle fails is reported as settleFailed, and not counted as retried", async () => {
  const settle = (): Promise<never> => Promise.reject(new Error("channel gone"));
  await withScript({ script: { settle } }, async ({ bq, transport, clock, seen }) => {
    transport.put("shop", FAILING_BODY);
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(counts, { ...NO_COUNTS, failed: 1 });
    assert.deepEqual(transport.settlements, ["retry"]);
    assert.equal(seen.of("retried").length, 0);
    assert.equal(seen.of("settleFailed").length, 1);
  });
});

/** The writes that can follow a handler's first failure, with the options that lead to each. */
const WRITES = [
  { kind: "deadLetter", options: { deadLetter: true, maxAttempts: 1 }, event: "deadLettered" },
  { kind: "retry", options: { deadLetter: false, maxAttempts: 3 }, event: "retried" },
] as const;

for (const { kind, options } of WRITES) {
  test(`a failed '${kind}' write is reported, and the original is requeued`, async () => {
    const script = failFirstSettles(1, rejectAsDiskFull);
    await withScript({ script, ...options }, async ({ bq, transport, clock, seen }) => {
      transport.put("shop", FAILING_BODY);
      const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(counts, { ...NO_COUNTS, failed: 1, returned: 1 });
      assert.deepEqual(transport.settlements, [kind, "return"]);
      assert.deepEqual(seen.of("writeFailed").map(({ error }) => error.message), ["disk full"]);
      assert.deepEqual(seen.of("returned").map(({ cause }) => cause), ["writeFailed"]);
      assert.equal(seen.of("settleFailed").length, 0);
    });
  });

  test(`a requeue that fails after a failed '${kind}' write is reported and not repeated`, async () => {
    const script = failFirstSettles(2, rejectAsDiskFull);
    await withScript({ script, ...options }, async ({ bq, transport, clock, seen }) => {
      transport.put("shop", FAILING_BODY);
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(transport.settlements, [kind, "return"]);
      assert.equal(seen.of("writeFailed").length, 1);
      assert.equal(seen.of("settleFailed").length, 1);
    });
  });
}

const DEAD_LETTER_CAUSES = [
  { what: "a failed message", body: FAILING_BODY, options: { deadLetter: true, maxAttempts: 1 } },
  { what: "a poison message", body: "[]", options: { deadLetter: true } },
  {
    what: "a message with an unknown URN",
    body: envelope({ job: '"urn:babel:unknown"' }),
    options: { onUnknownUrn: "dead_letter" },
  },
] as const;

for (const { what, body, options } of DEAD_LETTER_CAUSES) {
  test(`if policy.deadLetterQueue() throws, ${what} stays on the broker and the error is reported`, async () => {
    const policy = {
      deadLetterQueue(): never {
        throw new Error("no name for it");
      },
    };
    await withScript({ policy, ...options }, async ({ bq, transport, clock, seen }) => {
      transport.put("shop", body);
      transport.put("shop");
      const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal(counts.deadLettered, 0);
      assert.equal(counts.dropped, 0);
      assert.equal(counts.handled, 1);
      assert.equal(transport.settled.length, 2);
      const first = transport.settled.find(({ delivery }) => text(delivery.body) === body);
      const { kind } = first!.settlement;
      // Any settlement that keeps the message is acceptable.
      assert.ok(["return", "leave", "retry"].includes(kind), `it was settled with '${kind}'`);
      assert.equal(seen.of("settleFailed").length, 0);
      const failedWrites = seen.of("writeFailed");
      assert.deepEqual(failedWrites.map(({ error }) => error.message), ["no name for it"]);
      assert.equal(seen.of("dropped").length, 0);
    });
  });
}

test("after a failed write, the requeue waits for the policy's localDelayMs", async () => {
  const script = failFirstSettles(1, rejectAsDiskFull);
  // The delay is for a broker that would redeliver the message immediately.
  const policy = { writeFailed: { kind: "leave", localDelayMs: 1_000 } } as const;
  await withScript({ script, policy }, async ({ bq, transport, clock }) => {
    transport.put("shop", FAILING_BODY);
    const working = bq.run();
    await clock.advance(999);
    assert.deepEqual(transport.settlements, ["retry"]);
    assert.equal(bq.health().queues[0]?.delayedLocally, 1);
    await clock.advance(1);
    assert.deepEqual(transport.settlements, ["retry", "leave"]);
    await advanceUntilSettled(Promise.all([bq.stop(), working]), clock);
  });
});

/** As on RabbitMQ, the delivery waits in the worker, which then repeats the failed write. */
const REPEATS_WRITES = {
  writeFailed: { kind: "again", localDelayMs: 1_000, maxLocalDelayMs: 4_000, forMs: 20_000 },
} as const;

for (const { kind, options, event } of WRITES) {
  test(`the worker repeats a failed '${kind}' write with backoff, and neither requeues nor reruns the message`, async () => {
    const script = failFirstSettles(4, () => Promise.reject(new SettleWriteError("queue full")));
    const setup = { script, policy: REPEATS_WRITES, ...options };
    await withScript(setup, async ({ bq, transport, clock, seen }) => {
      transport.put("shop", FAILING_BODY);
      const working = bq.run();
      // The backoff is 1, 2, 4 and 4 s, so the writes happen at 0, 1, 3, 7 and 11 s.
      const steps = [
        { advanceMs: 999, writes: 1 },
        { advanceMs: 1, writes: 2 },
        { advanceMs: 2_000, writes: 3 },
        { advanceMs: 3_999, writes: 3 },
        { advanceMs: 4_000, writes: 4 },
      ];
      for (const { advanceMs, writes } of steps) {
        await clock.advance(advanceMs);
        const actual = transport.settled.length;
        assert.equal(actual, writes, `${actual} writes at ${clock.elapsed()} ms, not ${writes}`);
      }
      assert.equal(seen.of("writeFailed").length, 4);
      assert.equal(bq.health().queues[0]?.delayedLocally, 1);

      // The fifth write succeeds.
      await clock.advance(1);
      assert.deepEqual(transport.settlements, Array.from({ length: 5 }, () => kind));
      assert.equal(seen.of("failed").length, 1);
      assert.equal(seen.of(event).length, 1);
      assert.equal(seen.of("returned").length, 0);
      await advanceUntilSettled(Promise.all([bq.stop(), working]), clock);
    });
  });
}

const DEAD_LETTER_WRITES_FAIL = {
  script: {
    settle: (_: unknown, { kind }: Settlement) =>
      kind === "return" ? undefined : Promise.reject(new SettleWriteError("queue full")),
  },
  policy: REPEATS_WRITES,
  deadLetter: true,
  maxAttempts: 1,
};

test("stop() requeues a message whose write keeps failing", async () => {
  await withScript(DEAD_LETTER_WRITES_FAIL, async ({ bq, transport, clock, seen }) => {
    transport.put("shop", FAILING_BODY);
    const working = bq.run();
    await clock.advance(3_500);
    assert.equal(seen.of("returned").length, 0);

    await advanceUntilSettled(Promise.all([bq.stop(), working]), clock);
    assert.deepEqual(seen.of("returned").map(({ cause }) => cause), ["writeFailed"]);
    assert.equal(transport.settlements.at(-1), "return");
    assert.equal(seen.of("failed").length, 1);
  });
});

test("a message is requeued once its write has been failing for writeFailed.forMs", async () => {
  await withScript(DEAD_LETTER_WRITES_FAIL, async ({ bq, transport, clock, seen }) => {
    transport.put("shop", FAILING_BODY);
    const working = bq.run();
    await clock.advance(19_000);
    assert.equal(seen.of("returned").length, 0);

    // `forMs` is 20 s. This allows for two more backoffs of 4 s.
    await clock.advance(8_000);
    assert.deepEqual(seen.of("returned").map(({ cause }) => cause), ["writeFailed"]);
    assert.equal(transport.settlements.at(-1), "return");
    assert.equal(seen.of("failed").length, 1);
    await advanceUntilSettled(Promise.all([bq.stop(), working]), clock);
  });
});

test("the worker stops receiving at 1,000 failing writes, and resumes when they succeed", async () => {
  let areWritesRefused = true;
  const settle = (): Promise<never> | undefined =>
    areWritesRefused ? Promise.reject(new SettleWriteError("queue full")) : undefined;
  const options = { policy: REPEATS_WRITES, deadLetter: true, maxAttempts: 1, concurrency: 100 };
  await withScript({ script: { settle }, ...options }, async ({ bq, transport, clock, seen }) => {
    for (let n = 0; n < 1_200; n++) transport.put("shop", FAILING_BODY);
    const working = bq.run();
    await clock.advance(3_000);
    // Up to 100 more messages (`concurrency`) may be running when the limit is reached.
    const runs = seen.of("failed").length;
    assert.ok(runs >= 1_000 && runs <= 1_100, `the handler ran ${runs} times`);

    areWritesRefused = false;
    await clock.advance(10_000);
    assert.equal(seen.of("deadLettered").length, 1_200);
    // No message ran twice.
    assert.equal(seen.of("failed").length, 1_200);
    await advanceUntilSettled(Promise.all([bq.stop(), working]), clock);
  });
});

test("an expired settle is reported, and counts as neither retried nor dead-lettered", async () => {
  const settle = (): Promise<"expired"> => Promise.resolve("expired");
  await withScript(
    { script: { settle }, deadLetter: true },
    async ({ bq, transport, clock, seen }) => {
      transport.put("shop");
      transport.put("shop", FAILING_BODY);
      transport.put("shop", "not json");
      const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(counts, { ...NO_COUNTS, handled: 1, failed: 1 });
      assert.deepEqual(seen.of("expired").map(({ level }) => level), ["warn", "warn", "warn"]);
      assert.equal(seen.of("retried").length, 0);
      assert.equal(seen.of("deadLettered").length, 0);
    },
  );
});

const LATE_ANSWERS: readonly { what: string; answer(): Promise<"settled" | "expired"> }[] = [
  { what: "'settled'", answer: () => Promise.resolve("settled") },
  { what: "'expired'", answer: () => Promise.resolve("expired") },
  { what: "Error", answer: () => Promise.reject(new Error("too late")) },
  { what: "SettleWriteError", answer: () => Promise.reject(new SettleWriteError("too late")) },
];

for (const { what, answer } of LATE_ANSWERS) {
  test(`an unanswered settle times out after 30 s, and a late ${what} is ignored`, async () => {
    const answering = latch();
    const settle = (): Promise<"settled" | "expired"> => answering.opened.then(answer);
    await withScript({ script: { settle } }, async ({ bq, transport, clock, seen }) => {
      const running = bq.run();
      await clock.advance(0);
      transport.put("shop");
      await clock.advance(29_999);
      assert.equal(bq.health().queues[0]?.settling, 1);
      await clock.advance(1);
      assert.equal(bq.health().queues[0]?.settling, 0);
      const [failed] = seen.of("settleFailed");
      assert.equal(failed?.error.message, "no response within 30000 ms");

      answering.open();
      await clock.advance(0);
      assert.equal(bq.health().queues[0]?.settling, 0);
      assert.equal(seen.of("settleFailed").length, 1);
      assert.equal(transport.settled.length, 1);
      assert.equal(seen.of("expired").length, 0);
      assert.equal(seen.of("writeFailed").length, 0);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    });
  });
}

test("a worker whose settles all hang continues once they time out", async () => {
  const script = { settle: () => hangForever<"settled">() };
  await withScript({ script }, async ({ bq, transport, clock, seen }) => {
    const running = bq.run();
    await clock.advance(0);
    for (let n = 0; n < 5; n++) transport.put("shop");
    await clock.advance(29_999);
    // A worker with one slot tolerates one unanswered settle, and stops receiving at the second.
    assert.equal(seen.of("handled").length, 2);
    await clock.advance(1);
    assert.equal(seen.of("handled").length, 4);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

interface PolicyCase {
  readonly what: string;
  readonly policy: NonNullable<ScriptedOptions["policy"]>;
  readonly body: string;
  readonly settlement: Settlement["kind"];
  readonly event: "left" | "deadLettered" | "dropped" | "returned" | "retried";
  readonly counts: Partial<typeof NO_COUNTS>;
}

/** Dead-lettering is off in these cases, so the transport's policy chooses the settlement. */
const POLICY_CASES: readonly PolicyCase[] = [
  {
    what: "a poison message under the policy 'leave'",
    policy: { poison: { deletable: true, off: "leave", optedOut: "leave" } },
    body: "[]",
    settlement: "leave",
    event: "left",
    counts: {},
  },
  {
    what: "a poison message under the policy 'native'",
    policy: { poison: { deletable: true, off: "native", optedOut: "native" } },
    body: "[]",
    settlement: "deadLetterNatively",
    event: "deadLettered",
    counts: { deadLettered: 1 },
  },
  {
    what: "a poison message under the policy 'deadLetter'",
    policy: { poison: { deletable: true, off: "deadLetter", optedOut: "deadLetter" } },
    body: "[]",
    settlement: "deadLetter",
    event: "deadLettered",
    counts: { deadLettered: 1 },
  },
  {
    what: "a poison message under the policy 'drop'",
    policy: { poison: { deletable: true, off: "drop", optedOut: "drop" } },
    body: "[]",
    settlement: "ack",
    event: "dropped",
    counts: { dropped: 1 },
  },
  {
    what: "a poison message under the policy 'retry'",
    policy: { poison: { deletable: true, off: "retry", optedOut: "retry" } },
    body: "[]",
    settlement: "retry",
    event: "retried",
    counts: { retried: 1 },
  },
  {
    what: "a failed last attempt under the policy 'native'",
    policy: { exhaustedOff: "native" },
    body: envelope({ data: '{"fails":true}', attempts: "2" }),
    settlement: "deadLetterNatively",
    event: "deadLettered",
    counts: { failed: 1, deadLettered: 1 },
  },
];

for (const { what, policy, body, settlement, event, counts } of POLICY_CASES) {
  test(`with deadLetter off, ${what} immediately causes one '${settlement}' settlement and one '${event}' event`, async () => {
    await withScript({ policy, deadLetter: false }, async ({ bq, transport, clock, seen }) => {
      transport.put("shop", body);
      const actualCounts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(actualCounts, { ...NO_COUNTS, ...counts });
      assert.deepEqual(transport.settlements, [settlement]);
      assert.equal(seen.of(event).length, 1);
      assert.equal(clock.now(), NOW_MS);
    });
  });
}

test("a natively dead-lettered poison message is reported with its cause, and with no dead-letter queue", async () => {
  const policy = { poison: { deletable: true, off: "native", optedOut: "native" } } as const;
  await withScript({ policy, deadLetter: false }, async ({ bq, transport, clock, seen }) => {
    transport.put("shop", "[]");
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    const [event] = seen.of("deadLettered");
    assert.equal(event?.reason, "native");
    assert.equal(event?.deadLetterQueue, "");
    const [poison] = seen.of("poison");
    assert.deepEqual(transport.settled[0]?.settlement, {
      kind: "deadLetterNatively",
      reason: "poison",
      description: `Undecodable BabelQueue body: ${poison?.cause}`,
    });
    const { queue, urn, messageId, cause } = poison!;
    assert.deepEqual({ queue, urn, messageId }, { queue: "shop", urn: "", messageId: "" });
    assert.ok(cause.length > 0, "the poison event's cause is empty");
  });
});

const DEAD_LETTER_QUEUES = [
  { what: "a deadLetter suffix", options: { deadLetter: { suffix: "-dead" } }, queue: "shop-dead" },
  { what: "a deadLetter name", options: { deadLetter: "graveyard" }, queue: "graveyard" },
  { what: "only onUnknownUrn", options: { onUnknownUrn: "dead_letter" }, queue: "shop.dlq" },
] as const;

for (const { what, options, queue } of DEAD_LETTER_QUEUES) {
  test(`with ${what}, a poison message's deadLettered event names its reason and '${queue}'`, async () => {
    await withScript(options, async ({ bq, transport, clock, seen }) => {
      transport.put("shop", "[]");
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      const [event] = seen.of("deadLettered");
      assert.equal(event?.reason, "poison");
      assert.equal(event?.deadLetterQueue, queue);
    });
  });
}
