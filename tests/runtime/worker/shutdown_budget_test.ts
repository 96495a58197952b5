/**
 * Tests that all requests to stop share one timeout (`ShutdownBudget` in
 * `runtime/worker/shutdown.ts`).
 *
 * The _budget_ is `shutdownTimeoutMs`. It starts with the first request that stops all workers (an
 * aborted signal, `stop()`, `close()` or a fatal error), and includes closing the transport. The
 * transports here hang when closed, so the time at which `close()` resolves shows the budget's end.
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

/** Creates a transport that hangs when it settles, unsubscribes or closes. */
function unresponsiveTransport(script: Script = {}): ScriptedTransport {
  return new ScriptedTransport({
    settle: () => hangForever(),
    endSubscription: () => hangForever(),
    close: () => hangForever(),
    ...script,
  });
}

/** A client with a pending `run()`, and the controllers of its `signal` and `forceSignal`. */
interface WorkerFixture extends ClientFixture<ScriptedTransport> {
  readonly running: Promise<void>;
  readonly stop: AbortController;
  readonly force: AbortController;
}

/** Runs `work` once the worker has sent one acknowledgement, which by default hangs. */
async function withRunningWorker(
  work: (fixture: WorkerFixture) => Promise<void>,
  transport: ScriptedTransport = unresponsiveTransport(),
): Promise<void> {
  await withClient({ transport, shutdownTimeoutMs: SHUTDOWN_MS }, async (fixture) => {
    const { bq, clock } = fixture;
    const stop = new AbortController();
    const force = new AbortController();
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

const SHUTDOWN_SEQUENCES: Readonly<Record<string, (fixture: WorkerFixture) => Promise<unknown>>> = {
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

for (const [name, shutDown] of Object.entries(SHUTDOWN_SEQUENCES)) {
  test(`a shutdown on an unresponsive broker takes shutdownTimeoutMs in total: ${name}`, async () => {
    await withRunningWorker(async (fixture) => {
      await advanceUntilSettled(shutDown(fixture), fixture.clock);
      assert.equal(fixture.clock.now(), NOW_MS + SHUTDOWN_MS);
      assert.equal(fixture.bq.health().state, "closed");
    });
  });
}

test("a fatal error starts the budget, and close() gets only the remainder", async () => {
  const transport = unresponsiveTransport({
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

test("a forced stop ends a hung shutdown after 1 s, and close() gets no extra time", async () => {
  await withRunningWorker(async ({ bq, clock, running, stop, force }) => {
    stop.abort();
    await clock.advance(2_000);
    force.abort();
    await advanceUntilSettled(running.then(() => bq.close()), clock);
    assert.equal(clock.now(), NOW_MS + 2_000 + 1_000);
  });
});

test("if run() stops early, close() waits for the rest of the budget and then aborts the transport's signal", async () => {
  let signal: AbortSignal | undefined;
  const transport = new ScriptedTransport({
    close(given) {
      signal = given;
      return hangForever();
    },
  });
  await withRunningWorker(async ({ bq, clock, running, stop }) => {
    stop.abort();
    await running;
    assert.equal(clock.now(), NOW_MS);

    // The 3 s before `close()` count against the budget.
    await clock.advance(3_000);
    const closing = bq.close();
    await clock.advance(SHUTDOWN_MS - 3_001);
    assert.equal(signal?.aborted, false);
    await clock.advance(1);
    assert.equal(signal?.aborted, true);
    await closing;
  }, transport);
});

test("aborting run()'s signal starts the budget even while the first connection is pending", async () => {
  const transport = unresponsiveTransport({ open: () => hangForever() });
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

test("a new run() resets the budget, and stopping only one of two runs does not start it", async () => {
  const transport = new ScriptedTransport({ close: () => hangForever() });
  await withRunningWorker(async ({ bq, clock, running }) => {
    await bq.stop();
    await running;
    await clock.advance(5_000);

    // Two runs start before the first stop's budget has expired. One of them stops at 6 s.
    const shopRun = bq.run();
    const stopVideo = new AbortController();
    const videoRun = bq.run({ queues: ["video"], signal: stopVideo.signal });
    await clock.advance(1_000);
    stopVideo.abort();
    await videoRun;
    await clock.advance(1_000);

    // Only `close()`, at 7 s, stops all workers.
    await advanceUntilSettled(Promise.all([bq.close(), shopRun]), clock);
    assert.equal(clock.now(), NOW_MS + 7_000 + SHUTDOWN_MS);
  }, transport);
});

test("close() 5 s after a completed forced stop gets the rest of the original budget", async () => {
  const transport = new ScriptedTransport({ close: () => hangForever() });
  await withRunningWorker(async ({ bq, clock, running, stop, force }) => {
    stop.abort();
    force.abort();
    await running;
    await clock.advance(5_000);
    await advanceUntilSettled(bq.close(), clock);
    assert.equal(clock.now(), NOW_MS + SHUTDOWN_MS);
  }, transport);
});

test("close() gets a new budget an hour after a stop() that finished in time", async () => {
  const transport = new ScriptedTransport({ close: () => hangForever() });
  await withRunningWorker(async ({ bq, clock, running }) => {
    await bq.stop();
    await running;
    await clock.advance(3_600_000);
    await advanceUntilSettled(bq.close(), clock);
    assert.equal(clock.now(), NOW_MS + 3_600_000 + SHUTDOWN_MS);
  }, transport);
});

test("close() gets no time after a stop that timed out", async () => {
  await withRunningWorker(async ({ bq, clock, running, stop }) => {
    stop.abort();
    await advanceUntilSettled(running, clock);
    await clock.advance(500);
    const closeCalledAtMs = clock.now();
    await advanceUntilSettled(bq.close(), clock);
    assert.equal(clock.now() - closeCalledAtMs, 0);
  });
});
