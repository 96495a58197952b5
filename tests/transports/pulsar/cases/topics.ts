/**
 * Topic names, partitions, keys and the frame limit. Contract: P2.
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

it("a topic with partitions is one queue: publish, retry, record, size and peek", async (fixture) => {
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
  const handled = new Set<unknown>();
  bq.handle(SAMPLE_URN, ({ n }) => {
    if (n === 7) throw new Error("fails");
    handled.add(n);
  });
  const run = bq.run({ concurrency: 4 });
  await eventually(async () => assert.equal(await fixture.size(fixture.dead), 1));
  await eventually(async () => assert.equal(await fixture.size(), 0));
  await bq.close();
  await run;
  assert.equal(handled.size, 29);
  const [record] = await fixture.take(fixture.dead);
  assert.equal(JSON.parse(nativeText(record!)).data.n, 7);
});

it("a worker on one partition writes records to the topic's dead-letter queue, in its namespace", async (fixture) => {
  const namespace = fixture.queue;
  await callAdminApi(fixture.place, "PUT", `namespaces/public/${namespace}`, {});
  await callAdminApi(fixture.place, "PUT", `persistent/public/${namespace}/my-shop/partitions`, 4);
  const queue = `persistent://public/${namespace}/my-shop-partition-3`;
  const { bq } = fixture.client({ queue, deadLetter: true }, { namespace, prefix: "my-" });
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

it("a key is text, empty or absent; bytes that are not UTF-8 are refused", async (fixture) => {
  const transport = await fixture.transport();
  const body = bytes(SAMPLE_BODY);
  const keys = ["k", "", null, bytes("é")];
  await transport.publish(fixture.queue, keys.map((key) => ({ body, key })));
  const messages = await fixture.take(fixture.queue, 4);
  assert.deepEqual(messages.map(({ key }) => key), ["k", "", undefined, "é"]);
  const odd = { body, key: Uint8Array.of(0xff) };
  await assert.rejects(transport.publish(fixture.queue, [odd]), { code: "unsupported" });
});

it("a body above the frame's limit fails before it is sent, and says the limit", async (fixture) => {
  const transport = await fixture.transport();
  const publish = (length: number) =>
    transport.publish(fixture.queue, [{ body: new Uint8Array(length) }]);
  const [fits] = await publish(786_300);
  assert.equal(fits!.status, "confirmed");
  const [outcome] = await publish(786_432);
  assert.ok(outcome?.status === "failed");
  assert.match(outcome.error.message, /786432 bytes makes a frame of \d+ bytes.*1048576/);
  assert.ok(isTooLargeError(outcome.error));
  const [after] = await publish(10);
  assert.equal(after!.status, "confirmed");
});

it("names that no persistent topic can have are refused before the call", async (fixture) => {
  const transport = await fixture.transport();
  for (const queue of ["non-persistent://public/default/x", "a/b", "..", "persistent://a/b", ""]) {
    await assert.rejects(transport.publish(queue, []), { code: "invalid_option" }, queue);
  }
  const { queue } = fixture;
  const full = `persistent://public/default/${queue}`;
  const [outcome] = await transport.publish(full, [{ body: new Uint8Array(1) }]);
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
    assert.ok((await transport.size(`${fixture.queue}-partition-${index}`)).ready < 20);
  }
  assert.equal((await transport.size(fixture.queue)).ready, 20);
});
