/**
 * Tests the ending of a `dropped` event's log line (`runtime/settle/drop_hint.ts`), which gives the
 * contract's reason and the trace id. Contract: G56.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { type BabelQueueOptions, describeEvent } from "@bq/core";
import { openEnvelope, POLICIES } from "../../contract/decisions.ts";
import {
  failingHandler,
  memoryWithTraits,
  ONE_DELIVERY,
  QUEUE,
  withFixture,
} from "../../contract/fixture.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";

/** The trace id of `openEnvelope`. */
const TRACE = "trace_id=11111111-2222-4333-8444-555555555555";

interface Row {
  /** The event's own `reason`, which also selects the message. */
  readonly reason: "failed" | "unknown_urn" | "poison" | "gated";
  readonly strategy: NonNullable<BabelQueueOptions["onUnknownUrn"]>;
  readonly ending: string;
}

// A body that was not read has no trace id.
const ROWS: readonly Row[] = [
  { reason: "failed", strategy: "fail", ending: ` (reason=exhausted ${TRACE})` },
  { reason: "failed", strategy: "delete", ending: ` (reason=exhausted ${TRACE})` },
  { reason: "failed", strategy: "dead_letter", ending: ` (reason=exhausted ${TRACE})` },
  { reason: "unknown_urn", strategy: "fail", ending: ` (reason=unknown_urn ${TRACE})` },
  { reason: "unknown_urn", strategy: "delete", ending: "" },
  {
    reason: "unknown_urn",
    strategy: "dead_letter",
    ending: ` (reason=dead_letter_disabled ${TRACE})`,
  },
  { reason: "poison", strategy: "fail", ending: " (reason=exhausted)" },
  { reason: "poison", strategy: "delete", ending: "" },
  { reason: "poison", strategy: "dead_letter", ending: " (reason=dead_letter_disabled)" },
  { reason: "gated", strategy: "fail", ending: " (reason=dead_letter_disabled)" },
  { reason: "gated", strategy: "delete", ending: "" },
];

for (const { reason, strategy, ending } of ROWS) {
  test(`the log line of a '${reason}' drop under '${strategy}' ends with '${ending}'`, () =>
    withFixture(
      { deadLetter: { queue: null }, maxAttempts: 1, onUnknownUrn: strategy },
      reason === "failed" ? failingHandler : null,
      async ({ bq, transport, seen }) => {
        await bq.connect();
        const body = bytes(reason === "poison" ? "not JSON" : `${openEnvelope(0)}}`);
        await transport.publish(QUEUE, [{ body }]);
        await bq.consume(ONE_DELIVERY);

        const [event] = seen.of("dropped");
        assert.ok(event !== undefined, "nothing was dropped");
        assert.equal(event.reason, reason);
        // A copy has the event's fields, but not the ending.
        assert.equal(describeEvent(event), describeEvent({ ...event }) + ending);
        assert.deepEqual(
          Object.keys(event),
          ["level", "type", "reason", "queue", "urn", "messageId", "attempt"],
        );
      },
      // Pulsar's policy retries poison up to the cap.
      memoryWithTraits(reason === "gated" ? { schemaVersion: "2" } : {}, POLICIES["pulsar shared"]),
    ));
}
