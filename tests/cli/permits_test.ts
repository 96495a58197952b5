/**
 * Tests that `bq workers` and the inspector show the permits of `concurrency.shared`, and that the
 * commands explain a wait for a permit or for a higher queue.
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import assert from "node:assert/strict";
import { eventually } from "../fixtures/harness.ts";
import { assertExitCode, valuesIn } from "./command.ts";
import { Crew, crewTest } from "./crew.ts";
import { test, visibleText, Visit } from "./inspector/site.ts";
import { ORDER } from "./shop.ts";

/** Runs `check` until it passes, while `web-1` holds the only permit and `web-2` waits for it. */
async function withFullCap(check: (crew: Crew) => Promise<void>): Promise<void> {
  const crew = new Crew();
  const finished = Promise.withResolvers<void>();
  const concurrency = { shared: { max: 1, name: "imports" } };
  const holder = crew.client("web-1", { concurrency, queue: "large" });
  const waiter = crew.client("web-2", { concurrency, stallAfterMs: 1_000 });
  try {
    for (const worker of [holder, waiter]) {
      await worker.publish(ORDER, {});
      void worker.handle(ORDER, () => finished.promise).run();
      await eventually(() => holder.health().queues[0]?.shared?.running === 1);
    }
    await eventually(() => check(crew));
  } finally {
    finished.resolve();
    await crew.close();
  }
}

test("workers shows who holds a permit and who waits, also as JSON", () =>
  withFullCap(async (crew) => {
    const { stdout } = assertExitCode(await crew.bq("workers"));
    assert.match(stdout, /FAILED +PERMITS\nweb-1 +working .* 1 running, 0 waiting\n/);
    assert.match(stdout, /^orders {2}limited\. .*\n.*\nweb-2 +limited .* 0 running, 1 waiting\n/m);

    const queues = valuesIn(assertExitCode(await crew.bq("workers large orders --json")));
    assert.deepEqual(queues.map(({ workers }) => workers[0].shared), [
      { running: 1, waiting: 0 },
      { running: 0, waiting: 1 },
    ]);
  }));

test("stats explains a wait for a shared cap, and suggests no fault", () =>
  withFullCap(async (crew) => {
    const { stdout } = assertExitCode(await crew.bq("stats orders"));
    assert.match(stdout, /limited\. Waiting for .* all permits of a shared cap/);
    assert.doesNotMatch(stdout, /stalled/i);
  }));

crewTest(
  "stats and workers explain a wait for a higher queue, and suggest no fault",
  async (crew) => {
    const worker = crew.client("web-1", { stallAfterMs: 1_000 });
    const producer = crew.client();
    for (const queue of ["paid", "paid", "free"]) await producer.publish(ORDER, {}, { queue });
    // Each message adds another, so the higher queue is never empty.
    worker.handle(ORDER, async () => {
      await producer.publish(ORDER, {}, { queue: "paid" });
      await worker.internals.clock.sleep(20);
    });
    void worker.run({ priority: ["paid", "free"], concurrency: 1 });
    for (const command of ["stats free", "workers free"]) {
      await eventually(async () => {
        const { stdout } = assertExitCode(await crew.bq(command));
        assert.match(stdout, /limited\. Waiting for .* queues with a higher priority/);
        assert.doesNotMatch(stdout, /stalled/i);
      });
    }
    await worker.close();
  },
);

test("the inspector shows who holds a permit and who waits, without a warning", () => {
  let visit: Visit | undefined;
  return withFullCap(async (crew) => {
    visit ??= new Visit({}, memory(), { companion: crew.companion("inspector") });
    const page = await visit.get("/workers");
    assert.match(visibleText(page), /web-1 .* working permits: 1 running, 0 waiting/);
    assert.match(
      visibleText(page),
      /web-2 .* limited waiting for a permit of a shared cap permits: 0 running, 1 waiting/,
    );
    assert.match(page.text, /class="chip ready">limited</);
  });
});
