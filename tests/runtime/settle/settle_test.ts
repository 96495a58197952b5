/**
 * Tests settles that fail, expire or hang.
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

/** Runs a test with a handler that throws where the data says so. */
async function onScript(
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

const fails = envelope({ data: '{"fails":true}' });

// Contract: G42.
test("a failed settle is reported and not repeated, and the next message is handled", async () => {
  const failures: readonly (() => Promise<never>)[] = [
    () => Promise.reject(new Error("channel gone")),
    () => Promise.reject("channel gone"),
    () => {
      throw new Error("channel gone");
    },
  ];
  for (const failure of failures) {
    let first = true;
    const settle = (): Promise<never> | undefined => {
      if (!first) return undefined;
      first = false;
      return failure();
    };
    await onScript(
      { script: { settle }, deadLetter: true },
      async ({ bq, transport, clock, seen }) => {
        for (let n = 0; n < 2; n++) transport.put("shop");
        const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
        assert.deepEqual(counts, { ...NO_COUNTS, handled: 2 });
        assert.deepEqual(transport.settlements, ["ack", "ack"]);
        assert.deepEqual(
          seen.of("settleFailed").map(({ error, level }) => [error.message, level]),
          [
            ["channel gone", "error"],
          ],
        );
      },
    );
  }
});

// Contract: C142, C143, G43.
test("a retry that fails on the way is reported, and counted as no retry", async () => {
  const settle = (): Promise<never> => Promise.reject(new Error("channel gone"));
  await onScript({ script: { settle } }, async ({ bq, transport, clock, seen }) => {
    transport.put("shop", fails);
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(counts, { ...NO_COUNTS, failed: 1 });
    assert.deepEqual(transport.settlements, ["retry"]);
    assert.deepEqual([seen.of("retried").length, seen.of("settleFailed").length], [0, 1]);
  });
});

test("a write that fails keeps the message in the broker's way, once", async () => {
  const writes = (settles: number) => {
    let n = 0;
    return {
      settle: (): Promise<never> | undefined =>
        ++n <= settles ? Promise.reject(new SettleWriteError("disk full")) : undefined,
    };
  };
  for (const deadLetter of [true, false]) {
    const options = { deadLetter, maxAttempts: deadLetter ? 1 : 3 };
    const wanted: Settlement["kind"] = deadLetter ? "deadLetter" : "retry";
    await onScript({ script: writes(1), ...options }, async ({ bq, transport, clock, seen }) => {
      transport.put("shop", fails);
      const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(counts, { ...NO_COUNTS, failed: 1, returned: 1 });
      assert.deepEqual(transport.settlements, [wanted, "return"]);
      assert.deepEqual(seen.of("writeFailed").map(({ error }) => error.message), ["disk full"]);
      assert.deepEqual(seen.of("returned").map(({ cause }) => cause), ["writeFailed"]);
      assert.equal(seen.of("settleFailed").length, 0);
    });
    await onScript({ script: writes(2), ...options }, async ({ bq, transport, clock, seen }) => {
      transport.put("shop", fails);
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(transport.settlements, [wanted, "return"]);
      assert.deepEqual([seen.of("writeFailed").length, seen.of("settleFailed").length], [1, 1]);
    });
  }
});

test("a decision that cannot be made keeps the message, and is reported", async () => {
  const broken = (): never => {
    throw new Error("no name for it");
  };
  const onUnknownUrn = "dead_letter" as const;
  const rows: readonly (readonly [body: string, options: BabelQueueOptions])[] = [
    [fails, { deadLetter: true, maxAttempts: 1 }],
    ["[]", { deadLetter: true }],
    [envelope({ job: '"urn:babel:unknown"' }), { onUnknownUrn }],
  ];
  for (const [body, options] of rows) {
    const policy = { deadLetterQueue: broken };
    await onScript({ policy, ...options }, async ({ bq, transport, clock, seen }) => {
      transport.put("shop", body);
      transport.put("shop");
      const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual([counts.deadLettered, counts.dropped, counts.handled], [0, 0, 1]);
      assert.equal(transport.settled.length, 2);
      const first = transport.settled.find(({ delivery }) => text(delivery.body) === body);
      // Whichever way it is kept: what must not happen is that it is gone.
      assert.ok(
        ["return", "leave", "retry"].includes(first!.settlement.kind),
        first!.settlement.kind,
      );
      assert.equal(seen.of("settleFailed").length, 0);
      const emitted = seen.of("writeFailed");
      assert.deepEqual(emitted.map(({ error }) => error.message), ["no name for it"]);
      assert.equal(seen.of("dropped").length, 0);
    });
  }
});

test("a broker that would give the message back at once is asked after a pause", async () => {
  let first = true;
  const settle = (): Promise<never> | undefined => {
    if (!first) return undefined;
    first = false;
    return Promise.reject(new SettleWriteError("disk full"));
  };
  const policy = { writeFailed: { kind: "leave", localDelayMs: 1_000 } } as const;
  await onScript({ script: { settle }, policy }, async ({ bq, transport, clock }) => {
    transport.put("shop", fails);
    const working = bq.run();
    await clock.advance(999);
    assert.deepEqual(transport.settlements, ["retry"]);
    assert.equal(bq.health().queues[0]?.delayedLocally, 1);
    await clock.advance(1);
    assert.deepEqual(transport.settlements, ["retry", "leave"]);
    await advanceUntilSettled(Promise.all([bq.stop(), working]), clock);
  });
});

/** Delay the delivery locally and write again, as RabbitMQ's rule says. */
const AGAIN = {
  writeFailed: { kind: "again", localDelayMs: 1_000, maxLocalDelayMs: 4_000, forMs: 20_000 },
} as const;

test("the worker repeats a failed write with backoff, keeps the delivery and does not rerun the handler", async () => {
  for (const deadLetter of [true, false]) {
    const options = { policy: AGAIN, deadLetter, maxAttempts: deadLetter ? 1 : 3 };
    const wanted: Settlement["kind"] = deadLetter ? "deadLetter" : "retry";
    let failures = 0;
    const settle = (): Promise<never> | undefined =>
      ++failures <= 4 ? Promise.reject(new SettleWriteError("queue full")) : undefined;
    await onScript({ script: { settle }, ...options }, async ({ bq, transport, clock, seen }) => {
      transport.put("shop", fails);
      const working = bq.run();
      // Again after 1, 2, 4 and 4 s.
      for (const [waitMs, settles] of [[999, 1], [1, 2], [2_000, 3], [3_999, 3], [4_000, 4]]) {
        await clock.advance(waitMs!);
        assert.equal(transport.settled.length, settles);
      }
      assert.equal(seen.of("writeFailed").length, 4);
      assert.equal(bq.health().queues[0]?.delayedLocally, 1);
      await clock.advance(1);
      assert.deepEqual(transport.settlements, Array.from({ length: 5 }, () => wanted));
      assert.equal(seen.of("failed").length, 1, "the handler ran once");
      assert.equal(seen.of(deadLetter ? "deadLettered" : "retried").length, 1);
      assert.equal(seen.of("returned").length, 0);
      await advanceUntilSettled(Promise.all([bq.stop(), working]), clock);
    });
  }
});

test("a message whose write fails is returned when the worker stops or its time is over", async () => {
  const settle = (_: unknown, settlement: Settlement): Promise<never> | undefined =>
    settlement.kind === "return" ? undefined : Promise.reject(new SettleWriteError("queue full"));
  for (const stops of [true, false]) {
    const options = { policy: AGAIN, deadLetter: true, maxAttempts: 1 };
    await onScript({ script: { settle }, ...options }, async ({ bq, transport, clock, seen }) => {
      transport.put("shop", fails);
      const working = bq.run();
      await clock.advance(stops ? 3_500 : 19_000);
      assert.equal(seen.of("returned").length, 0);
      if (stops) await advanceUntilSettled(Promise.all([bq.stop(), working]), clock);
      else await clock.advance(8_000);
      assert.deepEqual(seen.of("returned").map(({ cause }) => cause), ["writeFailed"]);
      assert.equal(transport.settlements.at(-1), "return");
      assert.equal(seen.of("failed").length, 1);
      if (!stops) await advanceUntilSettled(Promise.all([bq.stop(), working]), clock);
    });
  }
});

test("while a thousand messages cannot be written no further one is taken, and one that goes makes room", async () => {
  let refuses = true;
  const settle = (): Promise<never> | undefined =>
    refuses ? Promise.reject(new SettleWriteError("queue full")) : undefined;
  const options = { policy: AGAIN, deadLetter: true, maxAttempts: 1, concurrency: 100 };
  await onScript({ script: { settle }, ...options }, async ({ bq, transport, clock, seen }) => {
    for (let n = 0; n < 1_200; n++) transport.put("shop", fails);
    const working = bq.run();
    await clock.advance(3_000);
    assert.ok(seen.of("failed").length >= 1_000 && seen.of("failed").length <= 1_100);
    refuses = false;
    await clock.advance(10_000);
    assert.equal(seen.of("deadLettered").length, 1_200);
    assert.equal(seen.of("failed").length, 1_200, "each handler ran once");
    await advanceUntilSettled(Promise.all([bq.stop(), working]), clock);
  });
});

test("an expired settle is reported and not counted", async () => {
  const settle = (): Promise<"expired"> => Promise.resolve("expired");
  await onScript(
    { script: { settle }, deadLetter: true },
    async ({ bq, transport, clock, seen }) => {
      transport.put("shop");
      transport.put("shop", fails);
      transport.put("shop", "not json");
      const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(counts, { ...NO_COUNTS, handled: 1, failed: 1 });
      assert.deepEqual(seen.of("expired").map(({ level }) => level), ["warn", "warn", "warn"]);
      assert.deepEqual([seen.of("retried").length, seen.of("deadLettered").length], [0, 0]);
    },
  );
});

test("a settle without an answer is given up after 30 s, and a late answer changes nothing", async () => {
  const late: readonly (() => Promise<"settled" | "expired">)[] = [
    () => Promise.resolve("settled"),
    () => Promise.resolve("expired"),
    () => Promise.reject(new Error("too late")),
    () => Promise.reject(new SettleWriteError("too late")),
  ];
  for (const answer of late) {
    const answering = latch();
    const settle = (): Promise<"settled" | "expired"> => answering.opened.then(answer);
    await onScript({ script: { settle } }, async ({ bq, transport, clock, seen }) => {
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
      assert.deepEqual([seen.of("settleFailed").length, transport.settled.length], [1, 1]);
      assert.deepEqual([seen.of("expired").length, seen.of("writeFailed").length], [0, 0]);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    });
  }
});

test("a worker whose settles all hang continues once they are given up", async () => {
  const script = { settle: () => hangForever<"settled">() };
  await onScript({ script }, async ({ bq, transport, clock, seen }) => {
    const running = bq.run();
    await clock.advance(0);
    for (let n = 0; n < 5; n++) transport.put("shop");
    await clock.advance(29_999);
    assert.equal(seen.of("handled").length, 2);
    await clock.advance(1);
    assert.equal(seen.of("handled").length, 4);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("every end of a message that meets no handler is one call and one event", async () => {
  const rows: readonly [
    policy: ScriptedOptions["policy"] & object,
    body: string,
    settlement: Settlement["kind"],
    event: "left" | "deadLettered" | "dropped" | "returned" | "retried",
    count: Partial<typeof NO_COUNTS>,
  ][] = [
    [{ poison: { deletable: true, off: "leave", optedOut: "leave" } }, "[]", "leave", "left", {}],
    [
      { poison: { deletable: true, off: "native", optedOut: "native" } },
      "[]",
      "deadLetterNatively",
      "deadLettered",
      { deadLettered: 1 },
    ],
    [
      { poison: { deletable: true, off: "deadLetter", optedOut: "deadLetter" } },
      "[]",
      "deadLetter",
      "deadLettered",
      { deadLettered: 1 },
    ],
    [
      { poison: { deletable: true, off: "drop", optedOut: "drop" } },
      "[]",
      "ack",
      "dropped",
      { dropped: 1 },
    ],
    [
      { poison: { deletable: true, off: "retry", optedOut: "retry" } },
      "[]",
      "retry",
      "retried",
      { retried: 1 },
    ],
    [
      { exhaustedOff: "native" },
      envelope({ data: '{"fails":true}', attempts: "2" }),
      "deadLetterNatively",
      "deadLettered",
      { failed: 1, deadLettered: 1 },
    ],
    [{ retry: "impossible" }, fails, "return", "returned", { failed: 1, returned: 1 }],
  ];
  for (const [policy, body, settlement, event, count] of rows) {
    await onScript({ policy }, async ({ bq, transport, clock, seen }) => {
      transport.put("shop", body);
      const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(counts, { ...NO_COUNTS, ...count }, settlement);
      assert.deepEqual(transport.settlements, [settlement]);
      assert.equal(seen.of(event).length, 1, event);
      assert.equal(clock.now(), NOW_MS);
    });
  }
});

test("an event names the place of a dead-lettered message and why it is there", async () => {
  const policy = { poison: { deletable: true, off: "native", optedOut: "native" } } as const;
  await onScript({ policy }, async ({ bq, transport, clock, seen }) => {
    transport.put("shop", "[]");
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    const [event] = seen.of("deadLettered");
    assert.deepEqual([event?.reason, event?.deadLetterQueue], ["native", ""]);
    const [poison] = seen.of("poison");
    assert.deepEqual(transport.settled[0]?.settlement, {
      kind: "deadLetterNatively",
      reason: "poison",
      description: `Undecodable BabelQueue body: ${poison?.cause}`,
    });
    assert.deepEqual([poison?.queue, poison?.urn, poison?.messageId], ["shop", "", ""]);
    assert.ok(poison!.cause.length > 0);
  });
  for (
    const [options, queue] of [
      [{ deadLetter: { suffix: "-dead" } }, "shop-dead"],
      [{ deadLetter: "graveyard" }, "graveyard"],
      [{ onUnknownUrn: "dead_letter" }, "shop.dlq"],
    ] as const
  ) {
    await onScript(options, async ({ bq, transport, clock, seen }) => {
      transport.put("shop", "[]");
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      const [event] = seen.of("deadLettered");
      assert.deepEqual([event?.reason, event?.deadLetterQueue], ["poison", queue]);
    });
  }
});
