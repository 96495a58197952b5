/**
 * Tests how `BrokerConnection` (`transports/artemis/connection.ts`) reconnects, with a fake dialler
 * and a clock that records each backoff.
 *
 * A _dial_ is one attempt to connect and log in. A _watcher_ is notified when the connection comes
 * up or goes down. An error is _fatal_ if a retry is not expected to help.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { ConnectionError } from "@bq/core";
import type { Clock } from "@bq/core/transport";
import { systemClock } from "@bq/core/codec";
import { BrokerConnection, type Dialler } from "../../../../transports/artemis/connection.ts";
import type { OpenConnection } from "../../../../transports/artemis/connecting/dial.ts";
import { connectionError } from "../../../../transports/artemis/errors.ts";
import { context } from "../../../fixtures/context.ts";
import { eventually, test } from "../../../fixtures/harness.ts";

/** The timeout of one dial, by which the clock distinguishes that timer from a backoff. */
const DIAL_TIMEOUT_MS = 10_000;

/** A connection that supports only closing. */
const STUB_CONNECTION: OpenConnection = {
  connection: { close: () => {}, on: () => {} } as unknown as OpenConnection["connection"],
  destroy: () => {},
};

/** Records each backoff and finishes it in the next event-loop turn. A dial never times out. */
class RecordingClock implements Clock {
  readonly waits: number[] = [];
  /** If true, a backoff lasts until its signal aborts. */
  isStopped = false;

  elapsedMs = 0;

  now(): number {
    return 0;
  }

  elapsed(): number {
    return this.elapsedMs;
  }

  sleep(ms: number, signal?: AbortSignal): Promise<void> {
    if (ms === DIAL_TIMEOUT_MS) return untilAborted(signal!);
    this.waits.push(ms);
    this.elapsedMs += ms;
    return this.isStopped ? untilAborted(signal!) : systemClock.sleep(0);
  }
}

function untilAborted(signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    if (signal.aborted) resolve();
    else signal.addEventListener("abort", () => resolve(), { once: true });
  });
}

/** A call of a watcher's `up`, or of its `down` with an error that may be fatal. */
type WatcherNotification = "up" | { readonly fatal: boolean };

/** A `BrokerConnection` whose dials succeed, fail or hang as the test chooses. */
class ReconnectFixture {
  readonly clock: RecordingClock = new RecordingClock();
  readonly events: string[] = [];
  readonly connection: BrokerConnection;
  /** The errors with which the next dials fail. Once the list is empty, dials succeed. */
  #refusals: Error[] = [];
  #onLost: ((cause: Error) => void) | undefined;
  dialCount = 0;
  /** If false, a dial hangs until it is aborted. */
  isBrokerResponding = true;

  constructor(random: () => number, asksCredentials = false) {
    const unanswered = (): ConnectionError =>
      new ConnectionError("Cannot connect: no answer in time");
    const dial: Dialler["dial"] = async (signal, onLost) => {
      this.dialCount++;
      if (!this.isBrokerResponding) {
        await untilAborted(signal);
        throw unanswered();
      }
      const refusal = this.#refusals.shift();
      if (refusal !== undefined) throw refusal;
      this.#onLost = onLost;
      return STUB_CONNECTION;
    };
    const emit = ({ type }: { readonly type: string }): void => void this.events.push(type);
    this.connection = new BrokerConnection(context({ clock: this.clock, random, emit }), {
      dial,
      timeoutError: unanswered,
      asksCredentials,
    });
  }

  /** Cuts the connection, fails one dial per error, and returns the backoffs until it is up. */
  async cutAndReconnect(refusals: readonly Error[]): Promise<readonly number[]> {
    this.#refusals = [...refusals];
    const from = this.clock.waits.length;
    this.cut();
    assert.equal(this.connection.up, false);
    await eventually(() => this.connection.up);
    return this.clock.waits.slice(from);
  }

  /** Simulates the loss of the connection. */
  cut(): void {
    this.#onLost!(new Error("cut"));
  }

  /** Adds a watcher, and returns the list to which it appends each notification. */
  recordNotifications(): readonly WatcherNotification[] {
    const notifications: WatcherNotification[] = [];
    this.connection.watch({
      up: () => notifications.push("up"),
      down: ({ fatal }) => notifications.push({ fatal }),
    });
    return notifications;
  }

  async close(): Promise<void> {
    await this.connection.close(AbortSignal.abort());
  }
}

const refusedDials = (count: number): readonly Error[] =>
  Array.from({ length: count }, () => new ConnectionError("Cannot connect: ECONNREFUSED"));

/** A `random` function that leaves every backoff at its full length. */
const noJitter = (): number => 0;

async function openFixture(
  random: () => number,
  asksCredentials = false,
): Promise<ReconnectFixture> {
  const fixture = new ReconnectFixture(random, asksCredentials);
  await fixture.connection.open(new AbortController().signal);
  return fixture;
}

test("the reconnect backoff starts at 100 ms, and doubles up to 5 s", async () => {
  const fixture = await openFixture(noJitter);
  const waits = await fixture.cutAndReconnect(refusedDials(8));
  assert.deepEqual(waits, [100, 200, 400, 800, 1_600, 3_200, 5_000, 5_000, 5_000]);
  // The initial dial, and one after each backoff.
  assert.equal(fixture.dialCount, 1 + waits.length);
  assert.deepEqual(fixture.events, ["connected", "disconnected", "connected"]);
  await fixture.close();
});

test("jitter shortens each backoff by up to 50 %, so that clients do not reconnect in lockstep", async () => {
  const draws = [0.5, 0.999_999, 0, 0.25];
  const fixture = await openFixture(() =>
    draws.shift() ?? assert.fail("random() was called more than once per backoff")
  );
  const waits = await fixture.cutAndReconnect(refusedDials(3));
  // The backoffs of 100, 200, 400 and 800 ms are each multiplied by 1 - draw / 2.
  assert.deepEqual(waits.map(Math.round), [75, 100, 400, 700]);
  assert.ok(waits[1]! > 100, `jitter shortened a backoff of 200 ms to ${waits[1]} ms`);
  await fixture.close();
});

test("the backoff restarts at 100 ms after each successful reconnect", async () => {
  const fixture = await openFixture(noJitter);
  assert.deepEqual(await fixture.cutAndReconnect(refusedDials(4)), [100, 200, 400, 800, 1_600]);
  assert.deepEqual(await fixture.cutAndReconnect([]), [100]);
  assert.deepEqual(await fixture.cutAndReconnect(refusedDials(1)), [100, 200]);
  await fixture.close();
});

test("a fatal dial error is reported to watchers, and dialling continues", async () => {
  const fixture = await openFixture(noJitter);
  const notifications = fixture.recordNotifications();
  const denied = new ConnectionError("Cannot connect: unauthorized-access", { fatal: true });
  assert.deepEqual(await fixture.cutAndReconnect([...refusedDials(1), denied]), [100, 200, 400]);
  // The first notification is the loss itself. The non-fatal dial error is not reported.
  assert.deepEqual(notifications, [{ fatal: false }, { fatal: true }, "up"]);
  await fixture.close();
});

test("a failed handshake is not fatal on a reconnect", async () => {
  const fixture = await openFixture(noJitter);
  const notifications = fixture.recordNotifications();
  const failures = [
    Object.assign(new Error("certificate has expired"), { code: "CERT_HAS_EXPIRED" }),
    new Error("Invalid protocol header for AMQP: 48545450"),
  ].map((error) => connectionError("connect", error));
  for (const failure of failures) {
    assert.ok(failure.fatal, `would not be fatal on a first connect: ${failure.message}`);
  }
  await fixture.cutAndReconnect(failures);
  assert.deepEqual(notifications, [{ fatal: false }, "up"]);
  await fixture.close();
});

for (const asksCredentials of [false, true]) {
  const result = asksCredentials
    ? "stays non-fatal if each dial fetches credentials"
    : "becomes fatal if the credentials are fixed";
  test(`a login that is refused on reconnects for more than 10 s ${result}`, async () => {
    const fixture = await openFixture(noJitter, asksCredentials);
    const fatal: boolean[] = [];
    fixture.connection.watch({ down: (error) => fatal.push(error.fatal) });
    const refusal = { condition: "amqp:unauthorized-access", message: "no" };
    await fixture.cutAndReconnect(
      Array.from({ length: 9 }, () => connectionError("connect", refusal)),
    );
    // The first entry is the loss itself. Refusals 7 to 9 come 11.2, 16.2 and 21.2 s after the
    // first refusal, so only those three are past the 10 s.
    assert.deepEqual(fatal, asksCredentials ? [false] : [false, true, true, true]);
    await fixture.close();
  });
}

test("close() cancels a backoff, and no dial follows", async () => {
  const fixture = await openFixture(noJitter);
  fixture.clock.isStopped = true;
  fixture.cut();
  await fixture.close();
  assert.deepEqual(fixture.clock.waits, [100]);
  assert.equal(fixture.dialCount, 1);
});

test("close() aborts a dial that hangs, and no dial follows", async () => {
  const fixture = await openFixture(noJitter);
  fixture.isBrokerResponding = false;
  fixture.cut();
  await eventually(() => fixture.dialCount === 2);
  await fixture.close();
  assert.equal(fixture.dialCount, 2);
});
