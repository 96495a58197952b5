/**
 * Refusals of the broker that pass and refusals that are fatal, and the counts of size().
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
// A test calls rabbitmqctl up to seven times, and each call starts an Erlang machine.
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore, timeoutMs: 480_000 });

it("a queue that another consumer has to itself is tried again, with an event, and worked on when it is free", async (fixture) => {
  const { admin, client, queue } = fixture;
  await admin.declare(queue);
  const channel = await admin.channel();
  await channel.consume(queue, () => {}, { exclusive: true });
  const { bq, seen } = client();
  let handled = 0;
  bq.handle(SAMPLE_URN, () => void handled++);
  const run = bq.run();
  await seen.waitFor(() => seen.of("receiveFailed").length >= 2, { timeoutMs: 30_000 });
  const [{ error } = assert.fail()] = seen.of("receiveFailed");
  assert.match(
    error.message,
    /in exclusive use.*another consumer currently has exclusive use of the queue/s,
  );
  await channel.close();
  await admin.put(queue, SAMPLE_BODY);
  await eventually(() => handled === 1, { timeoutMs: 60_000 });
  await bq.stop();
  await run;
});

it("a queue that belongs to another connection is tried again until that ends", async (fixture) => {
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

for (const whose of ["vhost", "user"] as const) {
  it(`a full limit of the ${whose} for connections at the start is waited for`, async (fixture) => {
    const { ctl } = broker();
    const name = `limited-${whose}`;
    await ctl("add_user", name, name);
    if (whose === "vhost") await ctl("add_vhost", name);
    const vhost = whose === "vhost" ? name : "/";
    await ctl("set_permissions", "-p", vhost, name, ".*", ".*", ".*");
    const limit = (most: number): Promise<string> =>
      whose === "vhost"
        ? ctl("set_vhost_limits", "-p", vhost, JSON.stringify({ "max-connections": most }))
        : ctl("set_user_limits", name, JSON.stringify({ "max-connections": most }));
    await limit(0);
    const url = new URL(fixture.url);
    [url.username, url.password] = [name, name];
    if (whose === "vhost") url.pathname = name;
    const seen = recorder();
    const bq = new BabelQueue(rabbitmq(url.href), { onEvent: seen, queue: "limited" });
    bq.handle(SAMPLE_URN, () => {});
    const run = bq.run();
    try {
      await seen.waitFor(() => seen.of("disconnected").length >= 2, { timeoutMs: 30_000 });
      assert.match(`${seen.of("disconnected")[0]?.error?.message}`, /limit \(0\) is reached/);
      await limit(-1);
      await eventually(() => bq.health().queues[0]?.state === "working", { timeoutMs: 60_000 });
    } finally {
      await bq.close();
      await run;
      await ctl("delete_user", name);
      if (whose === "vhost") await ctl("delete_vhost", name);
    }
  });
}

test("errors are classified as transient or fatal", () => {
  const rows: readonly (readonly [text: string, fatal: boolean])[] = [
    [
      "403 (ACCESS-REFUSED) with message \"ACCESS_REFUSED - queue 'q' in vhost '/' in exclusive use\"",
      false,
    ],
    [
      '405 (RESOURCE-LOCKED) with message "RESOURCE_LOCKED - cannot obtain exclusive access"',
      false,
    ],
    [
      "530 NOT_ALLOWED - number of channels opened for user 'u' has reached the maximum allowed user limit of (1)",
      false,
    ],
    [
      "530 NOT_ALLOWED - access to vhost '/' refused for user 'u': user connection limit (1) is reached",
      false,
    ],
    ["530 NOT_ALLOWED - vhost '/' is down", false],
    ["530 NOT_ALLOWED - vhost nowhere not found", true],
    ["530 NOT_ALLOWED - access to vhost '/' refused for user 'u'", true],
    ["404 NOT_FOUND - no queue 'q' in vhost '/'", false],
    ["406 PRECONDITION_FAILED - inequivalent arg 'x-queue-type'", true],
    ["403 ACCESS_REFUSED - access to queue 'q' in vhost '/' refused for user 'u'", true],
    ["403 ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN", true],
    ["320 CONNECTION_FORCED - broker forced connection closure", false],
    ["541 INTERNAL_ERROR", false],
    ["Heartbeat timeout", false],
    ["406 PRECONDITION_FAILED - message size 200 is larger than configured max size 100", false],
    ["Invalid frame", false],
    ["530 NOT_ALLOWED - reached maximum (1) of consumers per channel", false],
    ["connect EPERM 127.0.0.1:5671", false],
    ["ERR_SSL_DECRYPTION_FAILED_OR_BAD_RECORD_MAC", false],
    ["ERR_SSL_TLSV1_ALERT_INTERNAL_ERROR", false],
    ["ERR_SSL_TLSV1_ALERT_PROTOCOL_VERSION", true],
    ['Requires net access to "127.0.0.1:5672"', true],
    ["the server at h:80 does not speak AMQP 0-9-1: Invalid frame", true],
    ["connect ECONNREFUSED 127.0.0.1:5672", false],
  ];
  for (const [text, fatal] of rows) {
    assert.equal(connectionError("do it", new Error(text)).fatal, fatal, text);
  }
});

it("a queue whose name is the broker's own is refused with the rule, at once", async (fixture) => {
  const { client } = fixture;
  const { bq } = client();
  const queue = "amq.orders";
  bq.handle(SAMPLE_URN, () => {});
  const rule = /names that begin with 'amq\.' are reserved for the broker/;
  await assert.rejects(bq.publish(SAMPLE_URN, {}, { queue }), rule);
  await assert.rejects(bq.run({ queues: [queue] }), (error) => {
    assert.ok(error instanceof ConnectionError && error.fatal);
    assert.match(error.message, rule);
    return true;
  });
});

it("size() counts what is ready, what is delayed and what this process has in flight", async (fixture) => {
  const { client, queue, transport, admin } = fixture;
  const { bq } = client({ concurrency: 2, prefetch: 2 }, transport({ delay: "queues" }));
  assert.deepEqual(await bq.size(queue), { ready: 0, delayed: 0, inFlight: 0 });
  const put = (delayMs: number) => bq.publish(SAMPLE_URN, {}, delayMs > 0 ? { delayMs } : {});
  for (const delayMs of [0, 0, 0, 0, 0, 600_000, 3_600_000]) await put(delayMs);
  assert.deepEqual(await bq.size(queue), { ready: 5, delayed: 2, inFlight: 0 });
  let open = (): void => {};
  const opened = new Promise<void>((resolve) => open = resolve);
  bq.handle(SAMPLE_URN, () => opened);
  const run = bq.run();
  await eventually(async () => {
    const { ready, delayed, inFlight } = await bq.size(queue);
    return ready === 3 && delayed === 2 && inFlight === 2;
  }, { timeoutMs: 30_000 });
  open();
  await eventually(async () => (await bq.size(queue)).ready === 0, { timeoutMs: 30_000 });
  await bq.stop();
  await run;
  assert.deepEqual(await bq.size(queue), { ready: 0, delayed: 2, inFlight: 0 });
  assert.equal(await admin.count(queue), 0);
});

for (const type of ["classic", "quorum"]) {
  it(`failed attempts are counted whatever the size of the message, on a ${type} queue`, async (fixture) => {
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
      assert.deepEqual(attempts, [1, 2, 3], `${bytes} bytes`);
      assert.equal(counts.deadLettered, 1);
      const { dead_letter } = JSON.parse((await admin.take(`${queue}.dlq`)).content.toString());
      assert.equal(dead_letter.attempts, 3);
      await bq.close();
    }
  });
}
