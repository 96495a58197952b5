/**
 * Tests when the retry of a cancelable message replaces a retry with the same message id that waits
 * in the companion's store (`features/companion/timers/version_writes.ts`).
 *
 * Each publish of the id creates a newer _version_. A retry replaces only a retry of its own queue
 * and consumer group, and never a newer version.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { exportTimers, planDropTimers, planImport } from "@bq/core/operations";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, HOUR, URN, withFixture } from "./fixture.ts";

const FIRST = { queue: "orders", group: "billing", version: 2 };
const CASES = [
  { what: "for another group", second: { ...FIRST, group: "mail" }, replaces: false },
  { what: "for another queue", second: { ...FIRST, queue: "audit" }, replaces: false },
  { what: "of an older version", second: { ...FIRST, version: 1 }, replaces: false },
  { what: "of the same version", second: FIRST, replaces: true },
  { what: "of a newer version", second: { ...FIRST, version: 3 }, replaces: true },
];

for (const { what, second, replaces } of CASES) {
  test(`a retry ${what} ${replaces ? "replaces" : "is stored alongside"} the waiting retry`, () =>
    withFixture(BROKERS.kafka, async ({ clock, client }) => {
      const { bq } = client();
      const bodies = new Map<number, Uint8Array>();
      for (const version of [1, 2, 3]) {
        await bq.publish(URN, { version }, { messageId: "a", delayMs: HOUR, cancelable: true });
        for await (const { body } of bq.peek()) bodies.set(version, body);
      }

      // Deliver the versions as raw messages, because releasing a timer outdates older versions.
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

test("a retry that is exported and imported again keeps its consumer group", () =>
  withFixture(BROKERS.kafka, async ({ clock, client }) => {
    const { bq } = client({ retry: { baseMs: HOUR } }, (transport) => ({
      ...transport,
      forCompanion: { ...transport.forCompanion, copyFor: () => "billing" },
    }));
    await bq.handle(URN, () => Promise.reject(new Error("busy"))).publish(URN, {});
    await bq.consume({ waitMs: 0 });
    await clock.advance(1);
    const backup = await Array.fromAsync(exportTimers(bq, "default"));
    await (await planDropTimers(bq, "default")).apply();

    await (await planImport(bq, () => backup)).apply();

    const restored = await Array.fromAsync(exportTimers(bq, "default"));
    assert.deepEqual(restored.map((line) => JSON.parse(line).copyFor), ["billing"]);
  }));
