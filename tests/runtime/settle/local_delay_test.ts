/**
 * Tests local delays, on a broker that cannot delay.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { type BabelQueueOptions, RetryAfterError } from "@bq/core";
import type { Settlement, SettlementPolicy } from "@bq/core/transport";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  type ClientFixture,
  envelope,
  NOW_MS,
  parseBody,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { hangForever, type ScriptedOptions, ScriptedTransport } from "../scripted.ts";

const cannotDelay: ScriptedOptions = { policy: { retryDelay: { kind: "local" } } };

/** Runs a test on a broker that cannot delay, its worker at work and its handler asking for delays. */
async function whileDelayed(
  options: BabelQueueOptions,
  work: (fixture: ClientFixture<ScriptedTransport>, running: Promise<void>) => Promise<void>,
  transport: ScriptedTransport = new ScriptedTransport({}, cannotDelay),
): Promise<void> {
  await withClient({ transport, ...options }, async (fixture) => {
    const { bq, clock } = fixture;
    bq.handle(URN, ({ afterMs }) => {
      if (typeof afterMs === "number") throw new RetryAfterError(afterMs);
    });
    const running = bq.run();
    await clock.advance(0);
    await work(fixture, running);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
}

const after = (ms: number): string => envelope({ data: `{"afterMs":${ms}}` });

/** The count that a retry writes. */
function written(settlement: Settlement | undefined): unknown {
  assert.equal(settlement?.kind, "retry");
  return [settlement.attempts, settlement.delayMs, parseBody(text(settlement.body)).attempts];
}

test("where the broker cannot delay, the worker delays locally without a handler slot, then retries", async () => {
  await whileDelayed({}, async ({ bq, transport, clock, seen }) => {
    transport.put("shop", after(5_000));
    await clock.advance(0);
    const health = bq.health().queues[0]!;
    assert.deepEqual([health.delayedLocally, health.inFlight, health.settling], [1, 0, 0]);
    for (let n = 0; n < 3; n++) transport.put("shop");
    await clock.advance(4_999);
    assert.deepEqual(transport.settlements, ["ack", "ack", "ack"]);
    assert.equal(seen.of("retried").length, 0);
    await clock.advance(1);
    assert.deepEqual(written(transport.settled[3]?.settlement), [1, 0, 1]);
    assert.equal(bq.health().queues[0]!.delayedLocally, 0);
    assert.equal(seen.of("retried").length, 1);
  });
});

test("a local delay follows the retry options when the handler asks for no delay", async () => {
  await whileDelayed(
    { retry: { baseMs: 300, multiplier: 2 } },
    async ({ bq, transport, clock }) => {
      bq.handle("urn:babel:boom", () => {
        throw new Error("boom");
      });
      transport.put("shop", envelope({ job: '"urn:babel:boom"', attempts: "1" }));
      await clock.advance(599);
      assert.deepEqual(transport.settlements, []);
      await clock.advance(1);
      assert.deepEqual(transport.settlements, ["retry"]);
    },
  );
});

test("a local delay is cut by maxLocalDelayMs, with one warning for the worker", async () => {
  for (
    const [retry, maxMs] of [[{}, 30_000], [{ maxLocalDelayMs: 700 }, 700], [
      { maxLocalDelayMs: 0 },
      0,
    ]] as const
  ) {
    await whileDelayed({ retry, concurrency: 3 }, async ({ transport, clock, seen }) => {
      for (let n = 0; n < 3; n++) transport.put("shop", after(60_000));
      if (maxMs > 0) {
        await clock.advance(maxMs - 1);
        assert.deepEqual(transport.settlements, []);
        await clock.advance(1);
      } else await clock.advance(0);
      assert.deepEqual(transport.settlements, ["retry", "retry", "retry"]);
      const warnings = seen.of("warning").filter(({ code }) => code === "delayCut");
      assert.deepEqual(warnings.map(({ level }) => level), ["warn"]);
      assert.match(warnings[0]!.message, /60000 ms/);
    });
  }
});

test("stop() cuts local delays short: the messages are retried, counted, at once", async () => {
  await whileDelayed({ concurrency: 2 }, async ({ bq, transport, clock, seen }, running) => {
    for (let n = 0; n < 2; n++) transport.put("shop", after(10_000));
    await clock.advance(1_000);
    assert.equal(bq.health().queues[0]!.delayedLocally, 2);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    assert.equal(clock.now(), NOW_MS + 1_000);
    for (const { settlement } of transport.settled) {
      assert.deepEqual(written(settlement), [1, 0, 1]);
    }
    assert.deepEqual([transport.settled.length, seen.of("retried").length], [2, 2]);
  });
});

test("a message that fails while the worker stops is not delayed locally", async () => {
  await whileDelayed({}, async ({ bq, transport, clock }, running) => {
    bq.handle("urn:babel:slow", async () => {
      await clock.sleep(2_000);
      throw new RetryAfterError(10_000);
    });
    transport.put("shop", envelope({ job: '"urn:babel:slow"' }));
    await clock.advance(0);
    const stopping = bq.stop();
    await clock.advance(2_000);
    await Promise.all([stopping, running]);
    assert.deepEqual(transport.settlements, ["retry"]);
    assert.equal(clock.now(), NOW_MS + 2_000);
  });
});

test("consume() that ends cuts local delays short too", async () => {
  const transport = new ScriptedTransport({}, cannotDelay);
  await withClient({ transport }, async ({ bq, clock }) => {
    await bq.connect();
    bq.handle(URN, () => {
      throw new RetryAfterError(10_000);
    });
    transport.put("shop");
    const consuming = bq.consume({ waitMs: 100 });
    await clock.advance(99);
    assert.equal(transport.settled.length, 0);
    await clock.advance(1);
    const counts = await consuming;
    assert.deepEqual([counts.failed, counts.retried], [1, 1]);
  });
});

test("a thousand messages are delayed locally at a time; further ones are retried at once, with one warning", async () => {
  await whileDelayed({ concurrency: 10 }, async ({ bq, transport, clock, seen }) => {
    for (let n = 0; n < 1_010; n++) transport.put("shop", after(5_000));
    await clock.advance(100);
    assert.equal(bq.health().queues[0]!.delayedLocally, 1_000);
    assert.equal(transport.settled.length, 10);
    const warnings = seen.of("warning").filter(({ code }) => code === "localDelayLimit");
    assert.equal(warnings.length, 1);
    assert.match(warnings[0]!.message, /^a delay was skipped because 1000 messages/);
    await clock.advance(5_000);
    assert.equal(transport.settled.length, 1_010);
  });
});

test("a message that cannot be retried waits before its return, also beyond a thousand", async () => {
  const transport = new ScriptedTransport({}, {
    policy: { retry: "impossible", writeFailed: { kind: "return", localDelayMs: 1_000 } },
  });
  await withClient({ transport, concurrency: 10 }, async ({ bq, clock }) => {
    bq.handle(URN, () => Promise.reject(new Error("boom")));
    for (let n = 0; n < 1_010; n++) transport.put("shop");
    const running = bq.run();
    await clock.advance(999);
    assert.equal(transport.settled.length, 0);
    await clock.advance(1);
    assert.deepEqual(transport.settlements, Array(1_010).fill("return"));
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("the release of an unknown URN is delayed locally for a second where the broker redelivers at once", async () => {
  const options = { onUnknownUrn: "release" } as const;
  for (const [releaseMs, waitMs] of [[0, 1_000], [400, 400]] as const) {
    await whileDelayed(
      { ...options, unknownUrnReleaseDelayMs: releaseMs },
      async ({ transport, clock }) => {
        transport.put("shop", envelope({ job: '"urn:babel:unknown"' }));
        await clock.advance(waitMs - 1);
        assert.deepEqual(transport.settlements, []);
        await clock.advance(1);
        assert.deepEqual(transport.settled.map(({ settlement }) => settlement), [
          { kind: "release", delayMs: 0 },
        ]);
      },
    );
  }
});

test("the lease of a message that is delayed locally is extended", async () => {
  const transport = new ScriptedTransport({}, { ...cannotDelay, leaseMs: 1_000 });
  await whileDelayed({}, async ({ clock, seen }) => {
    const delivery = transport.put("shop", after(3_000));
    await clock.advance(3_000);
    assert.deepEqual(transport.settlements, ["retry"]);
    assert.ok(transport.extended.length >= 4, `${transport.extended.length}`);
    assert.ok(transport.extended.every((extended) => extended === delivery));
    const extended = transport.extended.length;
    await clock.advance(10_000);
    assert.deepEqual([transport.extended.length, seen.of("leaseLost").length], [extended, 0]);
  }, transport);
});

test("a message that is lost while it is delayed locally is not settled", async () => {
  const ways: Record<string, (fixture: ClientFixture<ScriptedTransport>) => Promise<void>> = {
    "the transport says so": async ({ transport, clock }) => {
      await clock.advance(100);
      transport.subscriptions[0]!.lost(last!, new Error("channel gone"));
    },
    "extend() gives null": async ({ transport, clock }) => {
      transport.script.extend = () => Promise.resolve(null);
      await clock.advance(500);
    },
    "the lease runs out": async ({ transport, clock }) => {
      transport.script.extend = () => hangForever();
      await clock.advance(1_000);
    },
  };
  let last: ReturnType<ScriptedTransport["put"]> | undefined;
  for (const [way, happen] of Object.entries(ways)) {
    const transport = new ScriptedTransport({}, { ...cannotDelay, leaseMs: 1_000 });
    await whileDelayed({}, async (fixture) => {
      last = transport.put("shop", after(20_000));
      await fixture.clock.advance(0);
      await happen(fixture);
      assert.equal(fixture.bq.health().queues[0]!.delayedLocally, 0, way);
      await fixture.clock.advance(60_000);
      assert.deepEqual(transport.settled, [], way);
      assert.equal(fixture.seen.of("leaseLost").length, 1, way);
    }, transport);
  }
});

test("a broker with retry tiers gets no local delay", async () => {
  const transport = new ScriptedTransport({}, { policy: { retryDelay: { kind: "tiers" } } });
  await whileDelayed({}, async ({ clock, seen }) => {
    transport.put("shop", after(60_000));
    await clock.advance(0);
    assert.deepEqual(written(transport.settled[0]?.settlement), [1, 0, 1]);
    assert.equal(seen.of("warning").filter(({ code }) => code === "delayCut").length, 0);
  }, transport);
});

test("an event says how long a message waits in all, in the worker and at the broker", async () => {
  const rows: readonly (readonly [SettlementPolicy["retryDelay"], number])[] = [
    [{ kind: "local" }, 1_500],
    [{ kind: "native" }, 1_500],
    [{ kind: "native", waitsMs: (delayMs) => Math.ceil(delayMs / 1_000) * 1_000 }, 2_000],
    [{ kind: "tiers" }, 0],
    [{ kind: "tiers", waitsMs: (attempts) => attempts * 5_000 }, 5_000],
  ];
  for (const [retryDelay, waitsMs] of rows) {
    const transport = new ScriptedTransport({}, { policy: { retryDelay } });
    await withClient({ transport }, async ({ bq, clock, seen }) => {
      await bq.connect();
      bq.handle(URN, () => {
        throw new RetryAfterError(1_500);
      });
      const running = bq.run();
      transport.put("shop");
      await clock.advance(10_000);
      assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [waitsMs]);
      assert.equal(seen.of("warning").some(({ code }) => code === "delayCut"), false);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    });
  }
});

test("a local delay that a stop cuts short reports its real length, with a warning", async () => {
  for (const verb of ["stop", "consume"] as const) {
    const transport = new ScriptedTransport({}, cannotDelay);
    await withClient({ transport }, async ({ bq, clock, seen }) => {
      await bq.connect();
      bq.handle(URN, () => {
        throw new RetryAfterError(20_000);
      });
      transport.put("shop");
      if (verb === "consume") await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      else {
        const running = bq.run();
        await clock.advance(3_000);
        await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
      }
      const delayMs = seen.of("retried")[0]!.delayMs;
      assert.ok(verb === "stop" ? delayMs > 0 && delayMs <= 3_000 : delayMs < 20_000, `${delayMs}`);
      const cuts = seen.of("warning").filter(({ code }) => code === "delayCut");
      assert.equal(cuts.length, 1, verb);
      assert.match(cuts[0]!.message, /20000 ms .* stopped receiving/);
    });
  }
});
