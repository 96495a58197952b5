/**
 * Tests how a relay stops while its broker or database is down (`outbox/relay_stop.ts`), and how
 * `monitor()` reports the relay's health.
 *
 * A _stop_ (`signal`) lets the current batch finish, and checks every second that the broker is
 * still connected. A _forced stop_ (`forceSignal`) waits for at most two seconds. The tests leave
 * a margin of 100 ms around these times.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { ConnectionError, monitor } from "@bq/core";
import { InMemoryOutboxStore, OutboxRelay } from "@bq/core/outbox";
import type { PublishOutcome } from "@bq/core/transport";
import {
  advanceUntilSettled,
  type ClientFixture,
  DEFAULT_BODY,
  withClient,
} from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";
import { hangForever, type Script, ScriptedTransport } from "../runtime/scripted.ts";

interface RelayFixture extends ClientFixture<ScriptedTransport> {
  readonly store: InMemoryOutboxStore;
  readonly relay: OutboxRelay;
  readonly stop: AbortController;
  readonly force: AbortController;
  /** Starts the relay. Returns a function that reports whether `run()` has resolved. */
  start(): Promise<() => boolean>;
}

/** Runs a test on a relay with one row, which it would park (give up on) after one refusal. */
function withRelay(script: Script, work: (fixture: RelayFixture) => Promise<void>): Promise<void> {
  return withClient({ transport: new ScriptedTransport(script) }, async (fixture) => {
    const store = new InMemoryOutboxStore();
    await store.save(DEFAULT_BODY, "orders");
    const relay = new OutboxRelay(fixture.bq, store, { maxAttempts: 1 });
    const stop = new AbortController();
    const force = new AbortController();
    let run = Promise.resolve();
    async function start(): Promise<() => boolean> {
      let hasStopped = false;
      run = relay.run({ signal: stop.signal, forceSignal: force.signal }).then(() => {
        hasStopped = true;
      });
      await fixture.clock.advance(100);
      return () => hasStopped;
    }
    try {
      await work({ ...fixture, store, relay, stop, force, start });
    } finally {
      force.abort();
      await advanceUntilSettled(run, fixture.clock);
    }
  });
}

/** Asserts that the row is neither lost nor parked: the same relay publishes it later. */
async function assertPublishesLater({ relay, store, transport, clock, seen }: RelayFixture) {
  assert.equal(store.pendingCount(), 1);
  assert.deepEqual(seen.of("outboxParked"), []);

  // The broker recovers.
  transport.script = {};
  await clock.advance(30_000);
  assert.equal((await advanceUntilSettled(relay.drain(), clock)).published, 1);
}

test("a relay stops after a second while the broker cannot be reached", () =>
  withRelay({ open: () => Promise.reject(new ConnectionError("refused")) }, async (fixture) => {
    const hasStopped = await fixture.start();
    fixture.stop.abort();
    await fixture.clock.advance(900);
    assert.ok(!hasStopped(), "the relay stopped before a second had passed");
    await fixture.clock.advance(200);
    assert.ok(hasStopped(), "the relay is still running");
    await assertPublishesLater(fixture);
  }));

test("a stopping relay waits for a hanging publish until the broker disconnects", () =>
  withRelay({ publish: hangForever }, async (fixture) => {
    const { stop, clock, transport, seen } = fixture;
    const hasStopped = await fixture.start();
    stop.abort();
    await clock.advance(5_000);
    assert.ok(!hasStopped(), "the relay stopped without waiting for its batch");

    transport.context!.emit({ type: "disconnected" });
    await clock.advance(2_100);
    assert.ok(hasStopped(), "the relay is still running");
    assert.deepEqual(seen.of("outboxFailed").map(({ uncertain }) => uncertain), [true]);
    await assertPublishesLater(fixture);
  }));

test("a forced stop cancels the publish in progress, and does not park its row", () => {
  const publish: Script["publish"] = (_queue, _messages, signal) =>
    new Promise<PublishOutcome[]>((resolve) =>
      signal!.addEventListener(
        "abort",
        () => resolve([{ status: "failed", error: new Error("not sent") }]),
      )
    );
  return withRelay({ publish }, async (fixture) => {
    const hasStopped = await fixture.start();
    fixture.force.abort();
    await fixture.clock.advance(100);
    assert.ok(hasStopped(), "the relay is still running");
    await assertPublishesLater(fixture);
  });
});

for (const call of ["fetchUnpublished", "markPublished"] as const) {
  test(`a forced stop ends a relay after two seconds while ${call}() hangs`, () =>
    withRelay({}, async ({ store, stop, force, clock, start }) => {
      store[call] = hangForever;
      const hasStopped = await start();
      stop.abort();
      await clock.advance(3_000);
      assert.ok(!hasStopped(), "the relay stopped without waiting for its batch");

      force.abort();
      await clock.advance(1_900);
      assert.ok(!hasStopped(), "the relay stopped before two seconds had passed");
      await clock.advance(200);
      assert.ok(hasStopped(), "the relay is still running");
    }));
}

test("/ready fails while a monitored relay is stopped or its database is down, but /live does not", () =>
  withRelay({}, async ({ bq, store, relay, stop, clock, start }) => {
    const relayMonitor = monitor(bq, { relays: [relay] });
    const plainMonitor = monitor(bq);
    const get = (path: string, handler = relayMonitor) =>
      handler(new Request(`http://localhost${path}`));
    /** Asserts the body of /ready, and that the other endpoints are consistent with it. */
    async function assertReadiness(expected: string): Promise<void> {
      const isUp = expected === "ok";
      const response = await get("/ready");
      assert.deepEqual({ status: response.status, body: await response.text() }, {
        status: isUp ? 200 : 503,
        body: `${expected}\n`,
      });
      const metrics = await (await get("/metrics")).text();
      assert.ok(metrics.includes(`\nbq_outbox_up ${isUp ? 1 : 0}\n`), metrics);
      assert.equal((await get("/live")).status, 200);
      assert.equal((await get("/ready", plainMonitor)).status, 200);
    }
    const originalFetch = store.fetchUnpublished.bind(store);
    const firstAnswer = Promise.withResolvers<void>();
    store.fetchUnpublished = (limit) => firstAnswer.promise.then(() => originalFetch(limit));

    await assertReadiness("the outbox relay for 'outbox': it is not running");

    // The first query outlasts the default `databaseTimeoutMs` of 10 s, and then succeeds.
    await start();
    await assertReadiness("the outbox relay for 'outbox': the database has not responded yet");
    await clock.advance(10_000);
    assert.match(
      relay.health().reasons.join(),
      /did not respond within \d+ ms \(databaseTimeoutMs\)/,
    );
    firstAnswer.resolve();
    await clock.advance(100);
    await assertReadiness("ok");

    // The database goes down, and comes back.
    store.fetchUnpublished = () => Promise.reject(new Error("the database is down"));
    await clock.advance(2_000);
    await assertReadiness("the outbox relay for 'outbox': the database is down");
    store.fetchUnpublished = originalFetch;
    await clock.advance(30_000);
    await assertReadiness("ok");

    stop.abort();
    await assertReadiness("the outbox relay for 'outbox': it is not running");
  }));

test("monitor() throws if 'relays' is a single relay instead of an array", () =>
  withRelay({}, ({ bq, relay }) => {
    assert.throws(() => monitor(bq, { relays: relay as never }), /'relays'.*array of OutboxRelay/);
    return Promise.resolve();
  }));
