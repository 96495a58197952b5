/**
 * Tests that `bq stats` lists idle queues (`features/operations/reading/`), and that `--watch`
 * survives a broker outage (`cli/commands/stats_watch.ts`).
 *
 * A _cheap_ count trades exactness for less load on the broker.
 *
 * @module
 * @level short
 */

import { ConnectionError, memory } from "@bq/core";
import { diagnose, statuses } from "@bq/core/operations";
import type { QueueSize, SizeOptions } from "@bq/core/transport";
import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, valuesIn } from "./command.ts";
import { crewTest } from "./crew.ts";
import { Shop } from "./shop.ts";

crewTest(
  "statuses() and diagnose() list empty queues with a worker or a pause",
  async (crew) => {
    await crew.worker("web-1", "invoices");
    assertExitCode(await crew.bq("pause mail -y"));
    const client = crew.client();
    // Redis has no key for an empty queue.
    client.transport.queues = async function* () {};
    assert.deepEqual((await statuses(client)).map(({ queue }) => queue), [
      "invoices",
      "mail",
    ]);
    const checked = (await diagnose(client)).filter(({ check }) =>
      check === "queue" || check === "status"
    );
    assert.deepEqual(checked.map(({ queue }) => queue), ["invoices", "mail"]);
  },
);

test("stats --watch uses cheap counts, warns of an outage, and resumes afterwards", async () => {
  const stop = new AbortController();
  let round = 0;
  async function* queues(): AsyncGenerator<string> {
    round++;
    if (round === 2) throw new ConnectionError("the broker is down");
    if (round === 4) stop.abort();
    yield "orders";
  }
  const size = (_queue: string, options?: SizeOptions): Promise<QueueSize> =>
    Promise.resolve({ ready: options?.cheap ? 25 : 300, delayed: 0, inFlight: 0 });
  const shop = new Shop({ transport: () => Object.assign(memory(), { queues, size }) });
  const ran = assertExitCode(
    await shop.bq("stats --watch --every 0.01 --json", { signal: stop.signal }),
  );
  // Only rounds 1 and 3 print a row. An exact count would be 300.
  assert.deepEqual(valuesIn(ran).map(({ ready }) => ready), [25, 25]);
  assert.match(ran.stderr, /out of date\. the broker is down/);
});

test("stats mentions a limitation of the counts once, and not with --json", async () => {
  const size = (): Promise<QueueSize> =>
    Promise.resolve({ ready: 1, delayed: 0, inFlight: 0, limitation: "they are estimates" });
  const shop = new Shop({ transport: () => Object.assign(memory(), { size }) });

  const table = assertExitCode(await shop.bq("stats orders mail"));
  const json = assertExitCode(await shop.bq("stats orders mail --json"));

  assert.equal(table.stderr.match(/they are estimates/g)?.length, 1);
  assert.doesNotMatch(json.stderr, /they are estimates/);
});
