/**
 * Tests that `BabelQueueModule` passes the option `priority` to its worker.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { recorder } from "@bq/core/testing";
import { eventually, test } from "../fixtures/harness.ts";
import { handling, queueModule, startApp } from "./fixture.ts";

const QUEUES = ["mail", "free", "paid"];
const COUNT = 10;

/** Returns a provider for each queue, which records its starts in `started`. */
function providersFor(queues: readonly string[], started: string[] = []) {
  return queues.map((queue) => {
    class Pages {
      run(): void {
        started.push(queue);
      }
    }
    return handling(`urn:babel:pages:${queue}`, Pages, { queue });
  });
}

test("the worker consumes only the queues in 'priority', highest first", async () => {
  const store = new MemoryStore();
  const publisher = new BabelQueue(memory({ store }));
  for (const queue of QUEUES) {
    for (let n = 0; n < COUNT; n++) {
      await publisher.publish(`urn:babel:pages:${queue}`, {}, { queue });
    }
  }
  const started: string[] = [];
  const worker = { priority: ["paid", "free"], concurrency: 2 };

  const app = await startApp({
    imports: [queueModule({ transport: () => memory({ store }), worker })],
    providers: providersFor(QUEUES, started),
  });
  try {
    await eventually(() => started.length >= 2 * COUNT);

    assert.deepEqual(started, [...Array(COUNT).fill("paid"), ...Array(COUNT).fill("free")]);
    assert.equal((await publisher.size("mail")).ready, COUNT);
  } finally {
    await Promise.all([app.close(), publisher.close()]);
  }
});

test("the application does not start if no handler serves a queue in 'priority'", async () => {
  const imports = [queueModule({ worker: { priority: { paid: 9, free: 1 } } })];

  await assert.rejects(
    startApp({ imports, providers: providersFor(["paid"]) }),
    /no handler serves the queue 'free'/,
  );
});

for (
  const { what, worker, warnings } of [
    {
      what: "warns if 'priority' omits",
      worker: { priority: ["paid", "free"] },
      warnings: ["unreadQueue"],
    },
    { what: "is quiet if 'priority' has", worker: { priority: ["paid", "orders"] }, warnings: [] },
    {
      what: "is quiet if 'queues' omits",
      worker: { priority: ["paid", "free"], queues: ["paid", "free"] },
      warnings: [],
    },
  ]
) {
  test(`the worker ${what} a schedule's queue`, async () => {
    const urn = "urn:babel:pages:clean";
    class Cleaner {
      run(): void {}
    }
    const scheduling = {
      provide: "schedule",
      inject: [BabelQueue],
      useFactory: (bq: BabelQueue) => bq.schedule("clean", { everyMs: 60_000 }, urn, {}),
    };
    const seen = recorder();

    const app = await startApp({
      imports: [queueModule({ companion: true, onEvent: seen, worker })],
      providers: [handling(urn, Cleaner), scheduling],
    });
    await app.close();

    assert.deepEqual(seen.of("warning").map(({ code }) => code), warnings);
  });
}
