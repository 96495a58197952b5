/**
 * Tests what a thread reports and answers to its parent (`features/process/in_thread.ts`). The test
 * plays the parent.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueEvent, memory } from "@bq/core";
import { ParentConnection } from "../../../features/process/in_thread.ts";
import type { FromThread, ToThread } from "../../../features/process/thread_messages.ts";
import { latch, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { FakePort, runUntil, withFakeProcess } from "./fake_process.ts";

const SIZE_QUERY = { is: "size", id: 7, queue: "orders", options: {} } as const;

function connect() {
  const port = new FakePort<ToThread, FromThread>();
  const parent = new ParentConnection(port);
  const stop = new AbortController();
  const dispose = parent.listen(stop, new AbortController());
  /** Creates a client whose health and events the thread reports. */
  const addClient = (queue = "orders"): BabelQueue => {
    const bq = new BabelQueue(memory(), { queue, deadLetter: true, onEvent() {} });
    parent.watch(bq);
    return bq;
  };
  const reports = () => port.posted.filter((message) => message.is === "report");
  const answers = () => port.posted.filter((message) => message.is === "size");
  return { port, stop, dispose, addClient, reports, answers };
}

test("a thread ignores a stop request after dispose()", () => {
  const { port, stop, dispose } = connect();
  dispose();

  port.deliver({ is: "stop" });

  assert.equal(stop.signal.aborted, false);
});

test("a query that fails is answered with its error", () =>
  withFakeProcess(async ({ clock }) => {
    const { port, addClient, answers } = connect();
    await addClient().close();

    port.deliver(SIZE_QUERY);
    await runUntil(clock, () => answers().length > 0);

    const errors = answers().map(({ id, error }) => ({ id, code: error?.code }));
    assert.deepEqual(errors, [{ id: SIZE_QUERY.id, code: "closed" }]);
  }));

test("a thread without a client ignores a query", () =>
  withFakeProcess(async ({ clock }) => {
    const { port, answers } = connect();

    port.deliver(SIZE_QUERY);
    await clock.advance(0);

    assert.deepEqual(answers(), []);
  }));

test("a query goes to the client that consumes the queue, even if another one has closed", () =>
  withFakeProcess(async ({ clock }) => {
    const { port, addClient, answers } = connect();
    await addClient("mail").close();
    const bq = addClient("orders").handle(URN, () => {});
    const running = bq.run();
    await runUntil(clock, () => bq.health().queues.length > 0);

    port.deliver(SIZE_QUERY);
    await runUntil(clock, () => answers().length > 0);

    await Promise.all([bq.close(), running]);
    assert.deepEqual(answers().map(({ size }) => Object(size).ready), [0]);
  }));

test("a rare event is reported immediately, because the thread may exit next", () =>
  withFakeProcess(() => {
    const { addClient, reports } = connect();
    const event = { level: "error", type: "shutdownTimedOut", unfinished: 1 } as const;

    addClient().internals.emit(event);

    assert.deepEqual(reports().map(({ events }) => events), [[event]]);
  }));

test("a thread that is too busy to run its timers reports after 500 events", () =>
  withFakeProcess(() => {
    const { addClient, reports } = connect();
    const { emit } = addClient().internals;
    const event = { level: "info", type: "handled" } as BabelQueueEvent;

    for (let count = 0; count < 500; count++) emit(event);

    assert.deepEqual(reports().map(({ events }) => events.length), [500]);
  }));

test("a queue that is stopping is no longer watched for a stall", () =>
  withFakeProcess(async ({ clock }) => {
    const { addClient, reports } = connect();
    const watchedQueues = () => reports().at(-1)!.stallAfterMs!.map(([queue]) => queue);
    const handlerEnd = latch();
    const bq = addClient().handle(URN, () => handlerEnd.opened);
    await bq.publish(URN, {});
    const running = bq.run();
    await runUntil(clock, () => bq.health().queues[0]?.inFlight === 1);
    // A thread without events reports once a second.
    await clock.advance(1_000);
    assert.deepEqual(watchedQueues(), ["orders"]);

    const closing = bq.close();
    await clock.advance(1_000);
    assert.deepEqual(watchedQueues(), []);

    handlerEnd.open();
    await Promise.all([closing, running]);
  }));
