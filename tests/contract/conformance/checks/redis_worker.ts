/**
 * Runs a real worker on one Redis reservation, for the steps of `redis_layout` whose result the
 * worker decides: the outcome of `reserve`, and the steps `terminal` and `retry`.
 *
 * @module
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueOptions, describeEvent, RetryAfterError } from "@bq/core";
import { readEnvelope } from "@bq/core/codec";
import { type Recorder, recorder } from "@bq/core/testing";
import { type Delivery, settleEach, type Subscription } from "@bq/core/transport";
import type { Fixture } from "../../../transports/redis/fixture.ts";
import { isRecord, type JsonRecord, member, number, record, string } from "../json.ts";
import { strategyOption } from "./settle.ts";

/** How a worker treats the delivery that it is given. */
interface WorkerSetup {
  readonly options: BabelQueueOptions;
  /** The handler for the delivery's URN. Without it, the URN is unknown. */
  readonly handler?: () => void;
  /** Replaces the call that settles the delivery on the server. */
  readonly settle?: Subscription["settle"];
}

/**
 * Returns true if a worker finds the delivery to be poison, and leaves the keys as they are. The
 * worker is `strict`, because the suite makes a missing schema version poison. Contract: C48b.
 */
export async function isPoisonToWorker(fixture: Fixture, delivery: Delivery): Promise<boolean> {
  const seen = await runWorker(fixture, delivery, {
    options: { strict: true, onUnknownUrn: "delete" },
    settle: (batch) => settleEach(batch, () => Promise.resolve("settled")),
  });
  return seen.of("poison").length > 0;
}

/** Runs the step `terminal` or `retry`, and checks the log line if the step expects one. */
export async function failInWorker(
  fixture: Fixture,
  step: JsonRecord,
  delivery: Delivery,
): Promise<void> {
  const trigger = string(step, "trigger");
  assert.ok(["handler_fails", "unknown_urn"].includes(trigger), `unknown trigger '${trigger}'`);
  const releaseDelayMs = Number(member(step, "release_delay") ?? 0) * 1_000;
  const handler = (): never => {
    throw releaseDelayMs > 0 ? new RetryAfterError(releaseDelayMs) : new Error("boom");
  };
  const seen = await runWorker(fixture, delivery, {
    options: {
      maxAttempts: number(step, "max_attempts"),
      ...(member(step, "dead_letter") === false && { deadLetter: { queue: null } }),
      ...strategyOption(step),
      // A wait in the worker changes no key, so the run skips it.
      retry: { baseMs: Number(member(step, "backoff") ?? 0) * 1_000, maxLocalDelayMs: 0 },
    },
    ...(trigger === "handler_fails" && { handler }),
  });
  const logged = member(record(step, "expect"), "logged");
  if (isRecord(logged)) assertLoggedDrop(seen, delivery, string(logged, "reason"));
}

/** Exactly one warning reports the drop, with its reason, ids and queue. Contract: G56. */
function assertLoggedDrop(seen: Recorder, delivery: Delivery, reason: string): void {
  const drops = seen.of("dropped");
  assert.deepEqual(drops.map(({ level }) => level), ["warn"]);
  const line = describeEvent(drops[0]!);
  const { messageId, traceId } = readEnvelope(delivery.body);
  for (const part of [`(reason=${reason} `, messageId, `trace_id=${traceId})`, delivery.queue]) {
    assert.ok(line.includes(part), `the log line does not contain '${part}': ${line}`);
  }
}

/** Gives an existing reservation to a worker, and returns the worker's events. */
async function runWorker(
  fixture: Fixture,
  delivery: Delivery,
  { options, handler, settle }: WorkerSetup,
): Promise<Recorder> {
  const pending = [delivery];
  // The fixture has opened the transport and the subscription, and closes them later.
  const doNothing = (): Promise<void> => Promise.resolve();
  const subscription = withMembers(await fixture.subscription(), {
    receive: () => Promise.resolve(pending.splice(0)),
    close: doNothing,
    ...(settle && { settle }),
  });
  const transport = withMembers(fixture.transport, {
    open: doNothing,
    subscribe: () => Promise.resolve(subscription),
    close: doNothing,
  });
  const seen = recorder();
  const { queue, clock } = fixture;
  const bq = new BabelQueue(transport, { queue, clock, onEvent: seen, ...options });
  if (handler) bq.handle(readEnvelope(delivery.body).urn, handler);
  try {
    await bq.consume({ waitMs: 0, maxMessages: 1 });
  } finally {
    await bq.close();
  }
  assert.equal(pending.length, 0, "the worker did not receive the delivery");
  return seen;
}

/** Returns a view of `inner` in which the given members are replaced. */
function withMembers<T extends object>(inner: T, replaced: Partial<T>): T {
  return new Proxy(replaced as T, {
    get(own, name) {
      const value: unknown = Reflect.get(own, name) ?? Reflect.get(inner, name);
      return typeof value === "function" ? value.bind(inner) : value;
    },
  });
}
