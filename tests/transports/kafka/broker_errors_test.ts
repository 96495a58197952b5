/**
 * Tests how the Kafka transport (`transports/kafka/`) handles an unreachable broker, logins,
 * rejected writes and dropped connections.
 *
 * `fixture.committed` returns the sum of a group's committed offsets over a topic's partitions.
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

test("open() rejects with a non-fatal error each time that the broker is unreachable", async () => {
  const transport = kafka({ url: "kafka://127.0.0.1:1", clientOptions: { retry: { retries: 0 } } });
  for (let call = 1; call <= 2; call++) {
    await assert.rejects(transport.open(contextOf()), (error) => {
      assert.ok(error instanceof ConnectionError, `call ${call} rejected with ${error}`);
      assert.equal(error.fatal, false, `call ${call} had fatal: ${error.fatal}`);
      assert.match(error.message, /Cannot connect to Kafka: 127\.0\.0\.1:1 refused the connection/);
      return true;
    });
  }
  await transport.close();
});

test("open() logs in with the URL's password, and a wrong password is fatal", async () => {
  const port = broker().port + SASL_OFFSET;
  const withRightPassword = kafka(`kafka://test:test@127.0.0.1:${port}`);
  await withRightPassword.open(contextOf());
  await withRightPassword.close();

  const withWrongPassword = kafka(`kafka://test:nope@127.0.0.1:${port}`);
  await assert.rejects(withWrongPassword.open(contextOf()), (error) => {
    assert.ok(error instanceof ConnectionError, String(error));
    assert.ok(error.fatal, `the error is not fatal: ${error}`);
    return true;
  });
  await withWrongPassword.close();
}, { ignore });

test(
  "a missing login is immediately fatal, and the error shows how to set one",
  async () => {
    const port = broker().port + SASL_OFFSET;
    const retriedErrors: string[] = [];
    const bq = new BabelQueue(kafka(`kafka://127.0.0.1:${port}`), {
      deadLetter: true,
      onEvent(event) {
        if (event.type === "receiveFailed") retriedErrors.push(event.error.message);
      },
    });
    bq.handle(SAMPLE_URN, () => {});
    const loginRequired = {
      code: "connection",
      fatal: true,
      message: /127\.0\.0\.1:\d+ requires a login \(PLAIN\).*kafka:\/\/user:password@/,
    };
    await assert.rejects(bq.run(), loginRequired);
    assert.doesNotMatch(retriedErrors.join("\n"), /requires a login/);
    await assert.rejects(bq.publish(SAMPLE_URN, {}), /requires a login/);
    await bq.close();
  },
  { ignore },
);

test(
  "open() logs in with percent-encoded special characters in the user and password",
  async () => {
    for (const login of ODD_LOGINS) {
      const url = withLogin(`kafka://127.0.0.1:${broker().port + SASL_OFFSET}`, login);
      const transport = kafka(url);
      await transport.open(contextOf()).catch((cause) => {
        throw new Error(`Cannot log in with ${url}`, { cause });
      });
      await transport.close();
    }
  },
  { ignore },
);

test(
  "a dead letter that cannot be written blocks its partition, but not other partitions",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(2);
      // The first record of partition 0 fails its last attempt, and no dead letter fits in 1 byte.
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
      // Only the two records of partition 1 get through.
      assert.equal(seen.of("handled").length, 2);
      assert.equal(await group.fixture.committed(group.groupId, queue), 2n);

      // Restoring Kafka's default size limit unblocks partition 0.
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
  "an oversized publish fails with its size and the limit, and the next publish is stored",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue();
      const { bq } = group.client(queue);
      const failed = bq.publishRaw(queue, new Uint8Array(2_000_000));
      await assert.rejects(failed, (error) => {
        assert.ok(error instanceof BabelQueueError, String(error));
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
  "publish() rejects a queue name that is not a valid topic name",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const transport = await group.open();
      // A topic name has 1 to 249 ASCII letters, digits, dots, underscores or hyphens.
      for (const name of ["", "a b", "ü", "a".repeat(250)]) {
        await assert.rejects(
          transport.publish(name, [{ body: bytes(SAMPLE_BODY) }]),
          BabelQueueError,
          `publish() must reject the name '${name}'`,
        );
      }
    }),
  { ignore },
);

test("no confirmed message is lost if the connections are cut repeatedly", async () => {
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
      // The connections were cut five times. The 10 unconfirmed publishes allowed are a margin.
      assert.ok(confirmed.length >= 190, `${confirmed.length} of 200 were confirmed`);
      await stop();
    });
  } finally {
    await proxy.close();
  }
}, { ignore, timeoutMs: 120_000 });
