/**
 * Tests that `BabelQueueModule` passes `concurrency.shared` to its worker.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { URN } from "../fixtures/client.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { handling, queueModule, startApp } from "./fixture.ts";

const concurrency = { max: 3, shared: { max: 2 } };

for (
  const { where, options } of [
    { where: "the module", options: { concurrency, worker: true } },
    { where: "'worker'", options: { worker: { concurrency } } },
  ]
) {
  test(`two applications share a cap that is set in ${where}`, async () => {
    const [store, companion] = [new MemoryStore(), memoryCompanion()];
    const released = Promise.withResolvers<void>();
    let [running, maxRunning, done] = [0, 0, 0];
    class Imports {
      async run(): Promise<void> {
        maxRunning = Math.max(maxRunning, ++running);
        await released.promise;
        running--;
        done++;
      }
    }
    const providers = [handling(URN, Imports)];
    const moduleOptions = { transport: () => memory({ store }), companion, ...options };
    const apps = await Promise.all(
      [1, 2].map(() => startApp({ imports: [queueModule(moduleOptions)], providers })),
    );
    const clients = apps.map((app) => app.get(BabelQueue));
    try {
      for (let n = 0; n < 20; n++) await clients[0]!.publish(URN, {});
      await eventually(() =>
        running >= 2 && clients.every((bq) => bq.health().queues[0]!.shared!.waiting > 0)
      );
      released.resolve();
      await eventually(() => done === 20);
      assert.equal(maxRunning, 2);
    } finally {
      released.resolve();
      await Promise.all(apps.map((app) => app.close()));
    }
  });
}
