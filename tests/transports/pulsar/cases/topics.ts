/**
 * Tests topic names, partitions, message keys and the size limit of a WebSocket frame
 * (`connecting/topics.ts`, `message.ts` and `clients/frames.ts` in `transports/pulsar`).
 *
 * A queue's topic is `persistent://public/default/<queue>`, and a partition adds `-partition-<n>`
 * to that name (P2).
 *
 * @module
 */

import assert from "node:assert/strict";
import { isTooLargeError } from "@bq/core/transport";
import { bytes } from "../../../fixtures/bytes.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { callAdminApi, nativeText, topicPath } from "../peer.ts";
import { it } from "../shared_broker.ts";

it("a partitioned topic acts as one queue for publishing, retries, dead letters, size() and peek()", async (fixture) => {
  await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/partitions`, 3);
  const { bq } = fixture.client({ deadLetter: true, maxAttempts: 2 });
  const items = Array.from(
    { length: 30 },
    (_, n) => ({ message: SAMPLE_URN, data: { n }, key: `${n}` }),
  );
  await bq.publishMany(items);
  const transport = await fixture.transport();
  await eventually(async () => assert.equal((await transport.size(fixture.queue)).ready, 30));
  assert.equal((await Array.fromAsync(transport.peek(fixture.queue))).length, 30);

  // Message 7 always fails, and the other 29 succeed.
  const handled = new Set<unknown>();
  const failedAttempts: number[] = [];
  bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
    if (n === 7) {
      failedAttempts.push(attempt);
      throw new Error("fails");
    }
    handled.add(n);
  });
  const run = bq.run({ concurrency: 4 });
  await eventually(async () => assert.equal(await fixture.size(fixture.dead), 1));
  await eventually(async () => assert.equal(await fixture.size(), 0));
  await bq.close();
  await run;
  assert.equal(handled.size, 29);
  assert.deepEqual(failedAttempts, [1, 2]);
  const [record] = await fixture.take(fixture.dead);
  assert.equal(JSON.parse(nativeText(record!)).data.n, 7);
});

it("a worker on one partition uses the whole topic's dead-letter queue, in the same namespace", async (fixture) => {
  const namespace = fixture.queue;
  await callAdminApi(fixture.place, "PUT", `namespaces/public/${namespace}`, {});
  await callAdminApi(fixture.place, "PUT", `persistent/public/${namespace}/my-shop/partitions`, 4);
  const queue = `persistent://public/${namespace}/my-shop-partition-3`;
  const { bq } = fixture.client({ queue, deadLetter: true }, { namespace, prefix: "my-" });
  // The body is poison. With the prefix, the queue "shop" is the topic "my-shop".
  await bq.publishRaw(queue, new Uint8Array(1));
  assert.equal((await bq.size("shop")).ready, 1);
  await bq.consume({ maxMessages: 1, waitMs: 30_000 });
  assert.equal((await bq.size("shop.dlq")).ready, 1);
});

it("a queue name may contain characters that a URL has to encode", async (fixture) => {
  const queue = `${fixture.queue}:a b+é?#`;
  const { bq } = fixture.client({ queue });
  bq.handle(SAMPLE_URN, () => {});
  await bq.publish(SAMPLE_URN, {});
  assert.equal((await Array.fromAsync(bq.peek(queue))).length, 1);
  assert.equal((await bq.consume({ maxMessages: 1, waitMs: 30_000 })).handled, 1);
});

it("publish() preserves a text, empty or absent key, and rejects a key that is not UTF-8", async (fixture) => {
  const transport = await fixture.transport();
  const body = bytes(SAMPLE_BODY);
  const keys = ["k", "", null, bytes("é")];
  await transport.publish(fixture.queue, keys.map((key) => ({ body, key })));
  const messages = await fixture.take(fixture.queue, 4);
  assert.deepEqual(messages.map(({ key }) => key), ["k", "", undefined, "é"]);

  const withInvalidKey = { body, key: Uint8Array.of(0xff) };
  await assert.rejects(transport.publish(fixture.queue, [withInvalidKey]), { code: "unsupported" });
});

it("a body that exceeds the frame limit fails before it is sent, with an error that states the limit", async (fixture) => {
  const transport = await fixture.transport();
  const publish = (length: number) =>
    transport.publish(fixture.queue, [{ body: new Uint8Array(length) }]);
  // In Base64, 786,432 bytes fill the whole 1 MiB frame, and leave no room for the frame's JSON.
  const [fits] = await publish(786_300);
  assert.equal(fits!.status, "confirmed");

  const [outcome] = await publish(786_432);
  assert.ok(outcome?.status === "failed", `the publish was ${outcome?.status}`);
  assert.match(outcome.error.message, /786432 bytes makes a frame of \d+ bytes.*1048576/);
  assert.ok(isTooLargeError(outcome.error), `not marked as too large: ${outcome.error}`);

  const [afterFailure] = await publish(10);
  assert.equal(afterFailure!.status, "confirmed");
});

it("publish() rejects names that no persistent topic can have, and accepts a full topic name", async (fixture) => {
  const transport = await fixture.transport();
  for (const queue of ["non-persistent://public/default/x", "a/b", "..", "persistent://a/b", ""]) {
    await assert.rejects(
      transport.publish(queue, []),
      { code: "invalid_option" },
      `the name '${queue}' must be rejected as invalid`,
    );
  }

  const { queue } = fixture;
  const fullName = `persistent://public/default/${queue}`;
  const [outcome] = await transport.publish(fullName, [{ body: new Uint8Array(1) }]);
  assert.equal(outcome?.status, "confirmed");
  assert.equal((await fixture.take()).length, 1);
});

it("publishers that each send one message without a key use several partitions", async (fixture) => {
  await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/partitions`, 3);
  for (let n = 0; n < 20; n++) {
    const { bq } = fixture.client();
    await bq.publish(SAMPLE_URN, { n });
    await bq.close();
  }
  const transport = await fixture.transport();
  for (const index of [0, 1, 2]) {
    const { ready } = await transport.size(`${fixture.queue}-partition-${index}`);
    assert.ok(ready < 20, `partition ${index} has ${ready} of the 20 messages`);
  }
  assert.equal((await transport.size(fixture.queue)).ready, 20);
});
