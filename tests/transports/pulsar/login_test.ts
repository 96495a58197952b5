/** Tokens, in the header and in the URL; what is refused, and how soon. */

import { BabelQueue } from "@bq/core";
import { pulsar, type PulsarOptions } from "@bq/pulsar";
import assert from "node:assert/strict";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { U } from "../../contract/vectors.ts";

const ignore = await absentPulsar({ own: true });
const broker = brokerOfFile(ignore, () => startPulsar({ own: true, login: true }));

function client(options: PulsarOptions, queue: string = freshQueue()): BabelQueue {
  return new BabelQueue(pulsar({ url: broker().url, ...options }), { queue, onEvent: () => {} });
}

for (const tokenIn of ["header", "query"] as const) {
  test(`a token in the ${tokenIn} lets a worker publish, handle, count and peek`, async () => {
    let asked = 0;
    const token = (): string => {
      asked++;
      return broker().token("admin");
    };
    const bq = client({ token, tokenIn });
    await bq.publish(U, { n: 1 });
    const queue = freshQueue();
    await bq.publish(U, { n: 2 }, { queue });
    await eventually(async () => assert.equal((await bq.size(queue)).ready, 1));
    assert.equal((await Array.fromAsync(bq.peek(queue))).length, 1);
    const came: unknown[] = [];
    bq.handle(U, ({ n }) => void came.push(n));
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    await bq.close();
    assert.deepEqual(came, [1]);
    assert.ok(asked >= 4, `it was asked ${asked} times`);
  }, { ignore });
}

test("a token that is wrong, or missing, is fatal at once", async () => {
  const other = broker().token("admin").replace(/\.[^.]*$/, ".AAAA");
  for (const options of [{}, { token: other }, { token: other, tokenIn: "query" }] as const) {
    const bq = client(options);
    await assert.rejects(bq.connect(), {
      code: "connection",
      fatal: true,
      message: /Cannot connect to Pulsar: the broker answered 401: it does not accept the token/,
    });
    await bq.close();
  }
}, { ignore });

test(
  "a role without permission fails its publish and its worker, after a while for good",
  async () => {
    const bq = client({ token: broker().token("guest") });
    bq.handle(U, () => {});
    const run = bq.run();
    run.catch(() => {});
    const publish = bq.publish(U, {}, { timeoutMs: 25_000 });
    await assert.rejects(publish, /answered 403: the token's role may not do that/);
    await assert.rejects(run, { code: "connection", fatal: true });
    await bq.close();
  },
  { ignore, timeoutMs: 90_000 },
);

test("a namespace that does not exist is an error that says so", async () => {
  const bq = client({ token: broker().token("admin"), namespace: "nowhere" });
  await assert.rejects(bq.publish(U, {}, { timeoutMs: 25_000 }), /Pulsar|publish/);
  await bq.close();
}, { ignore, timeoutMs: 60_000 });
