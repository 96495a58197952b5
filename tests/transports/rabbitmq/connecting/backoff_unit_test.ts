/**
 * Tests the backoff with which `BrokerConnection` reopens a lost connection
 * (`transports/rabbitmq/connection.ts`), and the error of a failed dial (`errors.ts`).
 *
 * A _dial_ is one attempt to connect and log in. After a loss, a backoff precedes every dial, so N
 * failed dials and the successful one make N + 1 backoffs.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import type { Clock } from "@bq/core/transport";
import { fakeClock } from "@bq/core/testing";
import type { RabbitConnection } from "@bq/rabbitmq";
import { BrokerConnection } from "../../../../transports/rabbitmq/connection.ts";
import { connectionError } from "../../../../transports/rabbitmq/errors.ts";
import { test } from "../../../fixtures/harness.ts";

/** Longer than every backoff. */
const DIAL_TIMEOUT_MS = 10_000;
const NEVER: Promise<void> = new Promise(() => {});

/** A connection without channels. A test simulates its loss by emitting `close`. */
class FakeConnection extends EventEmitter implements RabbitConnection {
  createChannel(): Promise<never> {
    return Promise.reject(new Error("no channels here"));
  }
  createConfirmChannel(): Promise<never> {
    return Promise.reject(new Error("no channels here"));
  }
  close(): Promise<void> {
    return Promise.resolve();
  }
}

/**
 * Opens a connection whose backoffs are recorded, and finish immediately.
 *
 * @param randomValues The jitter's random number for each backoff. The list repeats.
 */
async function openWithRecordedBackoffs(randomValues: readonly number[] = [0]) {
  const waitsMs: number[] = [];
  const { now, elapsed } = fakeClock();
  const clock: Clock = {
    now,
    elapsed,
    // A dial's timeout is not a backoff, and never expires.
    sleep: (ms) => ms === DIAL_TIMEOUT_MS ? NEVER : Promise.resolve(void waitsMs.push(ms)),
  };
  let refusals: Error[] = [];
  let connection = new FakeConnection();
  let onConnected: () => void = () => {};
  const supervised = new BrokerConnection({
    clock,
    dialTimeoutMs: DIAL_TIMEOUT_MS,
    peer: "broker:5672",
    random: () => randomValues[waitsMs.length % randomValues.length]!,
    dial() {
      const refusal = refusals.shift();
      if (refusal !== undefined) return Promise.reject(refusal);
      connection = new FakeConnection();
      return Promise.resolve(connection);
    },
    changed: (isUp) => isUp ? onConnected() : undefined,
    blocked: () => {},
  });
  await supervised.open();
  return {
    /** Drops the connection, fails one dial per error, and returns the backoffs until it is up. */
    async backoffsAfterLoss(...refused: readonly Error[]): Promise<readonly number[]> {
      waitsMs.length = 0;
      refusals = [...refused];
      const reconnected = new Promise<void>((resolve) => onConnected = resolve);
      connection.emit("close");
      await reconnected;
      return [...waitsMs];
    },
    close: () => supervised.close(undefined),
  };
}

const dialErrors = (count: number, message = "connect ECONNREFUSED"): readonly Error[] =>
  Array.from({ length: count }, () => new Error(message));

test("Q15 the backoffs of a lost connection double from 100 ms to 5 s", async () => {
  const { backoffsAfterLoss, close } = await openWithRecordedBackoffs();
  assert.deepEqual(
    await backoffsAfterLoss(...dialErrors(8)),
    [100, 200, 400, 800, 1_600, 3_200, 5_000, 5_000, 5_000],
  );
  await close();
});

test("the backoff restarts at 100 ms after each successful reconnect", async () => {
  const { backoffsAfterLoss, close } = await openWithRecordedBackoffs();
  assert.deepEqual(await backoffsAfterLoss(...dialErrors(3)), [100, 200, 400, 800]);
  assert.deepEqual(await backoffsAfterLoss(), [100]);
  assert.deepEqual(await backoffsAfterLoss(...dialErrors(1)), [100, 200]);
  await close();
});

test("jitter shortens a backoff by up to half, without affecting the next backoff", async () => {
  const { backoffsAfterLoss, close } = await openWithRecordedBackoffs([0, 0.5, 0.75, 1, 0]);
  // Each backoff is multiplied by 1 - random / 2. For example, the second is 200 * 0.75, and the
  // last is 5,000 * 0.625.
  const backoffsMs = await backoffsAfterLoss(...dialErrors(7));
  assert.deepEqual(backoffsMs, [100, 150, 250, 400, 1_600, 3_200, 3_750, 3_125]);
  await close();
});

test("after a fatal refusal, the backoff jumps to its maximum of 5 s", async () => {
  const { backoffsAfterLoss, close } = await openWithRecordedBackoffs();
  const refused = dialErrors(2, "Handshake terminated by server: 403 (ACCESS-REFUSED)");
  assert.deepEqual(await backoffsAfterLoss(...dialErrors(1), ...refused), [100, 200, 5_000, 5_000]);
  await close();
});

/** Opens a connection on a fake clock, and records the time of each dial. */
async function openOnFakeClock() {
  const clock = fakeClock();
  const dialTimesMs: number[] = [];
  const broker = { isDown: false, connection: new FakeConnection() };
  const supervised = new BrokerConnection({
    clock,
    dialTimeoutMs: DIAL_TIMEOUT_MS,
    peer: "broker:5672",
    random: () => 0,
    dial() {
      dialTimesMs.push(clock.elapsed());
      if (broker.isDown) return Promise.reject(new Error("connect ECONNREFUSED"));
      broker.connection = new FakeConnection();
      return Promise.resolve(broker.connection);
    },
    changed: () => {},
    blocked: () => {},
  });
  await supervised.open();
  return { clock, dialTimesMs, broker, supervised };
}

test("if open() reconnects during a backoff, another loss starts a single new series of backoffs", async () => {
  const { clock, dialTimesMs, broker, supervised } = await openOnFakeClock();
  broker.connection.emit("close");
  await clock.advance(50);
  await supervised.open();
  broker.isDown = true;
  broker.connection.emit("close");
  await clock.advance(1_000);
  // `open()` dials at 0 and 50 ms, and backoffs of 100, 200 and 400 ms follow. The first loss's
  // backoff must not cause a dial at 100 ms.
  assert.deepEqual(dialTimesMs, [0, 50, 150, 350, 750]);
  await supervised.close(undefined);
});

test("a connection that is closed during a backoff is not dialled again", async () => {
  const { clock, dialTimesMs, broker, supervised } = await openOnFakeClock();
  broker.connection.emit("close");
  // The first backoff lasts 100 ms.
  await clock.advance(99);
  await supervised.close(undefined);
  assert.equal(clock.pending, 0, `${clock.pending} sleeps are still pending`);
  await clock.advance(60_000);
  assert.deepEqual(dialTimesMs, [0]);
});

test("connectionError() lists every address that failed if a host name has several", () => {
  const addressErrors = ["::1", "127.0.0.1"].map((address) =>
    Object.assign(new Error(`connect ECONNREFUSED ${address}:5672`), { syscall: "connect" })
  );
  const { message } = connectionError("reach RabbitMQ", new AggregateError(addressErrors));
  assert.match(message, /::1:5672.*127\.0\.0\.1:5672; no server is listening at that address/);
});
