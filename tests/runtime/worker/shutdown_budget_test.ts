/**
 * One budget for a shutdown: from the first request to stop until the transport is closed, whatever is
 * called in between.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { ConnectionError } from "@bq/core";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  type ClientFixture,
  NOW_MS,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { hangForever, type Script, ScriptedTransport } from "../scripted.ts";

const SHUTDOWN_MS = 8_000;

/** A broker that does not answer any more: neither a settle nor the end of anything. */
function silent(script: Script = {}): ScriptedTransport {
  return new ScriptedTransport({
    settle: () => hangForever(),
    endSubscription: () => hangForever(),
    close: () => hangForever(),
    ...script,
  });
}

/** A worker at work, and all that can ask it to stop. */
interface Work extends ClientFixture<ScriptedTransport> {
  readonly running: Promise<void>;
  readonly stop: AbortController;
  readonly force: AbortController;
}

/** Runs a test on a worker with one message whose settle is not answered. */
async function atWork(
  work: (on: Work) => Promise<void>,
  transport: ScriptedTransport = silent(),
): Promise<void> {
  await withClient({ transport, shutdownTimeoutMs: SHUTDOWN_MS }, async (fixture) => {
    const { bq, clock } = fixture;
    const [stop, force] = [new AbortController(), new AbortController()];
    bq.handle(URN, () => {});
    const running = bq.run({ signal: stop.signal, forceSignal: force.signal });
    running.catch(() => {});
    await clock.advance(0);
    transport.put("shop");
    await clock.advance(0);
    assert.deepEqual(transport.settlements, ["ack"]);
    await work({ ...fixture, running, stop, force });
  });
}

const REQUESTS: Readonly<Record<string, (on: Work) => Promise<unknown>>> = {
  "signal, then close()": async ({ bq, running, stop }) => {
    stop.abort();
    await running;
    await bq.close();
  },
  "signal and close() together": ({ bq, running, stop }) => {
    stop.abort();
    return Promise.all([running, bq.close()]);
  },
  "stop(), then close()": async ({ bq }) => {
    await bq.stop();
    await bq.close();
  },
  "signal, stop() twice, then close()": async ({ bq, running, stop }) => {
    stop.abort();
    await running;
    await bq.stop();
    await bq.stop();
    await bq.close();
  },
  "stop(), then the signal, then close() halfway": async ({ bq, running, stop, clock }) => {
    const stopping = bq.stop();
    stop.abort();
    await clock.advance(SHUTDOWN_MS / 2);
    await Promise.all([bq.close(), stopping, running]);
  },
};

for (const [name, request] of Object.entries(REQUESTS)) {
  test(`one budget from the first request to stop: ${name}`, async () => {
    await atWork(async (on) => {
      await advanceUntilSettled(request(on), on.clock);
      assert.equal(on.clock.now(), NOW_MS + SHUTDOWN_MS);
      assert.equal(on.bq.health().state, "closed");
    });
  });
}

test("a fatal error is a request to stop, and close() gets what it left", async () => {
  const transport = silent({
    receive: (queue) =>
      queue === "bad"
        ? Promise.reject(new ConnectionError("no such user", { fatal: true }))
        : undefined,
  });
  await withClient({ transport, shutdownTimeoutMs: SHUTDOWN_MS }, async ({ bq, clock }) => {
    bq.handle(URN, () => {});
    await bq.connect();
    transport.put("shop");
    const running = bq.run({ queues: ["shop", "bad"] });
    await advanceUntilSettled(
      assert.rejects(running, /no such user/).then(() => bq.close()),
      clock,
    );
    assert.equal(clock.now(), NOW_MS + SHUTDOWN_MS);
  });
});

test("a forced stop shortens the budget, and close() has no more than it left", async () => {
  await atWork(async ({ bq, clock, running, stop, force }) => {
    stop.abort();
    await clock.advance(2_000);
    force.abort();
    await advanceUntilSettled(running.then(() => bq.close()), clock);
    assert.equal(clock.now(), NOW_MS + 3_000);
  });
});

test("close() has the rest of the time when the run ended early, and then aborts the transport's signal", async () => {
  let signal: AbortSignal | undefined;
  const transport = new ScriptedTransport({ close: (given) => (signal = given, hangForever()) });
  await atWork(async ({ bq, clock, running, stop }) => {
    stop.abort();
    await running;
    assert.equal(clock.now(), NOW_MS);
    await clock.advance(3_000);
    const closing = bq.close();
    await clock.advance(SHUTDOWN_MS - 3_001);
    assert.equal(signal?.aborted, false);
    await clock.advance(1);
    assert.equal(signal?.aborted, true);
    await closing;
  }, transport);
});

test("close() while a first connection is still being made keeps the time, the signal of the run included", async () => {
  const transport = silent({ open: () => hangForever() });
  await withClient({ transport, shutdownTimeoutMs: SHUTDOWN_MS }, async ({ bq, clock }) => {
    const stop = new AbortController();
    const running = bq.run({ signal: stop.signal });
    await clock.advance(5_000);
    stop.abort();
    await running;
    await clock.advance(1_000);
    await advanceUntilSettled(bq.close(), clock);
    assert.equal(clock.now(), NOW_MS + 5_000 + SHUTDOWN_MS);
  });
});

test("a run after a stop, or work that continues, begins the next budget", async () => {
  const transport = new ScriptedTransport({ close: () => hangForever() });
  await atWork(async ({ bq, clock, running }) => {
    await bq.stop();
    await running;
    await clock.advance(5_000);
    // Still within the time of the first stop.
    const again = bq.run();
    const other = new AbortController();
    const beside = bq.run({ queues: ["video"], signal: other.signal });
    await clock.advance(1_000);
    other.abort();
    await beside;
    await clock.advance(1_000);
    await advanceUntilSettled(Promise.all([bq.close(), again]), clock);
    assert.equal(clock.now(), NOW_MS + 7_000 + SHUTDOWN_MS);
  }, transport);
});

test("a close() a while after a forced stop ends with the budget that the first request began", async () => {
  const transport = new ScriptedTransport({ close: () => hangForever() });
  await atWork(async ({ bq, clock, running, stop, force }) => {
    stop.abort();
    force.abort();
    await running;
    await clock.advance(5_000);
    await advanceUntilSettled(bq.close(), clock);
    assert.equal(clock.now(), NOW_MS + SHUTDOWN_MS);
  }, transport);
});

test("a stop that ended in time is over with its time: a later close() has its own", async () => {
  const transport = new ScriptedTransport({ close: () => hangForever() });
  await atWork(async ({ bq, clock, running }) => {
    await bq.stop();
    await running;
    await clock.advance(3_600_000);
    await advanceUntilSettled(bq.close(), clock);
    assert.equal(clock.now(), NOW_MS + 3_600_000 + SHUTDOWN_MS);
  }, transport);
});

test("a stop that took all the time leaves none for a close() a while later", async () => {
  await atWork(async ({ bq, clock, running, stop }) => {
    stop.abort();
    await advanceUntilSettled(running, clock);
    await clock.advance(500);
    const before = clock.now();
    await advanceUntilSettled(bq.close(), clock);
    assert.ok(clock.now() - before <= 1_000);
  });
});
