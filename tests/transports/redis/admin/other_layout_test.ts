/**
 * A change of the layout: the warning about the messages that it leaves behind, and their move.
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

for (const [from, to] of [["legacy", "zset"], ["zset", "legacy"]] as const) {
  test(
    `from ${from} to ${to}: a busy worker warns, and the move keeps the order`,
    () =>
      new QueueFixture().run(async (fixture) => {
        const numbers = Array.from({ length: 250 }, (_, n) => n);
        const { bq: before } = fixture.clientOn(redis({ url: broker().url, layout: from }));
        await before.publishMany(
          numbers.map((n) => ({ message: SAMPLE_URN, data: { n }, headers: { a: "b" } })),
        );
        if (from === "zset") await before.publish(SAMPLE_URN, { n: -2 }, { delayMs: 3_600_000 });
        const left = from === "zset" ? 1 : 0;

        const transport = redis({ url: broker().url, layout: to });
        const { bq, seen } = fixture.clientOn(transport, { deadLetter: true });
        const handled: unknown[] = [];
        const warned = (): string | undefined =>
          seen.of("warning").find(({ code }) => code === "foreignPrefix")?.message;
        bq.handle(SAMPLE_URN, async ({ n }, { attempt }) => {
          await eventually(() => warned() !== undefined);
          handled.push([n, attempt]);
        });
        await bq.publish(SAMPLE_URN, { n: -1 });
        const run = bq.run();
        await eventually(() => handled.length === 1);
        assert.match(
          warned()!,
          new RegExp(`moveFromOtherLayout\\('${fixture.queue}'\\).*'${from}'`),
        );

        assert.deepEqual(await transport.moveFromOtherLayout(fixture.queue), { moved: 250, left });
        await eventually(() => handled.length === 251);
        assert.deepEqual(handled, [-1, ...numbers].map((n) => [n, 1]));
        assert.deepEqual(await before.size(fixture.queue), {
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
