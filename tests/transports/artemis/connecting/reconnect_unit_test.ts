/**
 * The backoff of reconnects, with a clock that records each wait.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { ConnectionError } from "@bq/core";
import type { Clock } from "@bq/core/transport";
import { systemClock } from "@bq/core/codec";
import {
  BrokerConnection,
  type Dialler,
  type Watcher,
} from "../../../../transports/artemis/connection.ts";
import type { OpenConnection } from "../../../../transports/artemis/connecting/dial.ts";
import { connectionError } from "../../../../transports/artemis/errors.ts";
import { context } from "../../../fixtures/context.ts";
import { eventually, test } from "../../../fixtures/harness.ts";

/** Timeout of one dial; the answer cancels that wait. */
const DIAL_TIMEOUT_MS = 10_000;

/** A connection of which nothing is asked but its end. */
const IDLE: OpenConnection = {
  connection: { close: () => {}, on: () => {} } as unknown as OpenConnection["connection"],
  destroy: () => {},
};

/** A clock whose waits are over in the next turn, but for those on an answer. */
class RecordingClock implements Clock {
  readonly waits: number[] = [];
  /** True when waits end only by their signal. */
  stopped = false;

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
    return this.stopped ? untilAborted(signal!) : systemClock.sleep(0);
  }
}

function untilAborted(signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    if (signal.aborted) resolve();
    else signal.addEventListener("abort", () => resolve(), { once: true });
  });
}

/** A connection whose broker answers as a test says, with its dials and events. */
class ReconnectFixture {
  readonly clock: RecordingClock = new RecordingClock();
  readonly events: string[] = [];
  readonly connection: BrokerConnection;
  /** Errors of the next dials; when there is none left, a dial succeeds. */
  #refusals: Error[] = [];
  #lost: ((cause: Error) => void) | undefined;
  openConnection = 0;
  /** True when dials get an answer. */
  answers = true;

  constructor(random: () => number, asksCredentials = false) {
    const unanswered = (): ConnectionError =>
      new ConnectionError("Cannot connect: no answer in time");
    const dial: Dialler["dial"] = async (signal, lost) => {
      this.openConnection++;
      if (!this.answers) {
        await untilAborted(signal);
        throw unanswered();
      }
      const refusal = this.#refusals.shift();
      if (refusal !== undefined) throw refusal;
      this.#lost = lost;
      return IDLE;
    };
    const emit = ({ type }: { readonly type: string }): void => void this.events.push(type);
    this.connection = new BrokerConnection(context({ clock: this.clock, random, emit }), {
      dial,
      timeoutError: unanswered,
      asksCredentials,
    });
  }

  /** Loses the connection, has the next attempts end like that, and gives the waits until it is back. */
  async lose(refusals: readonly Error[]): Promise<readonly number[]> {
    this.#refusals = [...refusals];
    const from = this.clock.waits.length;
    this.cut();
    assert.equal(this.connection.up, false);
    await eventually(() => this.connection.up);
    return this.clock.waits.slice(from);
  }

  /** Loses the connection. */
  cut(): void {
    this.#lost!(new Error("cut"));
  }

  async close(): Promise<void> {
    await this.connection.close(AbortSignal.abort());
  }
}

const refused = (count: number): readonly Error[] =>
  Array.from({ length: count }, () => new ConnectionError("Cannot connect: ECONNREFUSED"));

async function opened(random: () => number, asksCredentials = false): Promise<ReconnectFixture> {
  const fixture = new ReconnectFixture(random, asksCredentials);
  await fixture.connection.open(new AbortController().signal);
  return fixture;
}

test("a lost connection is tried for after 100 ms, doubling to 5 s", async () => {
  const fixture = await opened(() => 0);
  const waits = await fixture.lose(refused(8));
  assert.deepEqual(waits, [100, 200, 400, 800, 1_600, 3_200, 5_000, 5_000, 5_000]);
  assert.equal(fixture.openConnection, 1 + waits.length);
  assert.deepEqual(fixture.events, ["connected", "disconnected", "connected"]);
  await fixture.close();
});

test("each wait has up to 50 % jitter, so that clients do not reconnect in lockstep", async () => {
  const draws = [0.5, 0.999_999, 0, 0.25];
  const fixture = await opened(() => draws.shift() ?? assert.fail("a wait draws once"));
  const waits = await fixture.lose(refused(3));
  assert.deepEqual(waits.map(Math.round), [75, 100, 400, 700]);
  assert.ok(waits[1]! > 100, "never less than half");
  await fixture.close();
});

test("the backoff starts again after each success", async () => {
  const fixture = await opened(() => 0);
  assert.deepEqual(await fixture.lose(refused(4)), [100, 200, 400, 800, 1_600]);
  assert.deepEqual(await fixture.lose([]), [100]);
  assert.deepEqual(await fixture.lose(refused(1)), [100, 200]);
  await fixture.close();
});

test("a fatal refusal reaches the watchers, and the dials continue", async () => {
  const fixture = await opened(() => 0);
  const heard: (string | boolean)[] = [];
  const watcher: Watcher = { up: () => heard.push("up"), down: ({ fatal }) => heard.push(fatal) };
  fixture.connection.watch(watcher);
  const denied = new ConnectionError("Cannot connect: unauthorized-access", { fatal: true });
  assert.deepEqual(await fixture.lose([...refused(1), denied]), [100, 200, 400]);
  assert.deepEqual(heard, [false, true, "up"]);
  await fixture.close();
});

test("a failed handshake is not fatal on a reconnect", async () => {
  const fixture = await opened(() => 0);
  const heard: (string | boolean)[] = [];
  fixture.connection.watch({ up: () => heard.push("up"), down: ({ fatal }) => heard.push(fatal) });
  const failures = [
    Object.assign(new Error("certificate has expired"), { code: "CERT_HAS_EXPIRED" }),
    new Error("Invalid protocol header for AMQP: 48545450"),
  ].map((error) => connectionError("connect", error));
  assert.ok(failures.every(({ fatal }) => fatal));
  await fixture.lose(failures);
  assert.deepEqual(heard, [false, "up"]);
  await fixture.close();
});

for (const asksCredentials of [false, true]) {
  const what = asksCredentials ? "passes for a client that asks for credentials" : "becomes fatal";
  test(`a login that is refused on reconnects for more than 10 s ${what}`, async () => {
    const fixture = await opened(() => 0, asksCredentials);
    const fatal: boolean[] = [];
    fixture.connection.watch({ down: (error) => fatal.push(error.fatal) });
    const refusal = { condition: "amqp:unauthorized-access", message: "no" };
    await fixture.lose(Array.from({ length: 9 }, () => connectionError("connect", refusal)));
    // The first is the loss; refusals 7 to 9 come 11.2, 16.2 and 21.2 s after the first one.
    assert.deepEqual(fatal, asksCredentials ? [false] : [false, true, true, true]);
    await fixture.close();
  });
}

test("closing ends the wait for the next attempt, and no attempt follows", async () => {
  const fixture = await opened(() => 0);
  fixture.clock.stopped = true;
  fixture.cut();
  await fixture.close();
  assert.deepEqual([fixture.clock.waits, fixture.openConnection], [[100], 1]);
});

test("closing ends an attempt that gets no answer", async () => {
  const fixture = await opened(() => 0);
  fixture.answers = false;
  fixture.cut();
  await eventually(() => fixture.openConnection === 2);
  await fixture.close();
  assert.equal(fixture.openConnection, 2);
});
