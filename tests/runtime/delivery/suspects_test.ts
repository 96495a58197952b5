/**
 * Messages that end their worker: a suspect runs alone, and the cause of a crash meets no handler.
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
  { brokerCount = "none" as BrokerCount, reconciled = 0, cap = 3, records = true } = {},
): CrashVerdict {
  return crashVerdict(
    { counting: {}, ...delivery } as Delivery,
    brokerCount,
    reconciled,
    cap,
    records,
  );
}

test("a count that the broker keeps makes a suspect at the cap, and the cause beyond it", () => {
  const rows: readonly [BrokerCount, Counting, reconciled: number, cap: number, CrashVerdict][] = [
    // Nothing but the body says so: the handler runs once more. Contract: C138.
    ["none", {}, 7, 3, "clear"],
    ["none", { beside: 7 }, 7, 3, "clear"],
    // The header of a copy is this library's own count.
    ["none", { replaces: 7 }, 7, 3, "clear"],
    ["beside", {}, 7, 3, "clear"],
    ["beside", { replaces: 7 }, 7, 3, "clear"],
    ["beside", { floor: 2 }, 7, 3, "clear"],
    ["beside", { floor: 2 }, 2, 3, "clear"],
    ["beside", { floor: 3 }, 3, 3, "urgent"],
    ["beside", { floor: 3 }, 7, 3, "urgent"],
    ["beside", { floor: 4 }, 4, 3, "cause"],
    ["beside", { floor: 1 }, 1, 1, "urgent"],
    ["beside", { floor: 2 }, 2, 1, "cause"],
    ["beside", { floor: Number.NaN }, 0, 1, "clear"],
    ["beside", { floor: Number.MAX_SAFE_INTEGER }, Number.MAX_SAFE_INTEGER, 3, "cause"],
    // The script that reserves raises the count in the body. Contract: R17.
    ["body", {}, 2, 3, "clear"],
    ["body", {}, 3, 3, "urgent"],
    ["body", {}, 7, 3, "cause"],
    ["body", {}, 0, 1, "clear"],
  ];
  for (const [brokerCount, counting, reconciled, cap, wanted] of rows) {
    const what = JSON.stringify([brokerCount, counting, reconciled, cap]);
    assert.equal(verdictOf({ counting }, { brokerCount, reconciled, cap }), wanted, what);
  }
});

test("evidence of shared crashes makes a suspect, and never the cause, also with one attempt", () => {
  const verdicts = (options = {}) => [0, 1, 2, 3].map((crashes) => verdictOf({ crashes }, options));
  assert.deepEqual(verdicts(), ["clear", "suspect", "lastChance", "cause"]);
  assert.deepEqual(verdicts({ cap: 1 }), ["clear", "suspect", "lastChance", "cause"]);
  assert.deepEqual(verdicts({ cap: 4 }), ["clear", "suspect", "suspect", "lastChance"]);
  assert.deepEqual(verdicts({ records: false }), ["clear", "suspect", "suspect", "suspect"]);
});

test("a redelivery near the broker's own limit is a suspect, unless it may be a retry", () => {
  const rows = [
    ["none", 3, 2, "clear"],
    ["none", 2, 1, "clear"],
    ["none", 3, 1, "urgent"],
    ["none", 3, 0, "urgent"],
    ["beside", 0, 1, "clear"],
    ["beside", 1, 1, "urgent"],
  ] as const;
  for (const [brokerCount, floor, deliveriesLeft, wanted] of rows) {
    assert.equal(verdictOf({ counting: { floor }, deliveriesLeft }, { brokerCount }), wanted);
  }
});

test("on a sorted set of Redis, shared crashes convict no message, whatever they did to its count", () => {
  const options = { brokerCount: "body", reconciled: 5 } as const;
  assert.equal(verdictOf({ crashes: 1 }, options), "lastChance");
  assert.equal(verdictOf({ crashes: 2 }, options), "cause");
});

/** Delivers one message to a client and gives how often its handler and its middleware ran. */
async function delivered(
  options: BabelQueueOptions & { readonly policy?: Partial<SettlementPolicy> },
  delivery: { readonly body?: string; readonly counting?: Counting; readonly own?: number },
  check: (fixture: ClientFixture<ScriptedTransport>, handled: number[]) => Promise<void> | void,
): Promise<void> {
  const { policy, ...rest } = options;
  const transport = new ScriptedTransport({}, { policy: { brokerCount: "beside", ...policy } });
  await withClient({ transport, deadLetter: true, ...rest }, async (fixture) => {
    const handled: number[] = [];
    fixture.bq.use(async (ctx, next) => {
      handled.push(ctx.attempt);
      await next();
    });
    const own = delivery.own === undefined ? {} : { maxAttempts: delivery.own };
    fixture.bq.handle(URN, () => {}, own);
    await fixture.bq.connect();
    transport.put("shop", delivery.body, { counting: delivery.counting ?? {} });
    await advanceUntilSettled(fixture.bq.consume({ waitMs: 0 }), fixture.clock);
    await check(fixture, handled);
  });
}

test("a message that was never settled, also when it ran alone, meets no handler", async () => {
  await delivered({}, { counting: { floor: 4 } }, ({ transport, seen }, handled) => {
    assert.deepEqual(handled, []);
    const { settlement } = transport.settled[0]!;
    assert.ok(settlement.kind === "deadLetter");
    assert.deepEqual([settlement.queue, settlement.reason], ["shop.dlq", "failed"]);
    const { attempts, dead_letter } = parseBody(text(settlement.record)) as {
      attempts: number;
      dead_letter: Record<string, unknown>;
    };
    assert.deepEqual([attempts, dead_letter["attempts"]], [4, 4]);
    const words =
      "Cannot handle message '6f1c2a3e-0000-4000-8000-000000000001' from 'shop' again: it " +
      "was delivered 4 times and never settled, limit 3; its worker may have ended while it was handled";
    assert.equal(dead_letter["error"], words);
    const [failed] = seen.of("failed");
    assert.equal((failed?.error as Error).message, words);
    assert.equal((failed?.error as { code?: string }).code, "never_settled");
    assert.deepEqual([failed?.attempt, seen.of("deadLettered")[0]?.attempt], [4, 4]);
  });
});

test("up to the cap by the broker's count the handler runs, whatever the body says", async () => {
  const rows: readonly [body: string, Counting, attempt: number][] = [
    [envelope({}), { floor: 2 }, 3],
    [envelope({ attempts: "7" }), { floor: 2 }, 8],
    [envelope({ attempts: "7" }), {}, 8],
    [envelope({}), { floor: 3 }, 4],
  ];
  for (const [body, counting, attempt] of rows) {
    await delivered({}, { body, counting }, ({ transport }, handled) => {
      assert.deepEqual(handled, [attempt]);
      assert.deepEqual(transport.settlements, ["ack"]);
    });
  }
});

test("where the broker counts in the body, a message beyond its cap meets no handler", async () => {
  const policy = { brokerCount: "body" } as const;
  await delivered({ policy }, { body: envelope({ attempts: "2" }) }, (_, handled) => {
    assert.deepEqual(handled, [3]);
  });
  await delivered({ policy }, { body: envelope({ attempts: "4" }) }, ({ transport }, handled) => {
    assert.deepEqual(handled, []);
    assert.deepEqual(transport.settlements, ["deadLetter"]);
  });
});

test("the handler's own cap overrides the client's, in both directions", async () => {
  await delivered({}, { counting: { floor: 4 }, own: 5 }, (_, handled) => {
    assert.deepEqual(handled, [5]);
  });
  await delivered({}, { counting: { floor: 2 }, own: 1 }, (_, handled) => {
    assert.deepEqual(handled, []);
  });
});

test("without records it is dropped with an event, or goes to the broker's own dead letters", async () => {
  const counting = { floor: 4 };
  await delivered({ deadLetter: false }, { counting }, ({ transport, seen }, handled) => {
    assert.deepEqual([handled, transport.settlements], [[], ["ack"]]);
    assert.deepEqual(seen.of("dropped").map(({ reason }) => reason), ["failed"]);
    assert.equal(seen.of("handled").length, 0);
  });
  const policy = { exhaustedOff: "native" } as const;
  await delivered({ deadLetter: false, policy }, { counting }, ({ transport }) => {
    const { settlement } = transport.settled[0]!;
    assert.ok(settlement.kind === "deadLetterNatively");
    assert.equal(settlement.reason, "max attempts exhausted");
    assert.match(settlement.description ?? "", /never settled/);
  });
});

test("a record that cannot be written leaves the message, and the next delivery writes it", async () => {
  const transport = new ScriptedTransport({}, { policy: { brokerCount: "beside" } });
  let full = true;
  transport.script.settle = (_, { kind }) => {
    if (kind !== "deadLetter" || !full) return undefined;
    full = false;
    return Promise.reject(new SettleWriteError("full"));
  };
  await withClient({ transport, deadLetter: true }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => assert.fail("no handler"));
    await bq.connect();
    for (let n = 0; n < 2; n++) transport.put("shop", undefined, { counting: { floor: 4 } });
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(transport.settlements, ["deadLetter", "return", "deadLetter"]);
    assert.equal(seen.of("writeFailed").length, 1);
  });
});
