/**
 * Tests message keys on standard queues (`transports/sqs/publisher.ts`). A key is sent as the
 * `MessageGroupId`, which SQS treats as a _tenant_: a fair queue shares deliveries among tenants,
 * but does not order them.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { type FaultProxy, faultTests, refuseFirst } from "./fault_proxy.ts";

const faultTest = await faultTests();

const SEND = "SendMessageBatch";
const sentGroupIds = (proxy: FaultProxy) =>
  proxy.of(SEND).flatMap(({ input }) => input.Entries)
    .map((entry) => (entry as { MessageGroupId?: string }).MessageGroupId);

faultTest(
  "on a standard queue, a key becomes the group id of the message and of its dead letter",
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
    assert.deepEqual(keys, ["tenant-7"]);
    // The first send is the message, and the second is its dead letter.
    assert.deepEqual(sentGroupIds(proxy), ["tenant-7", "tenant-7"]);
    assert.deepEqual(seen.of("warning").filter(({ code }) => code === "keyDropped"), []);
  },
);

faultTest("with perKey: 1, a tenant's messages run one at a time", async (fixture, proxy) => {
  const { bq } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
  await bq.publishMany(
    [0, 1, 2].map((n) => ({ message: SAMPLE_URN, data: { n }, key: "tenant-7" })),
  );
  const othersRunningAtStart: number[] = [];
  let running = 0;
  bq.handle(SAMPLE_URN, async () => {
    othersRunningAtStart.push(running++);
    // A round trip to the server gives other handlers time to start.
    await bq.size();
    running--;
  });
  await bq.consume({ concurrency: { max: 3, perKey: 1 }, maxMessages: 3, waitMs: 30_000 });
  assert.deepEqual(othersRunningAtStart, [0, 0, 0]);
});

faultTest(
  "keys that are invalid as group ids are dropped, with one warning",
  async (fixture, proxy) => {
    const { bq, seen } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
    // A group id is 1 to 128 ASCII letters, digits or punctuation marks.
    for (const key of ["Zoë Smith", "x".repeat(129)]) await bq.publish(SAMPLE_URN, {}, { key });
    assert.deepEqual(sentGroupIds(proxy), [undefined, undefined]);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["keyDropped"]);
  },
);

faultTest(
  "a server without fair queues gets the message without its key",
  async (fixture, proxy) => {
    const { bq, seen } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
    const refusal = "Value t for parameter MessageGroupId is invalid for this queue type";
    proxy.next(SEND, refuseFirst("InvalidParameterValue", true, refusal));
    for (const key of ["t", "u"]) await bq.publish(SAMPLE_URN, {}, { key });
    // The first message is resent without its key, and the second key is never sent.
    assert.deepEqual(sentGroupIds(proxy), ["t", undefined, undefined]);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["keyDropped"]);
    assert.equal((await bq.size()).ready, 2);
  },
);

faultTest("size() rejects if the response has no message counts", async (fixture, proxy) => {
  const { bq } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
  proxy.next("GetQueueAttributes", () => Response.json({}));
  await assert.rejects(
    bq.size(),
    /Cannot count .*: the response has no ApproximateNumberOfMessages/,
  );
});
