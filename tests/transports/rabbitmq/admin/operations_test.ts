/**
 * Every operation on RabbitMQ.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { testBesideOthers } from "../../../features/operations/beside_others.ts";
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
import { assertExitCode, type Ran, runBq as command, valuesIn } from "../../../cli/command.ts";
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
    `rabbitmq, ${type}: x-death, properties and typed headers outlast a look and an undo`,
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
        const next = (): Promise<amqp.GetMessage> =>
          eventually(async () => await channel.get(queue) || assert.fail("no message"));
        channel.reject(await next(), false);
        await eventually(async () => assert.equal((await channel.checkQueue(dlq)).messageCount, 1));
        await undoAndRedrive(rabbitmq(broker().url), dlq, queue, "rejected");
        const { priority, replyTo, headers: { shard, route, tags, blob, ...others } = {} } =
          (await next()).properties;
        assert.deepEqual([priority, replyTo, { shard, route, tags, blob }], [
          9,
          "answers",
          headers,
        ]);
        assert.ok(!("x-death" in others));
      } finally {
        await connection.close();
      }
    },
    { ignore },
  );
}

test("rabbitmq: an export says that a worker may hold more", async () => {
  const bq = new BabelQueue(rabbitmq(broker().url));
  const connection = await amqp.connect(broker().url);
  try {
    const queue = crypto.randomUUID();
    await publishBodies(bq, queue, [redrivenBody("a"), redrivenBody("b")]);
    const heard: number[] = [];
    const options = { receive: true, onUnsure: (workers: number) => heard.push(workers) };
    assert.equal((await Array.fromAsync(exportMessages(bq, queue, options))).length, 2);
    assert.deepEqual(heard, []);
    const channel = await connection.createChannel();
    await channel.prefetch(1);
    await new Promise((held) => void channel.consume(queue, held));
    assert.equal((await Array.fromAsync(exportMessages(bq, queue, options))).length, 1);
    assert.deepEqual(heard, [1]);
  } finally {
    await Promise.all([bq.close(), connection.close()]);
  }
}, { ignore });

test("rabbitmq: what has expired on a side queue is sent to the queue of its workers", async () => {
  const bq = new BabelQueue(rabbitmq(broker().url));
  const connection = await amqp.connect(broker().url);
  try {
    const channel = await connection.createConfirmChannel();
    const queue = crypto.randomUUID();
    const [side, parked] = [`${queue}.dlq`, `${queue}.parked`];
    await channel.assertQueue(parked, { durable: true });
    const expiring = { messageTtl: 1, deadLetterExchange: "", deadLetterRoutingKey: parked };
    await channel.assertQueue(side, { durable: true, ...expiring });
    channel.sendToQueue(side, Buffer.from(redrivenBody("a", { queue })));
    await eventually(async () => assert.equal((await channel.checkQueue(parked)).messageCount, 1));
    assert.deepEqual((await planRedrive(bq, parked, { receive: true })).targets, { [queue]: 1 });
  } finally {
    await Promise.all([bq.close(), connection.close()]);
  }
}, { ignore });

/** Runs a test on a dead-letter queue with two records, beside a channel of somebody else. */
function testBeside(
  title: string,
  run: (queue: string, dlq: string, other: amqp.Channel) => Promise<void>,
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

testBeside(
  "beside a worker, each face says that its answer may lack messages",
  async (queue, dlq, other) => {
    const run = (line: string): Promise<Ran> =>
      command([...line.split(" "), dlq, "--receive", "--url", broker().url]);
    const [look, plan] = [
      /Possibly incomplete: .* the queue's worker is holding/,
      /This plan may be incomplete: .*the worker on/,
    ];
    const { stderr } = assertExitCode(await run("export"));
    assert.match(stderr, /receives each message.*'CC'.*time to live/);
    assert.doesNotMatch(stderr, /complete/);
    await other.prefetch(1);
    await new Promise((held) => void other.consume(dlq, held));

    assert.match(assertExitCode(await run("export"), 3).stderr, look);
    for (const line of ["peek", "dlq ls", "dlq groups", "dlq show"]) {
      assert.match(assertExitCode(await run(line)).stderr, look, line);
    }
    const [{ count, warnings }] = valuesIn(assertExitCode(await run("dlq drop --dry-run --json")));
    assert.equal(count, 1);
    assertFaults(warnings, plan);

    const heard: string[] = [];
    const visit = new Visit({}, rabbitmq(broker().url), {
      onEvent: (event) => void (event.type === "warning" && heard.push(event.message)),
    });
    try {
      for (const page of ["messages", "causes"]) {
        assert.match(
          visibleText(await visit.post(`/${page}?queue=${queue}&dead=true`)),
          look,
          page,
        );
      }
      assert.match(
        visibleText(await visit.post(`/plan?queue=${queue}`, { action: "redrive" })),
        plan,
      );
      await Array.fromAsync(exportMessages(visit.bq, dlq, { receive: true }));
      assertFaults(heard, /the export may be incomplete/);
    } finally {
      await visit.bq.close();
    }
  },
);

/** A client that counts its waits for a turn, on a clock that a test can set ahead. */
class Operator {
  waits = 0;
  aheadMs = 0;
  readonly warnings: string[] = [];
  readonly bq: BabelQueue = new BabelQueue(rabbitmq(broker().url), {
    clock: {
      ...systemClock,
      elapsed: () => systemClock.elapsed() + this.aheadMs,
      sleep: (ms, signal) => {
        if (ms === 100) this.waits++;
        return systemClock.sleep(ms, signal);
      },
    },
    onEvent: (event) => void (event.type === "warning" && this.warnings.push(event.message)),
  });
}

const RUNS = { plain: {}, "with select": { select: () => true }, dry: { dryRun: true } };
for (const [kind, options] of Object.entries(RUNS)) {
  testBeside(
    `redrive(), ${kind}, waits for its turn and holds it to its end`,
    async (_, dlq, other) => {
      const [operator, admin] = [new Operator(), await Admin.open(broker().url)];
      const isFree = (): Promise<boolean> =>
        admin.matches(`${dlq}.turn`, { exclusive: true, durable: false });
      try {
        await other.assertQueue(`${dlq}.turn`, { exclusive: true, durable: false });
        const free: boolean[] = [];
        const onProgress = async (): Promise<void> => void free.push(await isFree());
        const running = redrive(operator.bq, dlq, { ...options, onProgress });
        await eventually(() => operator.waits >= 3);
        assert.deepEqual([await admin.count(dlq), free], [2, []]);
        await other.deleteQueue(`${dlq}.turn`);
        assert.equal((await running).items.length, 2);
        assert.deepEqual([free, await isFree(), operator.warnings], [[false, false], true, []]);
      } finally {
        await Promise.all([operator.bq.close(), admin.close()]);
      }
    },
  );
}

testBeside(
  "after a minute without its turn, redrive() with select fails, and a plain one warns",
  async (_, dlq, other) => {
    const operator = new Operator();
    const late = async (options: RedriveOptions): Promise<RedriveResult> => {
      operator.waits = 0;
      const running = redrive(operator.bq, dlq, options);
      await eventually(() => operator.waits >= 2);
      operator.aheadMs += 60_000;
      return await running;
    };
    try {
      await other.assertQueue(`${dlq}.turn`, { exclusive: true, durable: false });
      await assert.rejects(
        late({ select: () => true }),
        /waiting for the lock .*, which another operator holds/,
      );
      assert.equal((await late({})).redriven, 2);
      assertFaults(operator.warnings, /is continuing without the lock/);
    } finally {
      await operator.bq.close();
    }
  },
);

test("rabbitmq: a look that cannot take turns warns", async () => {
  const { bq, warnings } = new Operator();
  const lines = exportMessages(bq, crypto.randomUUID().padEnd(252, "x"), { receive: true });
  await Array.fromAsync(lines).finally(() => bq.close());
  assertFaults(warnings, /cannot be locked .* its name is too long/);
}, { ignore });
