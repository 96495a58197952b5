/**
 * Tests how the worker judges a message that may have crashed workers
 * (`runtime/isolation/verdict.ts`).
 *
 * A `clear` message runs normally, and a `suspect` runs alone. `lastChance` and `urgent` are
 * suspects that one more crash may dead-letter. The `cause` of the crashes reaches no handler.
 *
 * `brokerCount` says where the broker counts deliveries that were never settled: in the `body`,
 * `beside` it, or nowhere (`none`). `counting.floor` is the broker's count of earlier deliveries,
 * and `reconciled` combines it with the body's count. `maxAttempts` is 3 unless a test sets it.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import { type Counting, SettleWriteError } from "@bq/core/codec";
import type { Delivery, SettlementPolicy } from "@bq/core/transport";
import { text } from "../../fixtures/bytes.ts";
import { type CrashVerdict, crashVerdict } from "../../../runtime/isolation/verdict.ts";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  type ClientFixture,
  envelope,
  parseBody,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

type BrokerCount = SettlementPolicy["brokerCount"];

function verdictOf(
  delivery: Partial<Delivery>,
  {
    brokerCount = "none" as BrokerCount,
    reconciled = 0,
    maxAttempts = 3,
    keepsFailedMessages = true,
  } = {},
): CrashVerdict {
  return crashVerdict(
    { counting: {}, ...delivery } as Delivery,
    brokerCount,
    reconciled,
    maxAttempts,
    keepsFailedMessages,
  );
}

const COUNT_VERDICTS: readonly {
  brokerCount: BrokerCount;
  counting: Counting;
  reconciled: number;
  maxAttempts: number;
  verdict: CrashVerdict;
}[] = [
  // A count that the broker does not maintain is no evidence of a crash. Contract: C138.
  { brokerCount: "none", counting: {}, reconciled: 7, maxAttempts: 3, verdict: "clear" },
  { brokerCount: "none", counting: { beside: 7 }, reconciled: 7, maxAttempts: 3, verdict: "clear" },
  // `replaces` comes from a header that this library writes on a republished copy.
  {
    brokerCount: "none",
    counting: { replaces: 7 },
    reconciled: 7,
    maxAttempts: 3,
    verdict: "clear",
  },
  { brokerCount: "beside", counting: {}, reconciled: 7, maxAttempts: 3, verdict: "clear" },
  {
    brokerCount: "beside",
    counting: { replaces: 7 },
    reconciled: 7,
    maxAttempts: 3,
    verdict: "clear",
  },
  // The broker's count makes a message urgent at `maxAttempts`, and the cause above it.
  {
    brokerCount: "beside",
    counting: { floor: 2 },
    reconciled: 7,
    maxAttempts: 3,
    verdict: "clear",
  },
  {
    brokerCount: "beside",
    counting: { floor: 2 },
    reconciled: 2,
    maxAttempts: 3,
    verdict: "clear",
  },
  {
    brokerCount: "beside",
    counting: { floor: 3 },
    reconciled: 3,
    maxAttempts: 3,
    verdict: "urgent",
  },
  {
    brokerCount: "beside",
    counting: { floor: 3 },
    reconciled: 7,
    maxAttempts: 3,
    verdict: "urgent",
  },
  {
    brokerCount: "beside",
    counting: { floor: 4 },
    reconciled: 4,
    maxAttempts: 3,
    verdict: "cause",
  },
  {
    brokerCount: "beside",
    counting: { floor: 1 },
    reconciled: 1,
    maxAttempts: 1,
    verdict: "urgent",
  },
  {
    brokerCount: "beside",
    counting: { floor: 2 },
    reconciled: 2,
    maxAttempts: 1,
    verdict: "cause",
  },
  {
    brokerCount: "beside",
    counting: { floor: Number.NaN },
    reconciled: 0,
    maxAttempts: 1,
    verdict: "clear",
  },
  {
    brokerCount: "beside",
    counting: { floor: Number.MAX_SAFE_INTEGER },
    reconciled: Number.MAX_SAFE_INTEGER,
    maxAttempts: 3,
    verdict: "cause",
  },
  // On Redis, the script that reserves a message raises the count in the body. Contract: R17.
  { brokerCount: "body", counting: {}, reconciled: 2, maxAttempts: 3, verdict: "clear" },
  { brokerCount: "body", counting: {}, reconciled: 3, maxAttempts: 3, verdict: "urgent" },
  { brokerCount: "body", counting: {}, reconciled: 7, maxAttempts: 3, verdict: "cause" },
  { brokerCount: "body", counting: {}, reconciled: 0, maxAttempts: 1, verdict: "clear" },
];

for (const { brokerCount, counting, reconciled, maxAttempts, verdict } of COUNT_VERDICTS) {
  const inputs = Object.entries({ brokerCount, ...counting, reconciled, maxAttempts }).map((
    [name, value],
  ) => `${name} ${value}`).join(", ");
  test(`the verdict is '${verdict}' for ${inputs}`, () => {
    assert.equal(verdictOf({ counting }, { brokerCount, reconciled, maxAttempts }), verdict);
  });
}

// `crashes` is 1 for all crashes shared with other messages, plus 1 for each crash while alone.
// Each row has the verdicts for 0, 1, 2 and 3 crashes.
const CRASH_VERDICTS = [
  {
    what: "the cause at three crashes",
    options: {},
    verdicts: ["clear", "suspect", "lastChance", "cause"],
  },
  {
    what: "the cause only at three crashes, even if maxAttempts is 1",
    options: { maxAttempts: 1 },
    verdicts: ["clear", "suspect", "lastChance", "cause"],
  },
  {
    what: "not yet the cause at three crashes if maxAttempts is 4",
    options: { maxAttempts: 4 },
    verdicts: ["clear", "suspect", "suspect", "lastChance"],
  },
  {
    what: "stays a suspect if failed messages are dropped",
    options: { keepsFailedMessages: false },
    verdicts: ["clear", "suspect", "suspect", "suspect"],
  },
];

for (const { what, options, verdicts } of CRASH_VERDICTS) {
  test(`a message is a suspect after shared crashes, and ${what}`, () => {
    const actual = [0, 1, 2, 3].map((crashes) => verdictOf({ crashes }, options));
    assert.deepEqual(actual, verdicts);
  });
}

// A redelivery is urgent if the broker allows at most one more delivery, unless it may be a mere
// retry. With `brokerCount` "none", it may be a retry while `floor` is below `maxAttempts`.
const NEAR_BROKER_LIMIT = [
  { brokerCount: "none", floor: 3, deliveriesLeft: 2, verdict: "clear" },
  { brokerCount: "none", floor: 2, deliveriesLeft: 1, verdict: "clear" },
  { brokerCount: "none", floor: 3, deliveriesLeft: 1, verdict: "urgent" },
  { brokerCount: "none", floor: 3, deliveriesLeft: 0, verdict: "urgent" },
  { brokerCount: "beside", floor: 0, deliveriesLeft: 1, verdict: "clear" },
  { brokerCount: "beside", floor: 1, deliveriesLeft: 1, verdict: "urgent" },
] as const;

for (const { brokerCount, floor, deliveriesLeft, verdict } of NEAR_BROKER_LIMIT) {
  test(`the verdict is '${verdict}' for brokerCount ${brokerCount}, floor ${floor}, deliveriesLeft ${deliveriesLeft}`, () => {
    assert.equal(verdictOf({ counting: { floor }, deliveriesLeft }, { brokerCount }), verdict);
  });
}

test("on a Redis sorted set, a message past maxAttempts is the cause only after it has crashed alone", () => {
  const options = { brokerCount: "body", reconciled: 5 } as const;
  assert.equal(verdictOf({ crashes: 1 }, options), "lastChance");
  assert.equal(verdictOf({ crashes: 2 }, options), "cause");
});

/** Consumes one message, and passes `check` the `ctx.attempt` of each run that started. */
async function consumeOne(
  options: BabelQueueOptions & { readonly policy?: Partial<SettlementPolicy> },
  delivery: {
    readonly body?: string;
    readonly counting?: Counting;
    readonly handlerMaxAttempts?: number;
  },
  check: (
    fixture: ClientFixture<ScriptedTransport>,
    startedAttempts: number[],
  ) => Promise<void> | void,
): Promise<void> {
  const { policy, ...rest } = options;
  const transport = new ScriptedTransport({}, { policy: { brokerCount: "beside", ...policy } });
  await withClient({ transport, deadLetter: true, ...rest }, async (fixture) => {
    const startedAttempts: number[] = [];
    fixture.bq.use(async (ctx, next) => {
      startedAttempts.push(ctx.attempt);
      await next();
    });
    const handlerOptions = delivery.handlerMaxAttempts === undefined
      ? {}
      : { maxAttempts: delivery.handlerMaxAttempts };
    fixture.bq.handle(URN, () => {}, handlerOptions);
    await fixture.bq.connect();
    transport.put("shop", delivery.body, { counting: delivery.counting ?? {} });
    await advanceUntilSettled(fixture.bq.consume({ waitMs: 0 }), fixture.clock);
    await check(fixture, startedAttempts);
  });
}

test("a message whose broker count exceeds maxAttempts is dead-lettered as never_settled, without running", async () => {
  await consumeOne({}, { counting: { floor: 4 } }, ({ transport, seen }, startedAttempts) => {
    assert.deepEqual(startedAttempts, []);
    const { settlement } = transport.settled[0]!;
    assert.equal(settlement.kind, "deadLetter");
    assert.equal(settlement.queue, "shop.dlq");
    assert.equal(settlement.reason, "failed");
    const { attempts, dead_letter } = parseBody(text(settlement.record)) as {
      attempts: number;
      dead_letter: Record<string, unknown>;
    };
    assert.equal(attempts, 4);
    assert.equal(dead_letter["attempts"], 4);
    const expectedMessage =
      "Cannot handle message '6f1c2a3e-0000-4000-8000-000000000001' from 'shop' again: it " +
      "was delivered 4 times and never settled, limit 3; its worker may have ended while it was handled";
    assert.equal(dead_letter["error"], expectedMessage);
    const [failed] = seen.of("failed");
    assert.equal((failed?.error as Error).message, expectedMessage);
    assert.equal((failed?.error as { code?: string }).code, "never_settled");
    assert.equal(failed?.attempt, 4);
    assert.equal(seen.of("deadLettered")[0]?.attempt, 4);
  });
});

const WITHIN_MAX_ATTEMPTS: readonly {
  bodyAttempts: string;
  counting: Counting;
  attempt: number;
}[] = [
  // `attempt` is one more than the larger of the two counts.
  { bodyAttempts: "0", counting: { floor: 2 }, attempt: 3 },
  { bodyAttempts: "7", counting: { floor: 2 }, attempt: 8 },
  { bodyAttempts: "7", counting: {}, attempt: 8 },
  { bodyAttempts: "0", counting: { floor: 3 }, attempt: 4 },
];

for (const { bodyAttempts, counting, attempt } of WITHIN_MAX_ATTEMPTS) {
  test(`the handler runs if the broker's count is ${counting.floor ?? "missing"} and the body's is ${bodyAttempts}`, async () => {
    const body = envelope({ attempts: bodyAttempts });
    await consumeOne({}, { body, counting }, ({ transport }, startedAttempts) => {
      assert.deepEqual(startedAttempts, [attempt]);
      assert.deepEqual(transport.settlements, ["ack"]);
    });
  });
}

test("if the broker counts in the body, a message below maxAttempts runs", async () => {
  const policy = { brokerCount: "body" } as const;
  await consumeOne({ policy }, { body: envelope({ attempts: "2" }) }, (_, startedAttempts) => {
    assert.deepEqual(startedAttempts, [3]);
  });
});

test("if the broker counts in the body, a message past maxAttempts is dead-lettered without running", async () => {
  const policy = { brokerCount: "body" } as const;
  await consumeOne(
    { policy },
    { body: envelope({ attempts: "4" }) },
    ({ transport }, startedAttempts) => {
      assert.deepEqual(startedAttempts, []);
      assert.deepEqual(transport.settlements, ["deadLetter"]);
    },
  );
});

test("a message past the client's maxAttempts runs if its handler's limit is higher", async () => {
  await consumeOne({}, { counting: { floor: 4 }, handlerMaxAttempts: 5 }, (_, startedAttempts) => {
    assert.deepEqual(startedAttempts, [5]);
  });
});

test("a message past its handler's maxAttempts does not run, even if the client's limit is higher", async () => {
  await consumeOne({}, { counting: { floor: 2 }, handlerMaxAttempts: 1 }, (_, startedAttempts) => {
    assert.deepEqual(startedAttempts, []);
  });
});

test("with deadLetter off, the cause of crashes is dropped with an event", async () => {
  const counting = { floor: 4 };
  await consumeOne({ deadLetter: false }, { counting }, ({ transport, seen }, startedAttempts) => {
    assert.deepEqual(startedAttempts, []);
    assert.deepEqual(transport.settlements, ["ack"]);
    assert.deepEqual(seen.of("dropped").map(({ reason }) => reason), ["failed"]);
    assert.equal(seen.of("handled").length, 0);
  });
});

test("with deadLetter off, the cause of crashes goes to the broker's own dead-letter queue if it has one", async () => {
  const counting = { floor: 4 };
  const policy = { exhaustedOff: "native" } as const;
  await consumeOne({ deadLetter: false, policy }, { counting }, ({ transport }) => {
    const { settlement } = transport.settled[0]!;
    assert.equal(settlement.kind, "deadLetterNatively");
    assert.equal(settlement.reason, "max attempts exhausted");
    assert.match(settlement.description ?? "", /never settled/);
  });
});

test("the cause of crashes is requeued if its dead letter cannot be written, and the next delivery writes it", async () => {
  const transport = new ScriptedTransport({}, { policy: { brokerCount: "beside" } });
  let isFull = true;
  transport.script.settle = (_, { kind }) => {
    if (kind !== "deadLetter" || !isFull) return undefined;
    isFull = false;
    return Promise.reject(new SettleWriteError("full"));
  };
  await withClient({ transport, deadLetter: true }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => assert.fail("the handler was called"));
    await bq.connect();
    for (let n = 0; n < 2; n++) transport.put("shop", undefined, { counting: { floor: 4 } });
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(transport.settlements, ["deadLetter", "return", "deadLetter"]);
    assert.equal(seen.of("writeFailed").length, 1);
  });
});
