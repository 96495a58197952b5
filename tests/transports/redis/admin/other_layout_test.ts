/**
 * Tests `moveFromOtherLayout()` (`transports/redis/admin/other_layout.ts`), and the warning that
 * recommends it.
 *
 * A queue has different keys in the `legacy` and `zset` layouts, so switching layouts strands its
 * messages. A _move_ republishes the ready messages, and counts delayed and in-flight ones as
 * `left`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redis } from "@bq/redis";
import { BODY_AFTER_ONE_ATTEMPT, SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { QueueFixture } from "../../../fixtures/queue_fixture.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());

for (
  const { from, to } of [{ from: "legacy", to: "zset" }, { from: "zset", to: "legacy" }] as const
) {
  test(
    `from ${from} to ${to}: a busy worker warns about stranded messages, and a move keeps their order`,
    () =>
      new QueueFixture().run(async (fixture) => {
        // A move takes 100 messages at a time, so these need three batches.
        const numbers = Array.from({ length: 250 }, (_, n) => n);
        const { bq: oldClient } = fixture.clientOn(redis({ url: broker().url, layout: from }));
        await oldClient.publishMany(
          numbers.map((n) => ({ message: SAMPLE_URN, data: { n }, headers: { a: "b" } })),
        );
        if (from === "zset") await oldClient.publish(SAMPLE_URN, { n: -2 }, { delayMs: 3_600_000 });
        const left = from === "zset" ? 1 : 0;

        // Message -1 keeps a worker of the new layout busy until the warning is emitted.
        const transport = redis({ url: broker().url, layout: to });
        const { bq, seen } = fixture.clientOn(transport, { deadLetter: true });
        const handled: unknown[] = [];
        const layoutWarning = (): string | undefined =>
          seen.of("warning").find(({ code }) => code === "foreignPrefix")?.message;
        bq.handle(SAMPLE_URN, async ({ n }, { attempt }) => {
          await eventually(() => layoutWarning() !== undefined);
          handled.push({ n, attempt });
        });
        await bq.publish(SAMPLE_URN, { n: -1 });
        const run = bq.run();
        await eventually(() => handled.length === 1);
        assert.match(
          layoutWarning()!,
          new RegExp(`moveFromOtherLayout\\('${fixture.queue}'\\).*'${from}'`),
        );

        // The moved messages run after message -1, and the move does not use up an attempt.
        assert.deepEqual(await transport.moveFromOtherLayout(fixture.queue), { moved: 250, left });
        await eventually(() => handled.length === 251);
        assert.deepEqual(handled, [-1, ...numbers].map((n) => ({ n, attempt: 1 })));
        assert.deepEqual(await oldClient.size(fixture.queue), {
          ready: 0,
          delayed: left,
          inFlight: 0,
        });
        await bq.close();
        await run;
      }),
    { ignore },
  );
}

test(
  "a move whose copies are refused leaves the messages where they were",
  () =>
    new QueueFixture().run(async (fixture) => {
      const server = await RespClient.connect(broker().port);
      fixture.onClose(() => server.close());
      const { bq } = fixture.clientOn(redis(broker().url));
      for (let n = 0; n < 3; n++) await bq.publish(SAMPLE_URN, { n });
      const before = await server.list("LRANGE", fixture.queue, 0, -1);
      // The destination key has the wrong type, so Redis refuses the copies.
      await server.call("SET", `queues:${fixture.queue}`, "no list");
      const transport = await fixture.opened(redis({ url: broker().url, layout: "zset" }));
      await assert.rejects(transport.moveFromOtherLayout(fixture.queue), /WRONGTYPE/);
      assert.deepEqual(await server.list("LRANGE", fixture.queue, 0, -1), before);
    }),
  { ignore },
);

test(
  "with an empty prefix, a move requeues expired messages and counts the rest",
  () =>
    new QueueFixture().run(async (fixture) => {
      const server = await RespClient.connect(broker().port);
      fixture.onClose(() => server.close());
      // Two legacy messages are in flight. Only the first has a deadline, which is long past.
      const processing = `${fixture.queue}:processing`;
      const token = "a".repeat(32);
      await server.call("RPUSH", processing, SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT);
      await server.call("ZADD", `${processing}:deadlines`, 1, `${token}:${SAMPLE_BODY}`);
      const transport = await fixture.opened(
        redis({ url: broker().url, layout: "zset", prefix: "" }),
      );

      assert.deepEqual(await transport.moveFromOtherLayout(fixture.queue), { moved: 1, left: 1 });

      assert.deepEqual(await server.list("LRANGE", fixture.queue, 0, -1), [SAMPLE_BODY]);
    }),
  { ignore },
);
