/**
 * Tests the level of each event.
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
  /** The handler; without it the URN is unknown. `over` resolves when the worker has ended. */
  readonly handler?: (over: Promise<void>) => unknown;
  /** Levels and types, in order. */
  readonly emitted: readonly string[];
}

const boom = (): never => {
  throw new Error("boom");
};
const gated = { schemaVersion: "2" };
const last = { maxAttempts: 1 };
const keep = { maxAttempts: 1, deadLetter: true };

/** A settle that cannot write, once. */
function unwritable(): Script {
  let failures = 1;
  return {
    settle: () => failures-- > 0 ? Promise.reject(new SettleWriteError("no space")) : undefined,
  };
}

const ROWS: Readonly<Record<string, Row>> = {
  "is handled": { handler: () => {}, emitted: ["info handled"] },
  "is tried again": { handler: boom, emitted: ["warn failed", "info retried"] },
  "fails for the last time": {
    options: keep,
    handler: boom,
    emitted: ["warn failed", "warn deadLettered"],
  },
  "fails for the last time and is not kept": {
    options: last,
    handler: boom,
    emitted: ["warn failed", "warn dropped"],
  },
  "has no handler": { options: last, emitted: ["warn unknown_urn", "warn dropped"] },
  "has no handler and is released": {
    options: { onUnknownUrn: "release" },
    emitted: ["warn unknown_urn", "info released"],
  },
  "is poison": { options: keep, body: "no json", emitted: ["warn poison", "warn deadLettered"] },
  "is gated and left to the broker": {
    policy: { gatedOff: "leave" },
    delivery: gated,
    emitted: ["warn gated", "warn left"],
  },
  "is gated and the broker keeps": {
    policy: { gatedOff: "native" },
    delivery: gated,
    emitted: ["warn gated", "warn deadLettered"],
  },
  "is gated and dropped": {
    policy: { gatedOff: "drop" },
    delivery: gated,
    emitted: ["warn gated", "warn dropped"],
  },
  "is gated and kept as it is": {
    options: keep,
    delivery: gated,
    emitted: ["warn gated", "warn deadLettered"],
  },
  "cannot be tried again on this broker": {
    policy: { retry: "impossible" },
    handler: boom,
    emitted: ["warn failed", "warn returned"],
  },
  "cannot be written": {
    options: keep,
    script: unwritable(),
    handler: boom,
    emitted: ["warn failed", "error writeFailed", "info returned"],
  },
  "cannot be settled": {
    script: { settle: () => Promise.reject(new Error("reset by peer")) },
    handler: () => {},
    emitted: ["info handled", "error settleFailed"],
  },
  "was settled by somebody else": {
    script: { settle: () => Promise.resolve("expired") },
    handler: () => {},
    emitted: ["info handled", "warn expired"],
  },
  "is taken away by the end of its lease": {
    leaseMs: 1_000,
    handler: hangForever,
    emitted: ["warn leaseLost"],
  },
  "outlasts its timeout": {
    options: { ...last, handlerTimeoutMs: 1_000 },
    handler: (over) => over,
    emitted: ["warn failed", "warn dropped", "info lateResult"],
  },
};

for (const [what, row] of Object.entries(ROWS)) {
  test(`the events of a message that ${what} have their levels`, async () => {
    const { script = {}, policy = {}, leaseMs } = row;
    const lease = leaseMs === undefined ? {} : { leaseMs, extends: false };
    const transport = new ScriptedTransport(script, { policy, ...lease });
    await withClient({ transport, ...row.options }, async ({ bq, clock, seen }) => {
      await bq.connect();
      const over = Promise.withResolvers<void>();
      const { handler } = row;
      if (handler) bq.handle(URN, () => handler(over.promise));
      transport.put("shop", row.body ?? DEFAULT_BODY, row.delivery ?? {});
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      over.resolve();
      await clock.advance(0);
      const about = seen.events.filter((event) => "messageId" in event);
      assert.deepEqual(about.map(({ level, type }) => `${level} ${type}`), row.emitted);
    });
  });
}
