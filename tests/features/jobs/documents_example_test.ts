/**
 * Tests `examples/documents`: its command, and its service with two workers on Redis.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import { createService, DOCUMENT, type Page, WORKER } from "../../../examples/documents/service.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { child } from "../../fixtures/child.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

for (const where of ["memory", "Redis"]) {
  test(`the documents example reads three documents on ${where}, and exits`, async () => {
    const url = where === "Redis" ? [broker().url] : [];
    const args = ["run", "-A", "examples/documents/main.ts", ...url];
    const { code, stdout, stderr } = await child("deno", args, { timeoutMs: 100_000 });

    assert.deepEqual({ code, stderr }, { code: 0, stderr: "" });
    assert.deepEqual(stdout.trim().split("\n").sort(), [
      'ada (free): 60 pages, ending "Text of page 60"',
      'bob (free): 60 pages, ending "Text of page 60"',
      'eve (paid): 30 pages, ending "Text of page 30"',
    ]);
  }, { ignore: where === "Redis" && ignore });
}

test("two workers together keep the cap of each customer and the rate limit", async () => {
  const gate = Promise.withResolvers<void>();
  const inFlight = { ada: 0, bob: 0 } as Record<string, number>;
  const startsMs: number[] = [];
  let peak = 0;
  async function readPage({ customer, page }: Page): Promise<string> {
    startsMs.push(systemClock.elapsed());
    peak = Math.max(peak, ++inFlight[customer]!);
    await gate.promise;
    inFlight[customer]!--;
    return `${customer} ${page}`;
  }
  const services = [1, 2].map(() => createService(readPage, broker().url));
  const running = services.map(({ bq }) => bq.run(WORKER));
  const { jobs } = services[0]!;
  try {
    const beganAtMs = systemClock.elapsed();
    const ids = await Promise.all(
      ["ada", "bob"].map((customer) =>
        jobs.publish(DOCUMENT, { customer, pages: 120 }, { queue: "free" })
      ),
    );
    await eventually(() => assert.deepEqual(inFlight, { ada: 5, bob: 5 }));
    gate.resolve();

    const [texts] = await Promise.all(ids.map((id) => jobs.result<string[]>(id)));
    assert.deepEqual(texts, Array.from({ length: 120 }, (_, index) => `ada ${index + 1}`));
    assert.equal(peak, 5);
    // At 100 a second, call 201 needs a third window, however fast or slow the machine is.
    assert.ok(
      startsMs[200]! - beganAtMs >= 2_000,
      `call 201 came at ${startsMs[200]! - beganAtMs}`,
    );
  } finally {
    gate.resolve();
    await Promise.all([...services.map(({ bq }) => bq.close()), ...running]);
  }
}, { ignore });

test("a paying customer's document starts before the free ones that were published earlier", async () => {
  const { bq, jobs } = createService(() => Promise.resolve(""));
  const customers: unknown[] = [];
  bq.use((ctx, next) => (customers.push(Object(ctx.data).customer), next()));
  const ids = [];
  for (const [customer, queue] of [["ada", "free"], ["bob", "free"], ["eve", "paid"]] as const) {
    ids.push(await jobs.publish(DOCUMENT, { customer, pages: 2 }, { queue }));
  }
  const running = bq.run(WORKER);
  await Promise.all(ids.map((id) => jobs.result(id))).finally(() => bq.close());
  await running;

  assert.equal(customers[0], "eve");
});
