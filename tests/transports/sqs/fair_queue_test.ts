/**
 * Keys on standard queues, which SQS takes as the tenants of a fair queue.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { type FaultProxy, faultTests, refuseFirst } from "./fault_proxy.ts";

const faultTest = await faultTests();

const SEND = "SendMessageBatch";
const groups = (proxy: FaultProxy) =>
  proxy.of(SEND).flatMap(({ input }) => input.Entries)
    .map((entry) => (entry as { MessageGroupId?: string }).MessageGroupId);

faultTest(
  "a key is the group on a standard queue, and the record keeps it",
  async (fixture, proxy) => {
    const { bq, seen } = fixture.client(
      { deadLetter: true, maxAttempts: 1 },
      fixture.makeWithOwnClient(proxy.options),
    );
    const keys: unknown[] = [];
    bq.handle(SAMPLE_URN, (_, { key }) => {
      keys.push(key);
      throw new Error("no");
    });
    await bq.publish(SAMPLE_URN, {}, { key: "tenant-7" });
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    assert.deepEqual([keys, groups(proxy)], [["tenant-7"], ["tenant-7", "tenant-7"]]);
    assert.deepEqual(seen.of("warning").filter(({ code }) => code === "keyDropped"), []);
  },
);

faultTest("perKey limits the messages of a tenant", async (fixture, proxy) => {
  const { bq } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
  await bq.publishMany(
    [0, 1, 2].map((n) => ({ message: SAMPLE_URN, data: { n }, key: "tenant-7" })),
  );
  const beside: number[] = [];
  let running = 0;
  bq.handle(SAMPLE_URN, async () => {
    beside.push(running++);
    await bq.size();
    running--;
  });
  await bq.consume({ concurrency: { max: 3, perKey: 1 }, maxMessages: 3, waitMs: 30_000 });
  assert.deepEqual(beside, [0, 0, 0]);
});

faultTest("a key that can be no group is dropped with one warning", async (fixture, proxy) => {
  const { bq, seen } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
  for (const key of ["Zoë Smith", "x".repeat(129)]) await bq.publish(SAMPLE_URN, {}, { key });
  assert.deepEqual(groups(proxy), [undefined, undefined]);
  assert.deepEqual(seen.of("warning").map(({ code }) => code), ["keyDropped"]);
});

faultTest(
  "a server without fair queues gets the message without its key",
  async (fixture, proxy) => {
    const { bq, seen } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
    const why = "Value t for parameter MessageGroupId is invalid for this queue type";
    proxy.next(SEND, refuseFirst("InvalidParameterValue", true, why));
    for (const key of ["t", "u"]) await bq.publish(SAMPLE_URN, {}, { key });
    assert.deepEqual(groups(proxy), ["t", undefined, undefined]);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["keyDropped"]);
    assert.equal((await bq.size()).ready, 2);
  },
);

faultTest("an answer without counts is an error, not an empty queue", async (fixture, proxy) => {
  const { bq } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
  proxy.next("GetQueueAttributes", () => Response.json({}));
  await assert.rejects(
    bq.size(),
    /Cannot count .*: the response has no ApproximateNumberOfMessages/,
  );
});
