/**
 * Tests the type and level of the events for each outcome of a delivery (`runtime/api/events.ts`,
 * `runtime/settle/reporter.ts`).
 *
 * A _poison_ message is not a valid envelope. A _gated_ message is refused because the broker
 * reports an unsupported schema version for it.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import type { Delivery, SettlementPolicy } from "@bq/core/transport";
import { SettleWriteError } from "@bq/core/codec";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, DEFAULT_BODY, URN, withClient } from "../../fixtures/client.ts";
import { hangForever, type Script, ScriptedTransport } from "../scripted.ts";

/** One message and its expected events. */
interface Row {
  readonly options?: BabelQueueOptions;
  readonly policy?: Partial<SettlementPolicy>;
  readonly body?: string;
  readonly delivery?: Partial<Delivery>;
  readonly script?: Script;
  readonly leaseMs?: number;
  /** Without a handler, the URN is unknown. `workerStopped` resolves after `consume()` returns. */
  readonly handler?: (workerStopped: Promise<void>) => unknown;
  /** Levels and types, in order. */
  readonly emitted: readonly string[];
}

const failingHandler = (): never => {
  throw new Error("boom");
};
const UNSUPPORTED_VERSION = { schemaVersion: "2" };
const DROP_ON_FAILURE = { deadLetter: false, maxAttempts: 1 };
const DEAD_LETTER_ON_FAILURE = { maxAttempts: 1, deadLetter: true };

/** Returns a script whose first settlement fails with a write error. */
function failFirstWrite(): Script {
  let hasFailed = false;
  return {
    settle() {
      if (hasFailed) return undefined;
      hasFailed = true;
      return Promise.reject(new SettleWriteError("no space"));
    },
  };
}

const ROWS: Readonly<Record<string, Row>> = {
  "is handled": { handler: () => {}, emitted: ["info handled"] },
  "is retried": { handler: failingHandler, emitted: ["warn failed", "info retried"] },
  "fails its last attempt": {
    options: DEAD_LETTER_ON_FAILURE,
    handler: failingHandler,
    emitted: ["warn failed", "warn deadLettered"],
  },
  "fails its last attempt without a dead-letter queue": {
    options: DROP_ON_FAILURE,
    handler: failingHandler,
    emitted: ["warn failed", "warn dropped"],
  },
  "has no handler": { options: DROP_ON_FAILURE, emitted: ["warn unknown_urn", "warn dropped"] },
  "has no handler and is released": {
    options: { onUnknownUrn: "release" },
    emitted: ["warn unknown_urn", "info released"],
  },
  "is poison": {
    options: DEAD_LETTER_ON_FAILURE,
    body: "no json",
    emitted: ["warn poison", "warn deadLettered"],
  },
  "is gated and left to the broker": {
    options: { deadLetter: false },
    policy: { gatedOff: "leave" },
    delivery: UNSUPPORTED_VERSION,
    emitted: ["warn gated", "warn left"],
  },
  "is gated and dead-lettered by the broker": {
    options: { deadLetter: false },
    policy: { gatedOff: "native" },
    delivery: UNSUPPORTED_VERSION,
    emitted: ["warn gated", "warn deadLettered"],
  },
  "is gated and dropped": {
    options: { deadLetter: false },
    policy: { gatedOff: "drop" },
    delivery: UNSUPPORTED_VERSION,
    emitted: ["warn gated", "warn dropped"],
  },
  "is gated and dead-lettered by the worker": {
    options: DEAD_LETTER_ON_FAILURE,
    delivery: UNSUPPORTED_VERSION,
    emitted: ["warn gated", "warn deadLettered"],
  },
  "cannot be retried on this broker": {
    options: { maxAttempts: 2 },
    policy: { retry: "impossible" },
    handler: failingHandler,
    emitted: ["warn failed", "info retried", "warn failed", "warn deadLettered"],
  },
  "cannot be written to the dead-letter queue": {
    options: DEAD_LETTER_ON_FAILURE,
    script: failFirstWrite(),
    handler: failingHandler,
    emitted: ["warn failed", "error writeFailed", "info returned"],
  },
  "cannot be settled": {
    script: { settle: () => Promise.reject(new Error("reset by peer")) },
    handler: () => {},
    emitted: ["info handled", "error settleFailed"],
  },
  "expires before it is settled": {
    script: { settle: () => Promise.resolve("expired") },
    handler: () => {},
    emitted: ["info handled", "warn expired"],
  },
  "loses its lease": {
    leaseMs: 1_000,
    handler: hangForever,
    emitted: ["warn leaseLost"],
  },
  "finishes after its handler timeout": {
    options: { ...DROP_ON_FAILURE, handlerTimeoutMs: 1_000 },
    handler: (workerStopped) => workerStopped,
    emitted: ["warn failed", "warn dropped", "info lateResult"],
  },
};

for (const [what, row] of Object.entries(ROWS)) {
  test(`a message that ${what} emits: ${row.emitted.join(", ")}`, async () => {
    const { script = {}, policy = {}, leaseMs } = row;
    const lease = leaseMs === undefined ? {} : { leaseMs, extends: false };
    const transport = new ScriptedTransport(script, { policy, ...lease });
    await withClient({ transport, ...row.options }, async ({ bq, clock, seen }) => {
      await bq.connect();
      const workerStopped = Promise.withResolvers<void>();
      const { handler } = row;
      if (handler) bq.handle(URN, () => handler(workerStopped.promise));
      transport.put("shop", row.body ?? DEFAULT_BODY, row.delivery ?? {});
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      workerStopped.resolve();
      await clock.advance(0);
      const messageEvents = seen.events.filter((event) => "messageId" in event);
      assert.deepEqual(messageEvents.map(({ level, type }) => `${level} ${type}`), row.emitted);
    });
  });
}
