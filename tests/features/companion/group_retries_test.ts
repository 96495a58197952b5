/**
 * The retry of a cancelable message replaces only an earlier one of its own queue and group.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { exportTimers, planDropTimers } from "@bq/core/operations";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, HOUR, URN, withFixture } from "./fixture.ts";

const FIRST = { queue: "orders", group: "billing", version: 2 };
const CASES = {
  "of another group waits beside it": { second: { ...FIRST, group: "mail" }, replaces: false },
  "of another queue waits beside it": { second: { ...FIRST, queue: "audit" }, replaces: false },
  "of an older version does not replace it": { second: { ...FIRST, version: 1 }, replaces: false },
  "of the same version replaces it": { second: FIRST, replaces: true },
  "of a newer version replaces it": { second: { ...FIRST, version: 3 }, replaces: true },
};

for (const [what, { second, replaces }] of Object.entries(CASES)) {
  test(`while a retry waits, one ${what}`, () =>
    withFixture(BROKERS.kafka, async ({ clock, client }) => {
      const { bq } = client();
      const bodies = new Map<number, Uint8Array>();
      for (const version of [1, 2, 3]) {
        await bq.publish(URN, { version }, { messageId: "a", delayMs: HOUR, cancelable: true });
        for await (const { body } of bq.peek()) bodies.set(version, body);
      }
      // The versions reach the workers as raw messages, so that no release outdates one.
      await (await planDropTimers(bq, "default")).apply();
      for (const { queue, group, version } of [FIRST, second]) {
        const { bq: worker } = client({ queue, retry: { baseMs: HOUR } }, (transport) => ({
          ...transport,
          forCompanion: { ...transport.forCompanion, copyFor: () => group },
        }));
        worker.handle(URN, () => Promise.reject(new Error("busy")));
        await worker.publishRaw(queue, bodies.get(version)!);
        await worker.consume({ waitMs: 0 });
        await clock.advance(1);
      }
      const waiting = [];
      for (const queue of ["orders", "audit"]) {
        for await (const line of exportTimers(bq, queue)) {
          const { body, copyFor } = JSON.parse(line);
          waiting.push({
            queue,
            group: copyFor,
            version: JSON.parse(body).data.version,
          });
        }
      }
      assert.deepEqual(new Set(waiting), new Set(replaces ? [second] : [FIRST, second]));
    }));
}
