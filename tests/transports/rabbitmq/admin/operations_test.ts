/**
 * Tests the operator functions (`features/operations/` and `features/redrive/`) on RabbitMQ: the
 * shared suites, and the cases that are specific to this broker.
 *
 * RabbitMQ cannot browse, so a tool receives messages and puts them back, and cannot see those that
 * a worker holds. Tools exclude each other with a _lock_, which is the exclusive queue
 * `<queue>.turn` (`transports/rabbitmq/admin/turns.ts`).
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { testBesideOthers } from "../../../features/operations/concurrent_operations.ts";
import { testOperations, undoAndRedrive } from "../../../features/operations/on_broker.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import {
  deadLetterBodies,
  publishBodies,
  redrivenBody,
} from "../../../features/operations/records.ts";
import amqp from "amqplib";
import { Buffer } from "node:buffer";
import { BabelQueue } from "@bq/core";
import { exportMessages, planRedrive } from "@bq/core/operations";
import { redrive, type RedriveOptions, type RedriveResult } from "@bq/core/redrive";
import { systemClock } from "@bq/core/transport";
import { rabbitmq } from "@bq/rabbitmq";
import { assertExitCode, type Ran, runBq, valuesIn } from "../../../cli/command.ts";
import { visibleText, Visit } from "../../../cli/inspector/site.ts";
import { assertFaults } from "../../findings.ts";
import { Admin } from "../admin.ts";
import { rabbitmqHarness } from "../harness.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());

testOperations("rabbitmq", () => rabbitmqHarness(broker()), ignore);
testBesideOthers("rabbitmq", () => rabbitmqHarness(broker()), { messages: 240, rounds: 6, ignore });

for (const type of ["classic", "quorum"]) {
  test(
    `rabbitmq, ${type}: x-death, properties and typed headers survive browsing and an undone drop, and a redrive removes x-death`,
    async () => {
      const connection = await amqp.connect(broker().url);
      try {
        const channel = await connection.createConfirmChannel();
        const queue = crypto.randomUUID();
        const dlq = `${queue}.dlq`;
        const declared = { durable: true, arguments: { "x-queue-type": type } };
        await channel.assertQueue(dlq, declared);
        await channel.assertQueue(queue, {
          ...declared,
          deadLetterExchange: "",
          deadLetterRoutingKey: dlq,
        });
        const headers = {
          shard: 7,
          route: { $region: "eu" },
          tags: ["a", 1.5],
          blob: Buffer.of(255, 0),
        };
        const body = Buffer.from(redrivenBody("a", { queue: "elsewhere" }));
        channel.sendToQueue(queue, body, {
          persistent: true,
          priority: 9,
          replyTo: "answers",
          headers,
        });
        await channel.waitForConfirms();
        const nextMessage = (): Promise<amqp.GetMessage> =>
          eventually(async () => await channel.get(queue) || assert.fail("no message"));

        // The broker dead-letters the rejected message, and adds the `x-death` header.
        channel.reject(await nextMessage(), false);
        await eventually(async () => assert.equal((await channel.checkQueue(dlq)).messageCount, 1));
        await undoAndRedrive(rabbitmq(broker().url), dlq, queue, "rejected");

        const { properties } = await nextMessage();
        const { headers: { shard, route, tags, blob, ...otherHeaders } = {} } = properties;
        assert.equal(properties.priority, 9);
        assert.equal(properties.replyTo, "answers");
        assert.deepEqual({ shard, route, tags, blob }, headers);
        assert.ok(!("x-death" in otherHeaders), `other headers: ${Object.keys(otherHeaders)}`);
      } finally {
        await connection.close();
      }
    },
    { ignore },
  );
}

test(
  "rabbitmq: exportMessages() calls 'onUnsure' with the worker count only if the queue has a worker",
  async () => {
    const bq = new BabelQueue(rabbitmq(broker().url));
    const connection = await amqp.connect(broker().url);
    try {
      const queue = crypto.randomUUID();
      await publishBodies(bq, queue, [redrivenBody("a"), redrivenBody("b")]);
      const workerCounts: number[] = [];
      const options = { receive: true, onUnsure: (workers: number) => workerCounts.push(workers) };
      assert.equal((await Array.fromAsync(exportMessages(bq, queue, options))).length, 2);
      assert.deepEqual(workerCounts, []);

      // A consumer holds one of the two messages.
      const channel = await connection.createChannel();
      await channel.prefetch(1);
      await new Promise((held) => void channel.consume(queue, held));
      assert.equal((await Array.fromAsync(exportMessages(bq, queue, options))).length, 1);
      assert.deepEqual(workerCounts, [1]);
    } finally {
      await Promise.all([bq.close(), connection.close()]);
    }
  },
  { ignore },
);

test(
  "rabbitmq: planRedrive() targets the work queue for a message that expired from its dead-letter queue",
  async () => {
    const bq = new BabelQueue(rabbitmq(broker().url));
    const connection = await amqp.connect(broker().url);
    try {
      const channel = await connection.createConfirmChannel();
      const queue = crypto.randomUUID();
      const dlq = `${queue}.dlq`;
      const parked = `${queue}.parked`;
      await channel.assertQueue(parked, { durable: true });
      const expiring = { messageTtl: 1, deadLetterExchange: "", deadLetterRoutingKey: parked };
      await channel.assertQueue(dlq, { durable: true, ...expiring });
      channel.sendToQueue(dlq, Buffer.from(redrivenBody("a", { queue })));
      await eventually(async () =>
        assert.equal((await channel.checkQueue(parked)).messageCount, 1)
      );
      assert.deepEqual((await planRedrive(bq, parked, { receive: true })).targets, { [queue]: 1 });
    } finally {
      await Promise.all([bq.close(), connection.close()]);
    }
  },
  { ignore },
);

/** Registers a test that gets two dead letters, and a channel on a separate connection. */
function testWithDeadLetters(
  title: string,
  run: (queue: string, dlq: string, otherChannel: amqp.Channel) => Promise<void>,
): void {
  test(`rabbitmq: ${title}`, async () => {
    const queue = crypto.randomUUID();
    const bq = new BabelQueue(rabbitmq(broker().url));
    await publishBodies(bq, `${queue}.dlq`, deadLetterBodies(2, queue)).finally(() => bq.close());
    const connection = await amqp.connect(broker().url);
    await run(queue, `${queue}.dlq`, await connection.createChannel())
      .finally(() => connection.close());
  }, { ignore });
}

testWithDeadLetters(
  "if a worker holds a message, the CLI, the inspector and exportMessages() warn of incomplete results",
  async (queue, dlq, otherChannel) => {
    const run = (line: string): Promise<Ran> =>
      runBq([...line.split(" "), dlq, "--receive", "--url", broker().url]);
    const browseWarning = /Possibly incomplete: .* the queue's worker is holding/;
    const planWarning = /This plan may be incomplete: .*the worker on/;

    // Without a worker, the export only explains the side effects of browsing.
    const { stderr } = assertExitCode(await run("export"));
    assert.match(stderr, /receives each message.*'CC'.*time to live/);
    assert.doesNotMatch(stderr, /complete/);

    // A consumer holds one of the two dead letters.
    await otherChannel.prefetch(1);
    await new Promise((held) => void otherChannel.consume(dlq, held));

    // Every command warns, but only the export also has a non-zero exit code.
    assert.match(assertExitCode(await run("export"), 3).stderr, browseWarning);
    for (const line of ["peek", "dlq ls", "dlq groups", "dlq show"]) {
      assert.match(assertExitCode(await run(line)).stderr, browseWarning, line);
    }
    const [{ count, warnings }] = valuesIn(assertExitCode(await run("dlq drop --dry-run --json")));
    assert.equal(count, 1);
    assertFaults(warnings, planWarning);

    // The inspector's pages warn too, and `exportMessages()` emits a warning event.
    const clientWarnings: string[] = [];
    const visit = new Visit({}, rabbitmq(broker().url), {
      onEvent: (event) => {
        if (event.type === "warning") clientWarnings.push(event.message);
      },
    });
    try {
      for (const page of ["messages", "causes"]) {
        assert.match(
          visibleText(await visit.post(`/${page}?queue=${queue}&dead=true`)),
          browseWarning,
          page,
        );
      }
      assert.match(
        visibleText(await visit.post(`/plan?queue=${queue}`, { action: "redrive" })),
        planWarning,
      );
      await Array.fromAsync(exportMessages(visit.bq, dlq, { receive: true }));
      assertFaults(clientWarnings, /the export may be incomplete/);
    } finally {
      await visit.bq.close();
    }
  },
);

/** A client that counts its waits for the lock, on a clock that a test can set ahead. */
class Operator {
  lockWaits = 0;
  aheadMs = 0;
  readonly warnings: string[] = [];
  readonly bq: BabelQueue = new BabelQueue(rabbitmq(broker().url), {
    clock: {
      ...systemClock,
      elapsed: () => systemClock.elapsed() + this.aheadMs,
      sleep: (ms, signal) => {
        // The transport tries to take the lock every 100 ms.
        if (ms === 100) this.lockWaits++;
        return systemClock.sleep(ms, signal);
      },
    },
    onEvent: (event) => {
      if (event.type === "warning") this.warnings.push(event.message);
    },
  });
}

const REDRIVE_CASES: readonly { what: string; options: RedriveOptions }[] = [
  { what: "with default options", options: {} },
  { what: "with 'select'", options: { select: () => true } },
  { what: "with 'dryRun'", options: { dryRun: true } },
];
for (const { what, options } of REDRIVE_CASES) {
  testWithDeadLetters(
    `redrive() ${what} waits for the lock, and holds it until it has finished`,
    async (_, dlq, otherChannel) => {
      const operator = new Operator();
      const admin = await Admin.open(broker().url);
      const isLockFree = (): Promise<boolean> =>
        admin.matches(`${dlq}.turn`, { exclusive: true, durable: false });
      try {
        await otherChannel.assertQueue(`${dlq}.turn`, { exclusive: true, durable: false });
        const lockFreeAtProgress: boolean[] = [];
        const onProgress = async (): Promise<void> =>
          void lockFreeAtProgress.push(await isLockFree());
        const running = redrive(operator.bq, dlq, { ...options, onProgress });
        await eventually(() => operator.lockWaits >= 3);
        assert.equal(await admin.count(dlq), 2);
        assert.deepEqual(lockFreeAtProgress, []);

        // The other connection releases the lock.
        await otherChannel.deleteQueue(`${dlq}.turn`);
        assert.equal((await running).items.length, 2);
        assert.deepEqual(lockFreeAtProgress, [false, false]);
        assert.equal(await isLockFree(), true);
        assert.deepEqual(operator.warnings, []);
      } finally {
        await Promise.all([operator.bq.close(), admin.close()]);
      }
    },
  );
}

testWithDeadLetters(
  "after waiting a minute for the lock, redrive() rejects with 'select', and otherwise warns and continues",
  async (_, dlq, otherChannel) => {
    const operator = new Operator();
    const redrivePastLockTimeout = async (options: RedriveOptions): Promise<RedriveResult> => {
      operator.lockWaits = 0;
      const running = redrive(operator.bq, dlq, options);
      await eventually(() => operator.lockWaits >= 2);
      operator.aheadMs += 60_000;
      return await running;
    };
    try {
      await otherChannel.assertQueue(`${dlq}.turn`, { exclusive: true, durable: false });
      await assert.rejects(
        redrivePastLockTimeout({ select: () => true }),
        /waiting for the lock .*, which another operator holds, or another operation of this program/,
      );
      assert.equal((await redrivePastLockTimeout({})).redriven, 2);
      assertFaults(operator.warnings, /is continuing without the lock/);
    } finally {
      await operator.bq.close();
    }
  },
);

test("rabbitmq: exportMessages() warns if the queue's name is too long for a lock", async () => {
  const { bq, warnings } = new Operator();
  // With the suffix `.turn`, the name exceeds AMQP's limit of 255 bytes.
  const lines = exportMessages(bq, crypto.randomUUID().padEnd(252, "x"), { receive: true });
  await Array.fromAsync(lines).finally(() => bq.close());
  assertFaults(warnings, /cannot be locked .* its name is too long/);
}, { ignore });
