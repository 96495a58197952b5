/**
 * Tests timers while the companion's store or the broker fails (`features/companion/timers/`).
 *
 * A _timer_ is a delayed message in the store. When it is due, a worker _releases_ it: the worker
 * claims the timer, publishes its message, and removes the timer. A timer that can never be
 * published is _parked_ until an operator deals with it.
 *
 * Most tests imitate Redis with its default layout, which needs a timer for every delayed publish.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { monitor, PublishManyError, RetryAfterError } from "@bq/core";
import { companionAdmin } from "@bq/core/companion";
import {
  type Outgoing,
  type PublishOutcome,
  tooLargeOutcome,
  type Transport,
} from "@bq/core/transport";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, HOUR, SECOND, start, URN, warningsOf, withFixture } from "./fixture.ts";

const refused = (): Promise<never> => Promise.reject(new Error("ECONNREFUSED"));
const silent = (): Promise<never> => new Promise(() => {});

test("while the store is down, only the calls that need it fail, and the client reports the outage", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { bq, seen } = fixture.client();
    fixture.fault = refused;
    await start(bq.handle(URN, () => {}), fixture.clock);
    await assert.rejects(bq.publish(URN, {}, { delayMs: HOUR }), {
      code: "publish_failed",
      message: "Cannot store a timer in the companion (memory): ECONNREFUSED",
    });
    const batchError = await bq.publishMany(
      [0, HOUR].map((delayMs) => ({ message: URN, data: {}, delayMs })),
    ).catch((error) => error);
    assert.ok(batchError instanceof PublishManyError, `publishMany() gave ${batchError}`);
    assert.deepEqual(batchError.results.map(({ status }) => status), ["confirmed", "failed"]);
    await assert.rejects(bq.cancel("a"), { code: "connection" });

    // The worker handles the undelayed message and stays healthy, but reports the outage.
    await fixture.clock.advance(5 * SECOND);
    assert.equal(seen.of("handled").length, 1);
    assert.deepEqual(warningsOf(seen), ["companionDown"]);
    assert.equal((await bq.size()).timers, null);
    assert.ok(bq.health().ok, `health() is ${JSON.stringify(bq.health())}`);
    assert.match(bq.health().companion!.error!.message, /ECONNREFUSED/);
    const metrics = await monitor(bq, { queues: [] })(new Request("http://127.0.0.1/metrics"));
    assert.match(await metrics.text(), /^bq_companion_up 0$/m);

    // The store recovers.
    fixture.fault = undefined;
    await fixture.clock.advance(SECOND);
    assert.deepEqual(bq.health().companion, { error: null });
  }));

test("a delayed publish() rejects with publish_uncertain if the store never replies", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    fixture.fault = silent;
    const published = assert.rejects(fixture.client().bq.publish(URN, {}, { delayMs: HOUR }), {
      code: "publish_uncertain",
    });
    // A store call is aborted after 5 s, and then has 1 s more to reject.
    await fixture.clock.advance(6 * SECOND);
    await published;
  }));

for (const [how, fault] of Object.entries({ "refuses": refused, "never confirms": silent })) {
  test(`if the store ${how} a retry's timer, the worker keeps the original and retries it with a shorter delay`, () =>
    withFixture(BROKERS.redis, async (fixture) => {
      const { bq, seen } = fixture.client();
      const attempts: number[] = [];
      bq.handle(URN, (_, { attempt }) => {
        attempts.push(attempt);
        if (attempts.length === 1) throw new RetryAfterError(HOUR);
      });
      await start(bq, fixture.clock);
      fixture.fault = (method) => method === "put" ? fault() : undefined;
      await bq.publish(URN, {});
      await fixture.clock.advance(10 * SECOND);
      assert.equal((await bq.size()).inFlight, 1);
      await fixture.clock.advance(30 * SECOND);
      assert.deepEqual(attempts, [1, 2]);
      assert.deepEqual(warningsOf(seen), ["companionDown", "delayCut"]);
    }));
}

test("a timer that the store could not remove is not released twice", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { bq, seen } = fixture.client();
    await bq.publish(URN, {}, { delayMs: SECOND });
    fixture.fault = (method) => method === "remove" ? refused() : undefined;
    await start(bq.handle(URN, () => {}), fixture.clock);
    // Removals fail for longer than the claim's lease of 15 s.
    await fixture.clock.advance(20 * SECOND);
    fixture.fault = undefined;
    await fixture.clock.advance(20 * SECOND);
    assert.equal(seen.of("handled").length, 1);
    assert.equal((await bq.size()).timers, 0);
  }));

test("a refused or unreadable timer stays in the store, and blocks no other timer", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    let isRefused = true;
    const refuseLargeMessages = (transport: Transport): Transport => ({
      ...transport,
      async publish(queue, messages, options) {
        const accepted = messages.filter(({ headers }) => !(isRefused && headers?.["x-large"]));
        const outcomes = (await transport.publish(queue, accepted, options)).values();
        return messages.map((message) =>
          accepted.includes(message)
            ? outcomes.next().value!
            : { status: "failed", error: new Error("too large") }
        );
      },
    });
    const { bq, seen } = client({}, refuseLargeMessages);
    // The first timer has an unknown format, the second is refused, and the third is valid.
    const data = new TextEncoder().encode('{"v":2}\n');
    await store.put(
      [{ id: "x", version: "x", queue: "memory:default", dueAtMs: 0, data }],
      new AbortController().signal,
    );
    await bq.publish(URN, {}, { delayMs: SECOND, headers: { "x-large": "1" } });
    await bq.publish(URN, {}, { delayMs: 2 * SECOND });
    await start(bq.handle(URN, () => {}), clock);
    await clock.advance(4 * SECOND);
    assert.equal(seen.of("handled").length, 1);
    assert.deepEqual(warningsOf(seen), ["timerFailed", "timerFailed"]);

    // Once the broker accepts the second timer, only the unreadable timer remains.
    isRefused = false;
    await clock.advance(4 * SECOND);
    assert.equal(seen.of("handled").length, 2);
    assert.equal((await bq.size()).timers, 1);
  }));

test("close() waits for a release in progress, so that the timer is not released twice", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const slow = (transport: Transport): Transport => ({
      ...transport,
      publish: (...args) => clock.sleep(3 * SECOND).then(() => transport.publish(...args)),
    });
    const { bq } = client({}, slow);
    await bq.publish(URN, {}, { delayMs: SECOND });
    await start(bq.handle(URN, () => {}), clock);
    // The release lasts from 1 s to 4 s, and the client starts to close at 2 s.
    await clock.advance(2 * SECOND);
    await Promise.all([bq.close(), clock.advance(3 * SECOND)]);
    assert.deepEqual(await client().bq.size(), { ready: 1, delayed: 0, inFlight: 0, timers: 0 });

    // Another worker runs until the claim's lease of 15 s would have expired.
    const successor = client();
    await start(successor.bq.handle(URN, () => {}), clock);
    await clock.advance(20 * SECOND);
    assert.equal(successor.seen.of("handled").length, 1);
  }));

test("a due timer that the broker keeps refusing causes a stalled event, and cannot be cancelled", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq, seen } = client({}, (transport) => ({ ...transport, publish: refused }));
    const id = await bq.publish(URN, {}, { cancelable: true });
    await start(bq.handle(URN, () => {}), clock);
    await clock.advance(62 * SECOND);
    assert.deepEqual(seen.of("stalled").map(({ reason }) => reason), ["writeFailed"]);
    assert.match(bq.health().companion!.error!.message, /ECONNREFUSED/);
    assert.equal(await bq.cancel(id), false);
  }));

test("a retry runs only once if its timer was stored but never confirmed", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { bq } = fixture.client();
    const attempts: number[] = [];
    bq.handle(URN, (_, { attempt }) => {
      attempts.push(attempt);
      if (attempts.length === 1) throw new RetryAfterError(20 * SECOND);
    });
    const put = fixture.store.put.bind(fixture.store);
    fixture.store.put = (...args) => put(...args).then(silent);
    await bq.publish(URN, {});
    await start(bq, fixture.clock);
    await fixture.clock.advance(60 * SECOND);
    // The worker retries the original instead, so it must withdraw the timer.
    assert.deepEqual(attempts, [1, 2]);
    assert.equal((await bq.size()).timers, 0);
  }));

test("on Kafka without retry topics, attempts are still counted while the store is down", () =>
  withFixture(BROKERS.kafka, async (fixture) => {
    const { bq, seen } = fixture.client({ retry: { baseMs: 5 * SECOND } });
    await start(bq.handle(URN, () => Promise.reject(new Error("no"))), fixture.clock);
    fixture.fault = refused;
    await bq.publish(URN, {});
    await fixture.clock.advance(11 * SECOND);
    assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [5 * SECOND, 5 * SECOND]);
    assert.deepEqual(seen.of("deadLettered").map(({ attempt }) => attempt), [3]);
  }));

test("a store that refuses only new timers causes one warning, and health() keeps its error", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { bq, seen } = fixture.client();
    await start(bq.handle(URN, () => {}), fixture.clock);
    fixture.fault = (method) => method === "put" ? refused() : undefined;
    for (let round = 0; round < 3; round++) {
      await assert.rejects(bq.publish(URN, {}, { delayMs: HOUR }));
      await fixture.clock.advance(5 * SECOND);
    }
    assert.deepEqual(warningsOf(seen), ["companionDown"]);
    assert.ok(bq.health().companion!.error, `health() is ${JSON.stringify(bq.health())}`);
  }));

test("a release that fails after close() makes no further store call", () =>
  withFixture(BROKERS.redis, async ({ clock, client, calls }) => {
    const slow = (transport: Transport): Transport => ({
      ...transport,
      publish: () => clock.sleep(5 * SECOND).then(refused),
    });
    const { bq } = client({ shutdownTimeoutMs: SECOND }, slow);
    await bq.publish(URN, {}, { cancelable: true });
    await start(bq.handle(URN, () => {}), clock);
    await Promise.all([bq.close(), clock.advance(2 * SECOND)]);
    calls.length = 0;
    await clock.advance(20 * SECOND);
    assert.deepEqual(calls, []);
  }));

/**
 * Returns a transport wrapper that gives a whole batch the outcome that `refusal` returns. If
 * `refusal` returns false, the batch is published normally.
 */
function refusing(
  refusal: (messages: readonly Outgoing[]) => PublishOutcome | false,
): (transport: Transport) => Transport {
  return (transport) => ({
    ...transport,
    async publish(queue, messages, options) {
      const outcome = refusal(messages);
      return outcome
        ? messages.map(() => outcome)
        : await transport.publish(queue, messages, options);
    },
  });
}

const error = new Error("no");
const hasBadMessage = (messages: readonly Outgoing[]): boolean =>
  messages.some(({ headers }) => headers?.["x-bad"]);
const BAD_HEADERS = { "x-bad": "1" };
const OUTAGES: readonly { how: string; timerCount: number; refusal(): PublishOutcome }[] = [
  {
    how: "is unreachable",
    timerCount: 700,
    refusal() {
      throw error;
    },
  },
  { how: "confirms nothing", timerCount: 700, refusal: () => ({ status: "uncertain", error }) },
  { how: "refuses everything", timerCount: 200, refusal: () => ({ status: "failed", error }) },
];

for (const { how, timerCount, refusal } of OUTAGES) {
  test(`while the broker ${how}, timers keep their order and show as overdue`, () =>
    withFixture(BROKERS.redis, async ({ clock, client }) => {
      const { bq } = client({}, refusing(() => clock.elapsed() < 40 * SECOND && refusal()));
      const serve = monitor(bq);
      const scrapeOverdueSeconds = async () => {
        const response = await serve(new Request("http://127.0.0.1/metrics"));
        return /^bq_timer_overdue_seconds{queue="default"} (.+)/m.exec(await response.text())?.[1];
      };
      const delays = Array.from({ length: timerCount }, (_, n) => SECOND + 60 * n);
      await bq.publishMany(
        delays.toReversed().map((delayMs) => ({ message: URN, data: { delayMs }, delayMs })),
      );
      const handled: unknown[] = [];
      await start(bq.handle(URN, ({ delayMs }) => void handled.push(delayMs)), clock);
      await clock.advance(31 * SECOND);
      // The first timer was due at 1 s.
      assert.equal(await scrapeOverdueSeconds(), "30");

      // The broker recovers at 40 s.
      await clock.advance(15 * SECOND);
      assert.deepEqual(handled, delays);
      assert.equal(await scrapeOverdueSeconds(), "0");
    }));
}

const BAD_TIMERS = [
  { what: "one bad timer", count: 1, withinMs: SECOND },
  { what: "600 bad timers", count: 600, withinMs: 20 * SECOND },
];

for (const { what, count, withinMs } of BAD_TIMERS) {
  test(`if the broker refuses whole batches because of ${what}, the other timers are still released`, () =>
    withFixture(BROKERS.redis, async ({ clock, client }) => {
      const { bq, seen } = client(
        {},
        refusing((batch) => hasBadMessage(batch) && { status: "failed", error }),
      );
      await bq.publishMany(
        Array.from(
          { length: count + 3 },
          (_, n) => ({
            message: URN,
            data: {},
            delayMs: SECOND,
            headers: n < count ? BAD_HEADERS : {},
          }),
        ),
      );
      await start(bq.handle(URN, () => {}), clock);
      await clock.advance(withinMs);
      assert.equal(seen.of("handled").length, 3);
      assert.equal((await bq.size()).timers, count);
    }));
}

test("a timer that is too large is parked without the rest of its batch, and can be listed and cancelled", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq, seen } = client(
      {},
      refusing((batch) => hasBadMessage(batch) && tooLargeOutcome("publish", "2 MB")),
    );
    const id = await bq.publish(URN, {}, {
      delayMs: SECOND,
      cancelable: true,
      headers: BAD_HEADERS,
    });
    await bq.publish(URN, {}, { delayMs: SECOND });
    await start(bq.handle(URN, () => {}), clock);
    await clock.advance(100 * SECOND);
    const timers = await Array.fromAsync((await companionAdmin(bq)).timers("default"));
    assert.deepEqual(timers.map(({ parked }) => parked), ["too large for the broker"]);
    assert.equal(seen.of("handled").length, 1);
    assert.deepEqual(warningsOf(seen), ["timerFailed"]);
    assert.equal(await bq.cancel(id), true);
  }));

test("a delayed or scheduled message that is too large for SQS is rejected immediately", () =>
  withFixture(BROKERS.sqs, async ({ client }) => {
    const { bq } = client(
      {},
      (transport) => ({ ...transport, forCompanion: BROKERS.sqs().forCompanion! }),
    );
    // The data alone is just below the limit of 1 MiB, but the whole message exceeds it.
    const large = { html: "x".repeat(1_048_300) };
    const refusal = { code: "publish_failed", message: /limit 1048576/ };
    await assert.rejects(bq.publish(URN, large, { delayMs: HOUR }), refusal);
    await assert.rejects(bq.schedule("report", { everyMs: HOUR }, URN, large), refusal);
    const batchError = await bq.publishMany(
      [large, {}].map((data) => ({ message: URN, data, delayMs: HOUR })),
    ).catch((error) => error);
    assert.ok(batchError instanceof PublishManyError, `publishMany() gave ${batchError}`);
    assert.deepEqual(batchError.results.map(({ status }) => status), ["failed", "confirmed"]);
  }));

// A batch grows from 50 to 500 timers, but a store call of 250 ms or more resets its size.
const REMOVAL_TIMES = [{ waitMs: SECOND, maxBatchSize: 50 }, { waitMs: 1, maxBatchSize: 500 }];

for (const { waitMs, maxBatchSize } of REMOVAL_TIMES) {
  test(`if a removal takes ${waitMs} ms, at most ${maxBatchSize} timers are published but not yet removed`, () =>
    withFixture(BROKERS.redis, async ({ clock, client, store }) => {
      const { bq } = client();
      const remove = store.remove.bind(store);
      const sizes: number[] = [];
      store.remove = (timers, signal) => {
        sizes.push(timers.length);
        return clock.sleep(waitMs).then(() => remove(timers, signal));
      };
      await bq.publishMany(
        Array.from({ length: 1_400 }, () => ({ message: URN, data: {}, delayMs: 1 })),
      );
      await start(bq.handle(URN, () => {}), clock);
      await clock.advance(30 * SECOND);
      assert.equal(Math.max(...sizes), maxBatchSize);
    }));
}

test("a worker forgets a failed release once another worker has sent the timer, whatever other queues have due", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq: failing } = client({}, (transport) => ({ ...transport, publish: refused }));
    const { bq: healthy, seen } = client();
    await healthy.publish(URN, {}, { delayMs: SECOND });
    await healthy.publish(URN, {}, { delayMs: 20 * SECOND, queue: "mails" });
    void failing.handle(URN, () => {}).run({ queues: ["default", "mails"] });
    await clock.advance(1.5 * SECOND);
    assert.match(failing.health().companion!.error!.message, /ECONNREFUSED/);

    // The failing worker backs off for a second, so the healthy one claims the timer.
    await start(healthy.handle(URN, () => {}), clock);
    await clock.advance(2 * SECOND);

    assert.equal((await healthy.size()).timers, 0);
    assert.equal(seen.of("warning").length, 0);
    assert.deepEqual(failing.health().companion, { error: null });
  }));

test("a worker forgets a failed release once its timer is gone, although the queue's next timer is due soon", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq: failing } = client({}, (transport) => ({ ...transport, publish: refused }));
    const { bq: healthy } = client();
    await healthy.publish(URN, {}, { delayMs: SECOND });
    await healthy.publish(URN, {}, { delayMs: 20 * SECOND });
    void failing.handle(URN, () => {}).run();
    await clock.advance(1.5 * SECOND);
    assert.match(failing.health().companion!.error!.message, /ECONNREFUSED/);

    // The failing worker backs off for a second, so the healthy one claims the first timer.
    await start(healthy.handle(URN, () => {}), clock);
    await clock.advance(2 * SECOND);

    assert.equal((await healthy.size()).timers, 1);
    assert.deepEqual(failing.health().companion, { error: null });
  }));
