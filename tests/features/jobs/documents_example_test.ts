/**
 * Tests `examples/documents`: its command, and its service with two workers on Redis.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { Jobs } from "@bq/core/jobs";
import { redis } from "@bq/redis";
import { createService, DOCUMENT, type Page } from "../../../examples/documents/service.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { child } from "../../fixtures/child.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const KEY = crypto.getRandomValues(new Uint8Array(32));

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

test("two workers together keep the cap of each customer and the limit on tokens", async () => {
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
  const services = await Promise.all([1, 2].map(() => createService(readPage, KEY, broker().url)));
  const stop = new AbortController();
  const running = services.map(({ run }) => run(stop.signal));
  const { jobs, upload } = services[0]!;
  try {
    const beganAtMs = systemClock.elapsed();
    const ids = await Promise.all(
      ["ada", "bob"].map((customer) => upload({ customer, file: "scan.pdf", pages: 120 }, "free")),
    );
    await eventually(() => assert.deepEqual(inFlight, { ada: 5, bob: 5 }));
    gate.resolve();

    const [texts] = await Promise.all(ids.map((id) => jobs.result<string[]>(id)));
    assert.deepEqual(texts, Array.from({ length: 120 }, (_, index) => `ada ${index + 1}`));
    assert.equal(peak, 5);
    // The tokens allow 80 pages a second, so call 161 needs a third window on any machine.
    assert.ok(
      startsMs[160]! - beganAtMs >= 2_000,
      `call 161 came at ${startsMs[160]! - beganAtMs}`,
    );
  } finally {
    gate.resolve();
    stop.abort();
    await Promise.all(running);
  }
}, { ignore });

test("a paying customer's document starts before the free ones that were published earlier", async () => {
  const { bq, jobs, run } = await createService(() => Promise.resolve(""), KEY);
  const customers: unknown[] = [];
  bq.use((ctx, next) => (customers.push(Object(ctx.data).customer), next()));
  const ids = [];
  for (const [customer, queue] of [["ada", "free"], ["bob", "free"], ["eve", "paid"]] as const) {
    ids.push(await jobs.publish(DOCUMENT, { customer, file: "scan.pdf", pages: 2 }, { queue }));
  }
  const stop = new AbortController();
  const running = run(stop.signal);
  await Promise.all(ids.map((id) => jobs.result(id))).finally(() => stop.abort());
  await running;

  assert.equal(customers[0], "eve");
});

test("a client without the key cannot read the result of a document", async () => {
  const { url } = broker();
  const { jobs, upload, run } = await createService(() => Promise.resolve("private"), KEY, url);
  const stranger = new BabelQueue(redis(url), { companion: true });
  const stop = new AbortController();
  const running = run(stop.signal);
  try {
    const id = await upload({ customer: "ada", file: "scan.pdf", pages: 1 }, "free");

    assert.deepEqual(await jobs.result(id), ["private"]);
    await assert.rejects(new Jobs(stranger).result(id), { name: "DecryptError" });
  } finally {
    stop.abort();
    await Promise.all([stranger.close(), running]);
  }
}, { ignore });
