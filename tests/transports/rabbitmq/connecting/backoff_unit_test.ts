/**
 * The backoff of a lost connection: a clock that records its sleeps, and no broker.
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

/** A connection that can only be lost. */
class Losable extends EventEmitter implements RabbitConnection {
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

/** A connection that is up; it can be lost, and its backoffs are recorded. */
async function standing(chance: readonly number[] = [0]) {
  const waitsMs: number[] = [];
  const { now, elapsed } = fakeClock();
  const clock: Clock = {
    now,
    elapsed,
    // The timeout of a dial does not come here.
    sleep: (ms) => ms === DIAL_TIMEOUT_MS ? NEVER : Promise.resolve(void waitsMs.push(ms)),
  };
  let refusals: Error[] = [];
  let connection = new Losable();
  let up: () => void = () => {};
  const supervised = new BrokerConnection({
    clock,
    dialTimeoutMs: DIAL_TIMEOUT_MS,
    peer: "broker:5672",
    random: () => chance[waitsMs.length % chance.length]!,
    dial() {
      const refusal = refusals.shift();
      if (refusal !== undefined) return Promise.reject(refusal);
      return Promise.resolve(connection = new Losable());
    },
    changed: (isUp) => isUp ? up() : undefined,
    blocked: () => {},
  });
  await supervised.open();
  return {
    /** Loses the connection; returns the backoffs until the dial after the refused ones succeeds. */
    async lose(...refused: readonly Error[]): Promise<readonly number[]> {
      waitsMs.length = 0;
      refusals = [...refused];
      const back = new Promise<void>((resolve) => up = resolve);
      connection.emit("close");
      await back;
      return [...waitsMs];
    },
    close: () => supervised.close(undefined),
  };
}

const times = (count: number, message = "connect ECONNREFUSED"): readonly Error[] =>
  Array.from({ length: count }, () => new Error(message));

test("Q15 the backoffs of a lost connection double from 100 ms to 5 s", async () => {
  const { lose, close } = await standing();
  assert.deepEqual(
    await lose(...times(8)),
    [100, 200, 400, 800, 1_600, 3_200, 5_000, 5_000, 5_000],
  );
  await close();
});

test("after a connection was up the backoffs begin at the first again", async () => {
  const { lose, close } = await standing();
  assert.deepEqual(await lose(...times(3)), [100, 200, 400, 800]);
  assert.deepEqual(await lose(), [100]);
  assert.deepEqual(await lose(...times(1)), [100, 200]);
  await close();
});

test("jitter takes up to a half of each backoff, and does not make the next one shorter", async () => {
  const { lose, close } = await standing([0, 0.5, 0.75, 1, 0]);
  assert.deepEqual(await lose(...times(7)), [100, 150, 250, 400, 1_600, 3_200, 3_750, 3_125]);
  await close();
});

test("after a fatal refusal the backoffs are the longest", async () => {
  const { lose, close } = await standing();
  const refused = times(2, "Handshake terminated by server: 403 (ACCESS-REFUSED)");
  assert.deepEqual(await lose(...times(1), ...refused), [100, 200, 5_000, 5_000]);
  await close();
});

/** A connection on a clock that is moved by hand. */
async function byHand() {
  const clock = fakeClock();
  const dialsMs: number[] = [];
  const broker = { away: false, connection: new Losable() };
  const supervised = new BrokerConnection({
    clock,
    dialTimeoutMs: DIAL_TIMEOUT_MS,
    peer: "broker:5672",
    random: () => 0,
    dial() {
      dialsMs.push(clock.elapsed());
      if (broker.away) return Promise.reject(new Error("connect ECONNREFUSED"));
      return Promise.resolve(broker.connection = new Losable());
    },
    changed: () => {},
    blocked: () => {},
  });
  await supervised.open();
  return { clock, dialsMs, broker, supervised };
}

test("a connection that is lost again after a call dialled it backs off once, from the first backoff", async () => {
  const { clock, dialsMs, broker, supervised } = await byHand();
  broker.connection.emit("close");
  await clock.advance(50);
  await supervised.open();
  broker.away = true;
  broker.connection.emit("close");
  await clock.advance(1_000);
  assert.deepEqual(dialsMs, [0, 50, 150, 350, 750]);
  await supervised.close(undefined);
});

test("a connection that is closed during a backoff is not dialled again", async () => {
  const { clock, dialsMs, broker, supervised } = await byHand();
  broker.connection.emit("close");
  await clock.advance(99);
  await supervised.close(undefined);
  assert.equal(clock.pending, 0, "no sleep is left");
  await clock.advance(60_000);
  assert.deepEqual(dialsMs, [0]);
});

test("a failed dial of a name with several addresses names each of them", () => {
  const parts = ["::1", "127.0.0.1"].map((address) =>
    Object.assign(new Error(`connect ECONNREFUSED ${address}:5672`), { syscall: "connect" })
  );
  const { message } = connectionError("reach RabbitMQ", new AggregateError(parts));
  assert.match(message, /::1:5672.*127\.0\.0\.1:5672; no server is listening at that address/);
});
