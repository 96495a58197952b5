/**
 * The stop of a relay while the broker or the database is down, and what its probes say.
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
  /** Starts the relay. Returns a function that tells whether it has ended. */
  start(): Promise<() => boolean>;
}

/** Runs a test on a relay with one row, which a single refusal would park. */
function withRelay(script: Script, work: (fixture: RelayFixture) => Promise<void>): Promise<void> {
  return withClient({ transport: new ScriptedTransport(script) }, async (fixture) => {
    const store = new InMemoryOutboxStore();
    await store.save(DEFAULT_BODY, "orders");
    const relay = new OutboxRelay(fixture.bq, store, { maxAttempts: 1 });
    const [stop, force] = [new AbortController(), new AbortController()];
    let run = Promise.resolve();
    async function start(): Promise<() => boolean> {
      let hasEnded = false;
      run = relay.run({ signal: stop.signal, forceSignal: force.signal }).then(() => {
        hasEnded = true;
      });
      await fixture.clock.advance(100);
      return () => hasEnded;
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
async function publishesLater({ relay, store, transport, clock, seen }: RelayFixture) {
  assert.deepEqual([store.pendingCount(), seen.of("outboxParked")], [1, []]);
  transport.script = {};
  await clock.advance(30_000);
  assert.equal((await advanceUntilSettled(relay.drain(), clock)).published, 1);
}

test("a relay stops after a second while the broker cannot be reached", () =>
  withRelay({ open: () => Promise.reject(new ConnectionError("refused")) }, async (fixture) => {
    const hasEnded = await fixture.start();
    fixture.stop.abort();
    await fixture.clock.advance(1_100);
    assert.ok(hasEnded());
    await publishesLater(fixture);
  }));

test("a stopping relay waits for a connected broker, and no longer once it is lost", () =>
  withRelay({ publish: hangForever }, async (fixture) => {
    const { stop, clock, transport, seen } = fixture;
    const hasEnded = await fixture.start();
    stop.abort();
    await clock.advance(5_000);
    assert.ok(!hasEnded());
    transport.context!.emit({ type: "disconnected" });
    await clock.advance(2_100);
    assert.ok(hasEnded());
    assert.deepEqual(seen.of("outboxFailed").map(({ uncertain }) => uncertain), [true]);
    await publishesLater(fixture);
  }));

test("a forced stop of a relay cancels a publish, and that is no refusal of the row", () => {
  const publish: Script["publish"] = (_queue, _messages, signal) =>
    new Promise<PublishOutcome[]>((resolve) =>
      signal!.addEventListener(
        "abort",
        () => resolve([{ status: "failed", error: new Error("not sent") }]),
      )
    );
  return withRelay({ publish }, async (fixture) => {
    const hasEnded = await fixture.start();
    fixture.force.abort();
    await fixture.clock.advance(100);
    assert.ok(hasEnded());
    await publishesLater(fixture);
  });
});

for (const call of ["fetchUnpublished", "markPublished"] as const) {
  test(`a forced stop ends a relay after two seconds while ${call}() hangs`, () =>
    withRelay({}, async ({ store, stop, force, clock, start }) => {
      store[call] = hangForever;
      const hasEnded = await start();
      stop.abort();
      await clock.advance(3_000);
      assert.ok(!hasEnded());
      force.abort();
      await clock.advance(2_100);
      assert.ok(hasEnded());
    }));
}

test("/ready follows the database of the relays that a monitor is given, and /live does not", () =>
  withRelay({}, async ({ bq, store, relay, stop, clock, start }) => {
    const [withRelays, without] = [monitor(bq, { relays: [relay] }), monitor(bq)];
    const ask = (path: string, fetch = withRelays) => fetch(new Request(`http://localhost${path}`));
    async function expect(ready: string): Promise<void> {
      const isUp = ready === "ok";
      const response = await ask("/ready");
      assert.deepEqual([response.status, await response.text()], [isUp ? 200 : 503, `${ready}\n`]);
      assert.ok((await (await ask("/metrics")).text()).includes(`\nbq_outbox_up ${+isUp}\n`));
      assert.equal((await ask("/live")).status, 200);
      assert.equal((await ask("/ready", without)).status, 200);
    }
    const read = store.fetchUnpublished.bind(store);
    const firstAnswer = Promise.withResolvers<void>();
    store.fetchUnpublished = (limit) => firstAnswer.promise.then(() => read(limit));

    await expect("the outbox relay for 'outbox': it is not running");
    await start();
    await expect("the outbox relay for 'outbox': the database has not responded yet");
    await clock.advance(10_000);
    assert.match(
      relay.health().reasons.join(),
      /did not respond within \d+ ms \(databaseTimeoutMs\)/,
    );
    firstAnswer.resolve();
    await clock.advance(100);
    await expect("ok");

    store.fetchUnpublished = () => Promise.reject(new Error("the database is down"));
    await clock.advance(2_000);
    await expect("the outbox relay for 'outbox': the database is down");
    store.fetchUnpublished = read;
    await clock.advance(30_000);
    await expect("ok");

    stop.abort();
    await expect("the outbox relay for 'outbox': it is not running");
    assert.throws(() => monitor(bq, { relays: relay as never }), /'relays'.*array of OutboxRelay/);
  }));
