/**
 * Tests which RabbitMQ errors are transient and which are fatal (`transports/rabbitmq/errors.ts`).
 * A worker retries after a _transient_ error, whereas a _fatal_ error makes `run()` reject.
 *
 * It also tests the counts of `size()` (`transport.ts`), and the attempt count of large messages.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import amqp from "amqplib";
import { BabelQueue, ConnectionError } from "@bq/core";
import { recorder } from "@bq/core/testing";
import { rabbitmq } from "@bq/rabbitmq";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { connectionError } from "../../../transports/rabbitmq/errors.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type Fixture, withFixture } from "./fixture.ts";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));
// A test calls rabbitmqctl up to seven times, and each call starts an Erlang VM.
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore, timeoutMs: 480_000 });

it("a worker reports and retries a queue with an exclusive consumer, and receives once that consumer has left", async (fixture) => {
  const { admin, client, queue } = fixture;
  await admin.declare(queue);
  const exclusiveChannel = await admin.channel();
  await exclusiveChannel.consume(queue, () => {}, { exclusive: true });
  const { bq, seen } = client();
  let handled = 0;
  bq.handle(SAMPLE_URN, () => void handled++);
  const run = bq.run();
  await seen.waitFor(() => seen.of("receiveFailed").length >= 2, { timeoutMs: 30_000 });
  const { error } = seen.of("receiveFailed")[0] ?? assert.fail("no receiveFailed event");
  assert.match(
    error.message,
    /in exclusive use.*another consumer currently has exclusive use of the queue/s,
  );

  await exclusiveChannel.close();
  await admin.put(queue, SAMPLE_BODY);
  await eventually(() => handled === 1, { timeoutMs: 60_000 });
  await bq.stop();
  await run;
});

it("a worker retries another connection's exclusive queue until that connection closes", async (fixture) => {
  const { queue, client } = fixture;
  const owner = await amqp.connect(fixture.url);
  await (await owner.createChannel()).assertQueue(queue, { exclusive: true });
  const { bq, seen } = client();
  bq.handle(SAMPLE_URN, () => {});
  const run = bq.run();
  await seen.waitFor("receiveFailed", { timeoutMs: 30_000 });
  await owner.close();
  await eventually(() => bq.health().queues[0]?.state === "working", { timeoutMs: 60_000 });
  await bq.stop();
  await run;
});

for (const scope of ["vhost", "user"] as const) {
  it(`a worker that starts at the ${scope}'s connection limit connects once the limit is removed`, async (fixture) => {
    const { ctl } = broker();
    const name = `limited-${scope}`;
    await ctl("add_user", name, name);
    if (scope === "vhost") await ctl("add_vhost", name);
    const vhost = scope === "vhost" ? name : "/";
    await ctl("set_permissions", "-p", vhost, name, ".*", ".*", ".*");
    const setConnectionLimit = (max: number): Promise<string> =>
      scope === "vhost"
        ? ctl("set_vhost_limits", "-p", vhost, JSON.stringify({ "max-connections": max }))
        : ctl("set_user_limits", name, JSON.stringify({ "max-connections": max }));
    await setConnectionLimit(0);
    const url = new URL(fixture.url);
    url.username = name;
    url.password = name;
    if (scope === "vhost") url.pathname = name;
    const seen = recorder();
    const bq = new BabelQueue(rabbitmq(url.href), { onEvent: seen, queue: "limited" });
    bq.handle(SAMPLE_URN, () => {});
    const run = bq.run();
    try {
      await seen.waitFor(() => seen.of("disconnected").length >= 2, { timeoutMs: 30_000 });
      assert.match(`${seen.of("disconnected")[0]?.error?.message}`, /limit \(0\) is reached/);

      // A negative value removes the limit.
      await setConnectionLimit(-1);
      await eventually(() => bq.health().queues[0]?.state === "working", { timeoutMs: 60_000 });
    } finally {
      await bq.close();
      await run;
      await ctl("delete_user", name);
      if (scope === "vhost") await ctl("delete_vhost", name);
    }
  });
}

test("connectionError() classifies broker, TLS and socket errors as transient or fatal", () => {
  const cases = [
    {
      text:
        "403 (ACCESS-REFUSED) with message \"ACCESS_REFUSED - queue 'q' in vhost '/' in exclusive use\"",
      fatal: false,
    },
    {
      text: '405 (RESOURCE-LOCKED) with message "RESOURCE_LOCKED - cannot obtain exclusive access"',
      fatal: false,
    },
    {
      text:
        "530 NOT_ALLOWED - number of channels opened for user 'u' has reached the maximum allowed user limit of (1)",
      fatal: false,
    },
    {
      text:
        "530 NOT_ALLOWED - access to vhost '/' refused for user 'u': user connection limit (1) is reached",
      fatal: false,
    },
    { text: "530 NOT_ALLOWED - vhost '/' is down", fatal: false },
    { text: "530 NOT_ALLOWED - vhost nowhere not found", fatal: true },
    { text: "530 NOT_ALLOWED - access to vhost '/' refused for user 'u'", fatal: true },
    { text: "404 NOT_FOUND - no queue 'q' in vhost '/'", fatal: false },
    { text: "406 PRECONDITION_FAILED - inequivalent arg 'x-queue-type'", fatal: true },
    {
      text: "403 ACCESS_REFUSED - access to queue 'q' in vhost '/' refused for user 'u'",
      fatal: true,
    },
    {
      text: "403 ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN",
      fatal: true,
    },
    { text: "320 CONNECTION_FORCED - broker forced connection closure", fatal: false },
    { text: "541 INTERNAL_ERROR", fatal: false },
    { text: "Heartbeat timeout", fatal: false },
    {
      text: "406 PRECONDITION_FAILED - message size 200 is larger than configured max size 100",
      fatal: false,
    },
    { text: "Invalid frame", fatal: false },
    { text: "530 NOT_ALLOWED - reached maximum (1) of consumers per channel", fatal: false },
    { text: "connect EPERM 127.0.0.1:5671", fatal: false },
    { text: "ERR_SSL_DECRYPTION_FAILED_OR_BAD_RECORD_MAC", fatal: false },
    { text: "ERR_SSL_TLSV1_ALERT_INTERNAL_ERROR", fatal: false },
    { text: "ERR_SSL_TLSV1_ALERT_PROTOCOL_VERSION", fatal: true },
    { text: 'Requires net access to "127.0.0.1:5672"', fatal: true },
    { text: "the server at h:80 does not speak AMQP 0-9-1: Invalid frame", fatal: true },
    { text: "connect ECONNREFUSED 127.0.0.1:5672", fatal: false },
  ];
  for (const { text, fatal } of cases) {
    const error = connectionError("do it", new Error(text));
    assert.equal(error.fatal, fatal, `'fatal' is ${error.fatal} for: ${text}`);
  }
});

it("a queue name that begins with 'amq.' makes publish() reject and is fatal to run(), with the reason", async (fixture) => {
  const { client } = fixture;
  const { bq } = client();
  const queue = "amq.orders";
  bq.handle(SAMPLE_URN, () => {});
  const reason = /names that begin with 'amq\.' are reserved for the broker/;
  await assert.rejects(bq.publish(SAMPLE_URN, {}, { queue }), reason);
  await assert.rejects(bq.run({ queues: [queue] }), (error) => {
    assert.ok(error instanceof ConnectionError && error.fatal, `${error}`);
    assert.match(error.message, reason);
    return true;
  });
});

it("size() counts ready messages, delayed messages and this client's in-flight messages", async (fixture) => {
  const { client, queue, transport, admin } = fixture;
  const { bq } = client({ concurrency: 2, prefetch: 2 }, transport({ delay: "queues" }));
  assert.deepEqual(await bq.size(queue), { ready: 0, delayed: 0, inFlight: 0 });

  const publish = (delayMs: number) => bq.publish(SAMPLE_URN, {}, delayMs > 0 ? { delayMs } : {});
  for (const delayMs of [0, 0, 0, 0, 0, 600_000, 3_600_000]) await publish(delayMs);
  assert.deepEqual(await bq.size(queue), { ready: 5, delayed: 2, inFlight: 0 });

  // The worker takes 2 of the 5 ready messages, and their handlers block.
  const mayFinish = Promise.withResolvers<void>();
  bq.handle(SAMPLE_URN, () => mayFinish.promise);
  const run = bq.run();
  await eventually(async () => {
    const { ready, delayed, inFlight } = await bq.size(queue);
    assert.deepEqual({ ready, delayed, inFlight }, { ready: 3, delayed: 2, inFlight: 2 });
  }, { timeoutMs: 30_000 });

  // The worker drains the queue, which leaves only the delayed messages.
  mayFinish.resolve();
  await eventually(async () => (await bq.size(queue)).ready === 0, { timeoutMs: 30_000 });
  await bq.stop();
  await run;
  assert.deepEqual(await bq.size(queue), { ready: 0, delayed: 2, inFlight: 0 });
  assert.equal(await admin.count(queue), 0);
});

for (const type of ["classic", "quorum"]) {
  it(`a failing message of 1 kB to 5 MB on a ${type} queue is dead-lettered after exactly 'maxAttempts'`, async (fixture) => {
    const { admin, client, queue } = fixture;
    await admin.declare(queue, { "x-queue-type": type });
    for (const bytes of [1_000, 200_000, 5_000_000]) {
      const { bq } = client({ maxAttempts: 3, deadLetter: true });
      const attempts: number[] = [];
      bq.handle(SAMPLE_URN, ({ text }, { attempt }) => {
        assert.equal(String(text).length, bytes);
        attempts.push(attempt);
        throw new Error("boom");
      });
      await bq.publish(SAMPLE_URN, { text: "x".repeat(bytes) }, { timeoutMs: 60_000 });
      const counts = await bq.consume({ maxMessages: 3, waitMs: 30_000 });
      // A fourth delivery would arrive here.
      await bq.consume({ waitMs: 3_000 });
      assert.deepEqual(attempts, [1, 2, 3], `${bytes} bytes: the attempts were ${attempts}`);
      assert.equal(counts.deadLettered, 1, `${bytes} bytes: ${counts.deadLettered} dead letters`);
      const { dead_letter } = JSON.parse((await admin.take(`${queue}.dlq`)).content.toString());
      assert.equal(dead_letter.attempts, 3, `${bytes} bytes: ${dead_letter.attempts} attempts`);
      await bq.close();
    }
  });
}
