/**
 * Tests `run()` and `consume()` when the transport fails or hangs (`runtime/worker/receivers.ts`).
 *
 * A _fatal_ error stops the worker. After any other failed receive or subscribe, the worker backs
 * off for 100 ms, which doubles with each further failure. `random: () => 0` removes the jitter. A
 * "return" settlement is a requeue.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueueError, ConnectionError } from "@bq/core";
import type { Delivery } from "@bq/core/transport";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, latch, NOW_MS, URN, withClient } from "../../fixtures/client.ts";
import { hangForever, ScriptedTransport } from "../scripted.ts";

const fatalError = new ConnectionError("access revoked", { fatal: true });

test("a fatal receive error on one queue rejects run() after the other queue stops gracefully", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    const handlerMayReturn = latch();
    const handled: string[] = [];
    bq.handle(URN, async (_, ctx) => {
      await handlerMayReturn.opened;
      handled.push(ctx.queue);
    });
    const running = bq.run({ queues: ["shop", "video"] });
    const runRejected = assert.rejects(running, (error) => error === fatalError);
    await clock.advance(0);
    transport.put("video");
    await clock.advance(0);

    // The next receive on "shop" fails, while a handler is still running on "video".
    transport.script.receive = (queue) => queue === "shop" ? Promise.reject(fatalError) : undefined;
    await clock.advance(1_000);
    assert.deepEqual(handled, []);
    assert.equal(transport.settled.length, 0);
    assert.deepEqual(bq.health().queues.map(({ state }) => state), ["stopping", "stopping"]);

    handlerMayReturn.open();
    await advanceUntilSettled(runRejected, clock);
    assert.deepEqual(handled, ["video"]);
    assert.deepEqual(transport.settlements, ["ack"]);
    assert.deepEqual(transport.log.slice(2).sort(), ["unsubscribe shop", "unsubscribe video"]);
    assert.deepEqual(bq.health().queues, []);
    assert.equal(seen.of("receiveFailed").length, 0);
    assert.equal(seen.events.at(-1)?.type, "stopped");
  });
});

test("a worker settles its active deliveries before a fatal error rejects run()", async () => {
  const transport = new ScriptedTransport({}, { maxConcurrentReceives: 2 });
  await withClient({ transport, concurrency: 2 }, async ({ bq, clock }) => {
    const handlerMayReturn = latch();
    bq.handle(URN, () => handlerMayReturn.opened);
    const runRejected = assert.rejects(bq.run(), (error) => error === fatalError);
    await clock.advance(0);
    transport.put("shop");
    await clock.advance(0);
    transport.script.receive = () => Promise.reject(fatalError);
    await clock.advance(1_500);
    assert.equal(transport.settled.length, 0);
    handlerMayReturn.open();
    await advanceUntilSettled(runRejected, clock);
    assert.deepEqual(transport.settlements, ["ack"]);
  });
});

for (const method of ["open", "subscribe"] as const) {
  test(`a fatal error from the transport's ${method}() rejects run() and consume() immediately`, async () => {
    const transport = new ScriptedTransport({ [method]: () => Promise.reject(fatalError) });
    await withClient({ transport }, async ({ bq, clock }) => {
      await assert.rejects(advanceUntilSettled(bq.run(), clock), (error) => error === fatalError);
      await assert.rejects(
        advanceUntilSettled(bq.consume(), clock),
        (error) => error === fatalError,
      );
      assert.equal(clock.now(), NOW_MS);
      assert.equal(bq.health().state, "idle");
    });
  });
}

test("run() rejects if a receive reports that the subscription is closed", async () => {
  const closedError = new BabelQueueError("closed", "Cannot receive: the subscription is closed");
  const transport = new ScriptedTransport({ receive: () => Promise.reject(closedError) });
  await withClient({ transport }, async ({ bq, clock }) => {
    await assert.rejects(advanceUntilSettled(bq.run(), clock), (error) => error === closedError);
  });
});

test("the worker reports failed receives, doubles its backoff and continues", async () => {
  const failures: readonly unknown[] = [
    new ConnectionError("reset by peer"),
    new Error("protocol error"),
    "just a text",
    undefined,
  ];
  const receivedAtMs: number[] = [];
  const transport = new ScriptedTransport();
  transport.script.receive = () => {
    receivedAtMs.push(transport.context!.clock.now() - NOW_MS);
    return receivedAtMs.length <= failures.length
      ? Promise.reject(failures[receivedAtMs.length - 1])
      : undefined;
  };
  await withClient({ transport, random: () => 0 }, async ({ bq, clock, seen }) => {
    let handled = 0;
    bq.handle(URN, () => void handled++);
    const running = bq.run();
    await clock.advance(1_500);
    assert.deepEqual(receivedAtMs, [0, 100, 300, 700, 1_500]);
    assert.deepEqual(
      seen.of("receiveFailed").map(({ queue, error, backOffMs }) => ({
        queue,
        message: error.message,
        backOffMs,
      })),
      [
        { queue: "shop", message: "reset by peer", backOffMs: 100 },
        { queue: "shop", message: "protocol error", backOffMs: 200 },
        { queue: "shop", message: "just a text", backOffMs: 400 },
        { queue: "shop", message: "undefined", backOffMs: 800 },
      ],
    );

    // The fifth receive works, and is waiting for a message.
    transport.put("shop");
    await clock.advance(0);
    assert.equal(handled, 1);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("the backoff resets to 100 ms after a successful receive", async () => {
  let succeeds = true;
  const transport = new ScriptedTransport();

  // Every other receive fails, starting with the first.
  transport.script.receive = () => {
    succeeds = !succeeds;
    return succeeds ? undefined : Promise.reject(new Error("flapping"));
  };
  await withClient({ transport, random: () => 0 }, async ({ bq, clock, seen }) => {
    const running = bq.run();
    await clock.advance(10_000);
    const backoffsMs = seen.of("receiveFailed").map(({ backOffMs }) => backOffMs);
    assert.ok(backoffsMs.length > 5, `only ${backoffsMs.length} receives failed`);
    assert.ok(backoffsMs.every((ms) => ms === 100), `the backoffs were ${backoffsMs}`);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("the backoff after failed receives is capped at 30 s", async () => {
  const transport = new ScriptedTransport({ receive: () => Promise.reject(new Error("down")) });
  await withClient({ transport, random: () => 0 }, async ({ bq, clock, seen }) => {
    const running = bq.run();
    await clock.advance(300_000);
    const backoffsMs = seen.of("receiveFailed").map(({ backOffMs }) => backOffMs);
    assert.deepEqual(backoffsMs.slice(-3), [30_000, 30_000, 30_000]);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("a receive that throws synchronously is reported as receiveFailed, and retried", async () => {
  const transport = new ScriptedTransport();
  transport.script.receive = () => {
    delete transport.script.receive;
    throw new Error("not even a promise");
  };
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    const running = bq.run();
    await clock.advance(100);
    assert.equal(seen.of("receiveFailed")[0]?.error.message, "not even a promise");
    assert.equal(transport.receives.length, 2);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("a failed subscribe is reported as receiveFailed, and retried with backoff", async () => {
  let subscribeCalls = 0;
  const transport = new ScriptedTransport({
    subscribe() {
      subscribeCalls++;
      return subscribeCalls < 4 ? Promise.reject(new Error("no such queue yet")) : undefined;
    },
  });
  await withClient({ transport, random: () => 0 }, async ({ bq, clock, seen }) => {
    const running = bq.run();

    // The fourth call is due after backoffs of 100 + 200 + 400 = 700 ms.
    await clock.advance(699);
    assert.equal(subscribeCalls, 3);
    assert.equal(transport.receives.length, 0);
    await clock.advance(1);
    assert.equal(subscribeCalls, 4);
    assert.equal(transport.receives.length, 1);
    assert.deepEqual(seen.of("receiveFailed").map(({ backOffMs }) => backOffMs), [100, 200, 400]);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("a hung subscribe times out after 30 s, and its subscription is closed if it arrives later", async () => {
  const brokerMayAnswer = latch();
  const transport = new ScriptedTransport();
  let subscribeCalls = 0;
  transport.script.subscribe = () => {
    subscribeCalls++;
    return subscribeCalls === 1 ? brokerMayAnswer.opened : undefined;
  };
  await withClient({ transport, random: () => 0 }, async ({ bq, clock, seen }) => {
    const running = bq.run();
    await clock.advance(29_999);
    assert.equal(subscribeCalls, 1);
    assert.equal(seen.of("receiveFailed").length, 0);
    await clock.advance(1);
    assert.match(seen.of("receiveFailed")[0]!.error.message, /'shop': timed out$/);

    // The second subscribe succeeds after the backoff.
    await clock.advance(100);
    assert.equal(subscribeCalls, 2);
    assert.equal(bq.health().queues[0]?.state, "working");
    assert.equal(transport.log.includes("unsubscribe shop"), false);

    // The first subscribe finally returns.
    brokerMayAnswer.open();
    await clock.advance(0);
    assert.deepEqual(transport.log, ["subscribe shop", "subscribe shop", "unsubscribe shop"]);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    assert.equal(transport.receives.length > 0, true, "the worker never called receive()");
  });
});

test("consume() waits at most 1 s for a hung unsubscribe", async () => {
  const transport = new ScriptedTransport({ endSubscription: () => hangForever() });
  await withClient({ transport }, async ({ bq, clock }) => {
    let hasResolved = false;
    const consuming = bq.consume({ waitMs: 0 }).then(() => hasResolved = true);
    await clock.advance(999);
    assert.equal(hasResolved, false);
    await clock.advance(1);
    assert.equal(hasResolved, true);
    await consuming;
  });
});

test("a hung receive times out 30 s after pollTimeoutMs, but a message that it returns later is handled", async () => {
  const brokerMayAnswer = latch();
  const transport = new ScriptedTransport();
  let lateDelivery: Delivery | undefined;
  transport.script.receive = () => {
    delete transport.script.receive;
    return brokerMayAnswer.opened.then(() => [lateDelivery!]);
  };
  await withClient({ transport, pollTimeoutMs: 500 }, async ({ bq, clock, seen }) => {
    const handled: string[] = [];
    bq.handle(URN, (_, ctx) => void handled.push(ctx.messageId));
    const running = bq.run();
    await clock.advance(30_499);
    assert.equal(transport.receives.length, 1);
    await clock.advance(1);
    assert.match(seen.of("receiveFailed")[0]!.error.message, /timed out$/);
    await clock.advance(100);
    assert.equal(transport.receives.length, 2);

    // No worker reads "elsewhere", so this message can arrive only through the hung receive.
    lateDelivery = transport.put("elsewhere");
    brokerMayAnswer.open();
    await clock.advance(0);
    assert.equal(handled.length, 1);
    assert.deepEqual(transport.settled.map(({ delivery }) => delivery === lateDelivery), [true]);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("a message that a hung receive returns after the shutdown is requeued immediately", async () => {
  const brokerMayAnswer = latch();
  const transport = new ScriptedTransport();
  transport.script.receive = () => brokerMayAnswer.opened.then(() => [transport.put("elsewhere")]);
  await withClient({ transport, shutdownTimeoutMs: 2_000 }, async ({ bq, clock, seen }) => {
    let handled = 0;
    bq.handle(URN, () => void handled++);
    const running = bq.run();
    await clock.advance(0);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    assert.equal(clock.now(), NOW_MS + 2_000);
    assert.deepEqual(seen.of("shutdownTimedOut").map(({ unfinished }) => unfinished), [0]);

    brokerMayAnswer.open();
    await clock.advance(0);
    assert.equal(handled, 0);
    assert.deepEqual(transport.settlements, ["return"]);
  });
});

test("a message that a hung receive returns after the shutdown is not settled if its lease has expired", async () => {
  const brokerMayAnswer = latch();
  const transport = new ScriptedTransport();
  await withClient({ transport, shutdownTimeoutMs: 2_000 }, async ({ bq, clock, seen }) => {
    await bq.connect();
    const stale = transport.put("elsewhere", undefined, { leaseUntilMs: NOW_MS + 1_000 });
    transport.script.receive = () => brokerMayAnswer.opened.then(() => [stale]);
    const running = bq.run();
    await clock.advance(0);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);

    // The shutdown took 2 s, and the lease lasted only 1 s.
    brokerMayAnswer.open();
    await clock.advance(0);
    assert.deepEqual(transport.settled, []);
    assert.equal(seen.of("leaseLost").length, 1);
  });
});

test("a plugin whose settle() returns one promise for the whole batch causes settleFailed, not a crash", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    bq.use({
      name: "async",
      subscription: (inner) => ({
        ...inner,
        settle: (batch) => Promise.all(inner.settle(batch)) as never,
      }),
    });
    bq.handle(URN, () => {});
    transport.put("shop");
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.match(seen.of("settleFailed")[0]!.error.message, /one promise for each/);
  });
});

// Contract: C134, G44.
test("the worker continues through failing and hung handlers, unknown URNs, poison and failed settlements", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, maxAttempts: 1, handlerTimeoutMs: 50 }, async ({ bq, clock }) => {
    const handled: unknown[] = [];
    const handlersByUrn: Record<string, () => unknown> = {
      throws: () => {
        throw new Error("boom");
      },
      rejects: () => Promise.reject(undefined),
      hangs: () => hangForever(),
      fine: () => handled.push("fine"),
    };
    for (const [urn, handler] of Object.entries(handlersByUrn)) bq.handle(urn, () => handler());
    const running = bq.run();
    await clock.advance(0);
    let settleCalls = 0;
    transport.script.settle = () => {
      settleCalls++;
      return settleCalls % 2 === 0 ? Promise.reject(new Error("settle failed")) : undefined;
    };
    for (const urn of ["throws", "unknown", "fine", "rejects", "hangs", "constructor", "fine"]) {
      transport.put("shop", `{"job":"${urn}"}`);
      transport.put("shop", "not json");
    }
    await clock.advance(60_000);

    // Two of the seven envelopes are "fine", and each of the seven is followed by a poison body.
    assert.equal(handled.length, 2);
    assert.equal(settleCalls, 7 * 2);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("concurrent receives that fail together double the backoff only once", async () => {
  const transport = new ScriptedTransport({}, { maxConcurrentReceives: 8 });
  await withClient({ transport, concurrency: 8, random: () => 0 }, async ({ bq, clock, seen }) => {
    transport.script.receive = () =>
      clock.sleep(10).then(() => Promise.reject(new Error("throttled")));
    const running = bq.handle(URN, () => {}).run();

    // All eight receives fail at 10, 120 and 330 ms.
    await clock.advance(400);
    assert.deepEqual(
      seen.of("receiveFailed").map(({ backOffMs }) => backOffMs),
      [100, 200, 400].flatMap((waitMs) => Array(8).fill(waitMs)),
    );
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});
