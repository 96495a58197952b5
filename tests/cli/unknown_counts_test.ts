/**
 * Tests that a count or setting that the broker cannot provide is shown as unknown: by `bq stats`
 * (`cli/commands/stats.ts`), `bq doctor` (`cli/commands/checks.ts`), the inspector and the metrics.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { inspector } from "@bq/cli/inspector";
import { BabelQueue, memory, monitor } from "@bq/core";
import { notChecked, type QueueSize, type SizeOptions, type Transport } from "@bq/core/transport";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, valuesIn } from "./command.ts";
import { Shop } from "./shop.ts";

/**
 * A broker whose only queue is `orders`, so the misspelt `ordres` is missing. It can count only
 * some delayed messages (2), and no messages in flight. Counting the queue `refused` fails.
 */
function transport(): Transport {
  return Object.assign(memory(), {
    size(queue: string, options?: SizeOptions): Promise<QueueSize> {
      if (queue === "refused") return Promise.reject(new Error("no permission"));
      const exists = queue === "orders";
      const gaps = exists
        ? { unknown: ["delayed", "inFlight"] as const }
        : { missing: true as const };
      return Promise.resolve({
        ready: 0,
        delayed: exists ? 2 : 0,
        inFlight: 0,
        ...(options?.gaps && gaps),
      });
    },
    diagnose: () =>
      Promise.resolve([{ check: "policies", ...notChecked("the TTL", "look it up") }]),
  });
}

test("stats shows partial counts as unknown or a minimum, and names a missing queue", async () => {
  const shop = new Shop({ transport });
  const { stdout, stderr } = assertExitCode(await shop.bq("stats orders ordres"));
  assert.match(stdout, /^orders +0 +≥ 2 +unknown /m);
  assert.match(stdout, /^ordres +no queue /m);
  assert.match(stderr, /'ordres' does not exist/);
});

test("stats --json prints null for unknown counts, and exits with 3 if a queue fails", async () => {
  const shop = new Shop({ transport });
  const rows = valuesIn(assertExitCode(await shop.bq("stats orders refused --json"), 3));
  assert.deepEqual(rows.map(({ ready, delayed, inFlight }) => ({ ready, delayed, inFlight })), [
    { ready: 0, delayed: null, inFlight: null },
    { ready: null, delayed: null, inFlight: null },
  ]);
});

test("the inspector marks unknown counts, and the metrics omit them", async () => {
  const bq = new BabelQueue(transport(), { queue: "orders" });
  const fetchText = async (
    handler: (request: Request) => Promise<Response>,
    path: string,
  ): Promise<string> => await (await handler(new Request(`http://localhost${path}`))).text();
  try {
    const page = await fetchText(
      inspector(bq, { authorize: () => true, queues: ["orders", "ordres"] }),
      "/",
    );
    assert.match(page, /data-label="In flight">unknown</);
    assert.match(page, /data-label="Delayed">≥ 2</);
    assert.match(page, /This queue does not exist/);

    const metrics = await fetchText(monitor(bq, { queues: ["orders"] }), "/metrics");
    const states = [...metrics.matchAll(/^bq_queue_depth.*state="(\w+)"/gm)].map(([, state]) =>
      state
    );
    assert.deepEqual(states.sort(), ["deadLettered", "ready"]);

    // A plain `size()` does not request `gaps`, so it returns only the numbers.
    assert.deepEqual(await bq.size(), { ready: 0, delayed: 2, inFlight: 0 });
  } finally {
    await bq.close();
  }
});

test("doctor shows an unchecked setting as unknown, and as a warning in JSON", async () => {
  const shop = new Shop({ transport });
  assert.match(
    assertExitCode(await shop.bq("doctor orders")).stdout,
    /^unknown +policies: not checked: the TTL/m,
  );
  const { level, unchecked } = valuesIn(await shop.bq("doctor orders --json"))[1];
  assert.deepEqual({ level, unchecked }, { level: "warning", unchecked: true });
});
