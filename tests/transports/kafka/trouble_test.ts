/**
 * Brokers that are not there or refuse, writes that fail, connections that are cut.
 *
 * @module
 * @level short
 * @slow
 */

import assert from "node:assert/strict";
import { connect } from "node:net";
import { BabelQueue, BabelQueueError, ConnectionError } from "@bq/core";
import { kafka } from "@bq/kafka";
import { bytes } from "../../fixtures/bytes.ts";
import {
  absentKafka,
  brokerOfFile,
  ODD_LOGINS,
  SASL_OFFSET,
  startKafka,
  startProxy,
  withLogin,
} from "../../fixtures/brokers/mod.ts";
import { BODY_AFTER_TWO_ATTEMPTS, SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withGroupFixture } from "./group_fixture.ts";
import { contextOf } from "./fixture.ts";

const ignore = await absentKafka({ own: true });
const broker = brokerOfFile(ignore, () => startKafka({ sasl: true }));

test("a broker that is not there makes open() reject, and it may be called again", async () => {
  const transport = kafka({ url: "kafka://127.0.0.1:1", clientOptions: { retry: { retries: 0 } } });
  for (let turn = 0; turn < 2; turn++) {
    await assert.rejects(transport.open(contextOf()), (error) => {
      assert.ok(error instanceof ConnectionError);
      assert.equal(error.fatal, false);
      return /Cannot connect to Kafka: 127\.0\.0\.1:1 refused the connection/.test(error.message);
    });
  }
  await transport.close();
});

test("a password is sent, and a wrong one is fatal", async () => {
  const port = broker().port + SASL_OFFSET;
  const right = kafka(`kafka://test:test@127.0.0.1:${port}`);
  await right.open(contextOf());
  await right.close();
  const wrong = kafka(`kafka://test:nope@127.0.0.1:${port}`);
  await assert.rejects(wrong.open(contextOf()), (error) => {
    assert.ok(error instanceof ConnectionError);
    return error.fatal;
  });
  await wrong.close();
}, { ignore });

test(
  "a broker that wants a login where none is set is fatal at once, and says what to do",
  async () => {
    const port = broker().port + SASL_OFFSET;
    const bq = new BabelQueue(kafka(`kafka://127.0.0.1:${port}`), { deadLetter: true });
    bq.handle(SAMPLE_URN, () => {});
    const wanted = {
      code: "connection",
      fatal: true,
      message: /127\.0\.0\.1:\d+ requires a login \(PLAIN\).*kafka:\/\/user:password@/,
    };
    await assert.rejects(bq.run(), wanted);
    await assert.rejects(bq.publish(SAMPLE_URN, {}), /requires a login/);
    await bq.close();
  },
  { ignore },
);

test("every user and password that a URL can carry logs in, percent-encoded", async () => {
  for (const login of ODD_LOGINS) {
    const url = withLogin(`kafka://127.0.0.1:${broker().port + SASL_OFFSET}`, login);
    const transport = kafka(url);
    await transport.open(contextOf());
    await transport.close();
  }
}, { ignore });

test(
  "while a record cannot be written its partition waits and the others continue",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(2);
      await group.fixture.configure([`${queue}.dlq`], { "max.message.bytes": "1" });
      await group.fixture.write(queue, [
        { value: BODY_AFTER_TWO_ATTEMPTS, partition: 0, headers: { "bq-attempts": "2" } },
        { value: SAMPLE_BODY, partition: 0 },
        { value: SAMPLE_BODY, partition: 1 },
        { value: SAMPLE_BODY, partition: 1 },
      ]);
      const { bq, seen } = group.client(queue, { deadLetter: true });
      bq.handle(SAMPLE_URN, (_, ctx) => {
        if (ctx.attempt === 3) throw new Error("fails");
      });
      const stop = group.startWorker(bq);
      await seen.waitFor(() =>
        seen.of("writeFailed").length >= 2 && seen.of("handled").length >= 2
      );
      assert.equal(seen.of("handled").length, 2, "nothing behind the record went on");
      assert.equal(await group.fixture.committed(group.groupId, queue), 2n);
      await group.fixture.configure([`${queue}.dlq`], { "max.message.bytes": "1048588" });
      await seen.waitFor(() =>
        seen.of("handled").length === 3 && seen.of("deadLettered").length === 1
      );
      await stop();
      assert.equal(await group.fixture.committed(group.groupId, queue), 4n);
    }),
  { ignore },
);

test(
  "without tiers a failure blocks its partition, is reported, and continues with the next handler",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      await group.fixture.write(queue, [{ value: SAMPLE_BODY }, { value: SAMPLE_BODY }]);
      const { bq, seen } = group.client(queue, { deadLetter: true, maxAttempts: 3 });
      const attempts: number[] = [];
      bq.handle(SAMPLE_URN, (_, ctx) => {
        attempts.push(ctx.attempt);
        if (attempts.length <= 2) throw new Error("not yet");
      });
      const stop = group.startWorker(bq);
      await seen.waitFor(() => seen.of("handled").length === 2);
      await stop();
      // Nothing was written, so nothing was counted. Contract: K15, K25.
      assert.deepEqual(attempts, [1, 1, 1, 1]);
      assert.ok(seen.of("failed").length >= 2);
      assert.ok(seen.of("warning").some(({ code }) => code === "retryImpossible"));
    }),
  { ignore },
);

test(
  "a publish that is too large fails and says so, and the next one is written",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue();
      const { bq } = group.client(queue);
      const failed = bq.publishRaw(queue, new Uint8Array(2_000_000));
      await assert.rejects(failed, (error) => {
        assert.ok(error instanceof BabelQueueError);
        assert.equal(error.code, "publish_failed");
        assert.match(error.message, /2000000 bytes.*'max\.message\.bytes'.*1048588/);
        return true;
      });
      await bq.publishRaw(queue, bytes(SAMPLE_BODY));
      assert.equal((await group.fixture.read(queue)).length, 1);
    }),
  { ignore },
);

test(
  "a name that no topic can have is refused",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const transport = await group.open();
      for (const name of ["", "a b", "ü", "a".repeat(250)]) {
        await assert.rejects(
          transport.publish(name, [{ body: bytes(SAMPLE_BODY) }]),
          BabelQueueError,
        );
      }
    }),
  { ignore },
);

test("connections that are cut again and again lose nothing that was confirmed", async () => {
  const proxy = await startProxy(broker().port);
  const socketFactory = ({ onConnect }: { onConnect(): void }): unknown =>
    connect({ host: "127.0.0.1", port: proxy.port }, onConnect);
  try {
    await withGroupFixture(broker(), { clientOptions: { socketFactory } }, async (group) => {
      const queue = await group.newQueue();
      const { bq, seen } = group.client(queue, { deadLetter: true, maxAttempts: 1 });
      const handled = new Set<string>();
      bq.handle(SAMPLE_URN, (_, ctx) => {
        handled.add(ctx.messageId);
      });
      const stop = group.startWorker(bq);
      await seen.waitFor("started");
      const confirmed: string[] = [];
      for (let n = 0; n < 200; n++) {
        if (n % 40 === 20) proxy.cut();
        await bq.publish(SAMPLE_URN, { n }, { key: `${n}` }).then(
          (id) => confirmed.push(id),
          () => {},
        );
      }
      await eventually(() => confirmed.every((id) => handled.has(id)));
      assert.ok(confirmed.length >= 190, `${confirmed.length} were confirmed`);
      await stop();
    });
  } finally {
    await proxy.close();
  }
}, { ignore, timeoutMs: 120_000 });
