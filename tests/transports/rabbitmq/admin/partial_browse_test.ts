/**
 * Tests that a `bq` command that needs only the first few dead letters does not read the entire
 * queue (`features/redrive/head.ts`), on RabbitMQ 3 and 4.
 *
 * RabbitMQ cannot browse, so a command _holds_ up to 1,000 messages unacknowledged, and then
 * requeues them. If it reads more, or if a requeue could reach a quorum queue's delivery limit, it
 * republishes them at the end of the queue instead. Each queue starts with the ids `m0` to `m1199`.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { rabbitmq } from "@bq/rabbitmq";
import amqp from "amqplib";
import { assertExitCode, runBq, valuesIn } from "../../../cli/command.ts";
import { deadLetterBodies, publishBodies } from "../../../features/operations/records.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";

const SERVERS = await Promise.all(([4, 3] as const).map(async (version) => {
  const ignore = await absentRabbitmq({ version });
  return { version, ignore, broker: brokerOfFile(ignore, () => startRabbitmq({ version })) };
}));
const QUEUE_LENGTH = 1_200;
const ENTIRE_QUEUE_NOTICE = /reads the entire queue .* up to 1,200 messages/;
const REORDER_WARNING = /the order of .* has changed/;

/** Returns consecutive message ids. `to` is exclusive. */
const idRange = (from: number, to: number): string[] =>
  Array.from({ length: to - from }, (_, n) => `m${from + n}`);

interface FilledQueue {
  readonly version: number;
  /** Runs a `bq` command, in which `Q` stands for the queue's name. */
  run(line: string): Promise<{ readonly ids: unknown[]; readonly stderr: string }>;
  /** Empties the queue, and returns its ids in order. */
  drain(): Promise<string[]>;
}

/** Registers a test for each RabbitMQ version, on a queue with this name suffix and arguments. */
function testEachVersion(
  title: string,
  { suffix, args = {} }: { suffix: string; args?: Record<string, unknown> },
  work: (queue: FilledQueue) => Promise<void>,
): void {
  for (const { version, ignore, broker } of SERVERS) {
    test(`rabbitmq ${version}: ${title}`, async () => {
      const workQueue = crypto.randomUUID();
      const queue = workQueue + suffix;
      const connection = await amqp.connect(broker().url);
      try {
        const channel = await connection.createChannel();
        await channel.assertQueue(queue, { durable: true, arguments: args });
        const bq = new BabelQueue(rabbitmq(broker().url));
        await publishBodies(bq, queue, deadLetterBodies(QUEUE_LENGTH, workQueue)).finally(() =>
          bq.close()
        );
        await work({
          version,
          async run(line) {
            const words = line.replace("Q", queue).split(" ");
            const result = assertExitCode(
              await runBq([...words, "--receive", "--json", "--url", broker().url]),
            );
            return { ids: valuesIn(result).map(({ id }) => id), stderr: result.stderr };
          },
          async drain() {
            const { messageCount } = await channel.checkQueue(queue);
            const found: string[] = [];
            await new Promise((done) =>
              void channel.consume(queue, (message) => {
                found.push(JSON.parse(`${message!.content}`).meta.id);
                if (found.length === messageCount) done(0);
              }, { noAck: true })
            );
            return found;
          },
        });
      } finally {
        await connection.close();
      }
    }, { ignore });
  }
}

testEachVersion(
  "commands that read the first dead letters of a classic queue keep its order, and print no notice",
  { suffix: ".dlq" },
  async (queue) => {
    const commands = [
      { line: "dlq ls Q --max 20", shownIds: idRange(0, 20) },
      { line: "dlq show Q", shownIds: ["m0"] },
      { line: "dlq show Q m130", shownIds: ["m130"] },
      // A redrive prints one result, which has no id.
      { line: "dlq redrive Q --max 5 --yes", shownIds: [undefined] },
      { line: "dlq redrive Q m130 --max 1 --yes", shownIds: [undefined] },
    ];
    for (const { line, shownIds } of commands) {
      const result = await queue.run(line);
      assert.deepEqual({ line, ids: result.ids }, { line, ids: shownIds });
      assert.doesNotMatch(
        result.stderr,
        /reads the entire queue|has changed/,
        `${line}: ${result.stderr}`,
      );
    }

    // Grouping does read the entire queue, from which the redrives have removed 5 + 1 messages.
    assert.match((await queue.run("dlq groups Q")).stderr, /entire queue .* up to 1,194 messages/);
    assert.deepEqual(await queue.drain(), [...idRange(5, 130), ...idRange(131, QUEUE_LENGTH)]);
  },
);

for (const limit of [undefined, 1]) {
  const args = { "x-queue-type": "quorum", ...(limit && { "x-delivery-limit": limit }) };
  const what = limit === undefined ? "default settings" : `a delivery limit of ${limit}`;
  testEachVersion(
    `browsing a quorum queue with ${what} loses no message, and warns of reordering`,
    { suffix: ".dlq", args },
    async (queue) => {
      const firstRedrive = await queue.run("dlq redrive Q --max 5 --yes");
      assert.doesNotMatch(firstRedrive.stderr, /reads the entire queue|has changed/);
      assert.deepEqual((await queue.run("dlq ls Q --max 20")).ids, idRange(5, 25));

      // `dlq ls` has requeued m5 to m24 once, so the next commands republish them at the end.
      const show = await queue.run("dlq show Q");
      // RabbitMQ 3 shuffles the messages that it takes back.
      const shuffles = queue.version === 3;
      const possibleIds = shuffles ? idRange(5, 25) : ["m5"];
      assert.ok(possibleIds.includes(show.ids[0] as string), `'dlq show' printed ${show.ids[0]}`);
      const secondRedrive = await queue.run("dlq redrive Q --max 5 --yes");
      assert.doesNotMatch(show.stderr + secondRedrive.stderr, /reads the entire queue/);
      assert.match(show.stderr, REORDER_WARNING);
      assert.match(secondRedrive.stderr, REORDER_WARNING);

      // The second redrive skipped the requeued messages, and moved m25 to m29.
      const found = await queue.drain();
      if (shuffles) {
        const republished = found.splice(-20);
        republished.sort((a, b) => Number(a.slice(1)) - Number(b.slice(1)));
        found.push(...republished);
      }
      assert.deepEqual(found, [...idRange(30, QUEUE_LENGTH), ...idRange(5, 25)]);
    },
  );
}

testEachVersion(
  "'dlq show' of a message after the first 1,000 announces a full read, and warns of reordering",
  { suffix: ".dlq" },
  async (queue) => {
    const { stderr } = await queue.run("dlq show Q m1050");
    assert.match(stderr, ENTIRE_QUEUE_NOTICE);
    assert.match(stderr, REORDER_WARNING);
    // The command reads batches of 100, and stops after the batch that contains m1050.
    assert.deepEqual(await queue.drain(), [...idRange(1_100, QUEUE_LENGTH), ...idRange(0, 1_100)]);
  },
);

testEachVersion(
  "'peek' on a work queue announces a full read with the message count, and keeps the order",
  { suffix: "" },
  async (queue) => {
    assert.match((await queue.run("peek Q --max 1")).stderr, ENTIRE_QUEUE_NOTICE);
    assert.deepEqual(await queue.drain(), idRange(0, QUEUE_LENGTH));
  },
);
