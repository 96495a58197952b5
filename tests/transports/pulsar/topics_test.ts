/** Topics with partitions, and what other publishers send: batches, compression, keys, routes. */

import assert from "node:assert/strict";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { absentPython } from "../../fixtures/interop/python.ts";
import { B0, U } from "../../contract/vectors.ts";
import { withFixture } from "./fixture.ts";
import { nativePublish } from "./native_publish.ts";
import { admin, nativeText, topicPath } from "./peer.ts";

const ignore = await absentPulsar({ own: true });
const broker = brokerOfFile(ignore, () => startPulsar({ own: true }));
const noPython = ignore || await absentPython("pulsar");

test(
  "a topic with partitions is one queue: publish, retry, record, size and peek",
  () =>
    withFixture(broker().url, async (fixture) => {
      await admin(fixture.place, "PUT", `${topicPath(fixture.queue)}/partitions`, 3);
      const { bq } = fixture.client({ deadLetter: true, maxAttempts: 2 });
      const items = Array.from(
        { length: 30 },
        (_, n) => ({ message: U, data: { n }, key: `${n}` }),
      );
      await bq.publishMany(items);
      const transport = await fixture.transport();
      await eventually(async () => assert.equal((await transport.size(fixture.queue)).ready, 30));
      assert.equal((await Array.fromAsync(transport.peek(fixture.queue))).length, 30);
      const came = new Set<unknown>();
      bq.handle(U, ({ n }) => {
        if (n === 7) throw new Error("fails");
        came.add(n);
      });
      const run = bq.run({ concurrency: 4 });
      await eventually(async () => assert.equal(await fixture.size(fixture.dead), 1));
      await eventually(async () => assert.equal(await fixture.size(), 0));
      await bq.close();
      await run;
      assert.equal(came.size, 29);
      const [record] = await fixture.take(fixture.dead);
      assert.equal(JSON.parse(nativeText(record!)).data.n, 7);
    }),
  { ignore },
);

for (const size of [0, 1]) {
  test(
    `batches of another publisher, compressed, are handled one by one; a queue of ${size} at first`,
    () =>
      withFixture(broker().url, async (fixture) => {
        const { bq, seen } = fixture.client({}, { receiverQueueSize: size, keepAliveMs: 500 });
        let came = 0;
        bq.handle(U, () => void came++);
        const run = bq.run({ concurrency: 2 });
        await eventually(() => seen.of("connected").length > 0);
        const options = "dict(batching_enabled=True, batching_max_publish_delay_ms=100," +
          " compression_type=pulsar.CompressionType.ZLib)";
        await nativePublish(broker().binaryUrl, fixture.queue, 20, options);
        await eventually(() => assert.ok(came >= 20, `${came} came`), { timeoutMs: 30_000 });
        await eventually(async () => assert.equal(await fixture.size(), 0));
        await bq.close();
        await run;
        const told = seen.of("warning").filter(({ code }) => code === "batches");
        assert.equal(told.length, size === 0 ? 1 : 0);
      }),
    { ignore: noPython, timeoutMs: 90_000 },
  );
}

test(
  "a message is routed by its bq-job, which copies and records keep; a blank one says nothing",
  () =>
    withFixture(broker().url, async (fixture) => {
      const { bq } = fixture.client({ deadLetter: true, maxAttempts: 2 });
      const came: string[] = [];
      bq.handle("urn:babel:other", () => {
        came.push("other");
        throw new Error("fails");
      });
      bq.handle(U, () => void came.push("body"));
      await fixture.send(B0, { properties: { "bq-job": " " } });
      await bq.consume({ maxMessages: 1, waitMs: 10_000 });
      assert.deepEqual(came, ["body"]);
      await fixture.send(B0, { properties: { "bq-job": " urn:babel:other " }, key: "k" });
      await bq.consume({ maxMessages: 2, waitMs: 10_000 });
      assert.deepEqual(came, ["body", "other", "other"]);
      const [record] = await fixture.take(fixture.dead);
      assert.equal(record!.properties["bq-job"], " urn:babel:other ");
      assert.equal(record!.key, "k");
      assert.equal(JSON.parse(nativeText(record!)).job, U);
    }),
  { ignore },
);

test(
  "the count beside the body replaces it, and the broker's is a floor",
  () =>
    withFixture(broker().url, async (fixture) => {
      const rows = [["0", 5, 1], ["7", 0, 8], ["x", 5, 6], ["2147483648", 5, 6], [undefined, 2, 3]];
      for (const [property, body, attempt] of rows) {
        const properties: Record<string, string> = property === undefined
          ? {}
          : { "bq-attempts": String(property) };
        await fixture.send(B0.replace(/"attempts":\d+/, `"attempts":${body}`), { properties });
        const { bq } = fixture.client({ maxAttempts: 99 });
        const attempts: number[] = [];
        bq.handle(U, (_, ctx) => void attempts.push(ctx.attempt));
        await bq.consume({ maxMessages: 1, waitMs: 10_000 });
        await bq.close();
        assert.deepEqual(attempts, [attempt], `property ${property}, body ${body}`);
      }
    }),
  { ignore },
);

test(
  "poison without dead-lettering is copied byte for byte until its count is used up",
  () =>
    withFixture(broker().url, async (fixture) => {
      await fixture.send("not json", { properties: { tenant: "7" } });
      const { bq, seen } = fixture.client({ maxAttempts: 3 });
      await bq.consume({ maxMessages: 1, waitMs: 10_000 });
      const [copy] = await fixture.take();
      assert.equal(nativeText(copy!), "not json");
      assert.deepEqual(copy!.properties, { tenant: "7", "bq-attempts": "1" });
      await fixture.send("not json", { properties: { "bq-attempts": "2" } });
      await bq.consume({ maxMessages: 1, waitMs: 10_000 });
      assert.equal(seen.of("dropped").length, 1);
      assert.equal(await fixture.size(), 0);
    }),
  { ignore },
);

test(
  "keys go along: text, none and the empty one; bytes that are no text are refused",
  () =>
    withFixture(broker().url, async (fixture) => {
      const transport = await fixture.transport();
      const body = new TextEncoder().encode(B0);
      const keys = ["k", "", null, new TextEncoder().encode("é")];
      await transport.publish(fixture.queue, keys.map((key) => ({ body, key })));
      const came = await fixture.take(fixture.queue, 4);
      assert.deepEqual(came.map(({ key }) => key), ["k", "", undefined, "é"]);
      const odd = { body, key: Uint8Array.of(0xff) };
      await assert.rejects(transport.publish(fixture.queue, [odd]), { code: "unsupported" });
    }),
  { ignore },
);

test(
  "a body above the frame's limit fails before it is sent, and says the limit",
  () =>
    withFixture(broker().url, async (fixture) => {
      const transport = await fixture.transport();
      const publish = (length: number) =>
        transport.publish(fixture.queue, [{ body: new Uint8Array(length) }]);
      const [fits] = await publish(786_300);
      assert.equal(fits!.status, "confirmed");
      const [outcome] = await publish(786_432);
      assert.ok(outcome?.status === "failed");
      assert.match(outcome.error.message, /786432 bytes makes a frame of \d+ bytes.*1048576/);
      const [after] = await publish(10);
      assert.equal(after!.status, "confirmed");
    }),
  { ignore },
);

test(
  "names that no persistent topic can have are refused before the call",
  () =>
    withFixture(broker().url, async (fixture) => {
      const transport = await fixture.transport();
      for (const queue of ["non-persistent://public/default/x", "a/b", "persistent://a/b", ""]) {
        await assert.rejects(transport.publish(queue, []), { code: "invalid_option" }, queue);
      }
      const { queue } = fixture;
      const full = `persistent://public/default/${queue}`;
      const [outcome] = await transport.publish(full, [{ body: new Uint8Array(1) }]);
      assert.equal(outcome?.status, "confirmed");
      assert.equal((await fixture.take()).length, 1);
    }),
  { ignore },
);
