/**
 * A command that needs only the first dead letters leaves the others alone.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { rabbitmq } from "@bq/rabbitmq";
import amqp from "amqplib";
import { assertExitCode, runBq as command, valuesIn } from "../../../cli/command.ts";
import { deadLetterBodies, publishBodies } from "../../../features/operations/records.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";

const SERVERS = await Promise.all(([4, 3] as const).map(async (version) => {
  const ignore = await absentRabbitmq({ version });
  return { version, ignore, broker: brokerOfFile(ignore, () => startRabbitmq({ version })) };
}));
const LENGTH = 1_200;
const WHOLE = /reads the entire queue .* up to 1,200 messages/;
const REORDERED = /the order of .* has changed/;

const ids = (from: number, to: number): string[] =>
  Array.from({ length: to - from }, (_, n) => `m${from + n}`);

interface Scene {
  readonly version: number;
  /** Runs a command on the queue. */
  run(line: string): Promise<{ readonly ids: unknown[]; readonly stderr: string }>;
  /** Empties the queue, and returns its ids in order. */
  rest(): Promise<string[]>;
}

function testOn(
  title: string,
  suffix: string,
  args: Record<string, unknown>,
  play: (scene: Scene) => Promise<void>,
): void {
  for (const { version, ignore, broker } of SERVERS) {
    test(`rabbitmq ${version}: ${title}`, async () => {
      const home = crypto.randomUUID();
      const queue = home + suffix;
      const connection = await amqp.connect(broker().url);
      try {
        const channel = await connection.createChannel();
        await channel.assertQueue(queue, { durable: true, arguments: args });
        const bq = new BabelQueue(rabbitmq(broker().url));
        await publishBodies(bq, queue, deadLetterBodies(LENGTH, home)).finally(() => bq.close());
        await play({
          version,
          async run(line) {
            const words = line.replace("Q", queue).split(" ");
            const ran = assertExitCode(
              await command([...words, "--receive", "--json", "--url", broker().url]),
            );
            return { ids: valuesIn(ran).map(({ id }) => id), stderr: ran.stderr };
          },
          async rest() {
            const { messageCount } = await channel.checkQueue(queue);
            const found: string[] = [];
            await new Promise((done) =>
              void channel.consume(queue, (message) => {
                if (found.push(JSON.parse(`${message!.content}`).meta.id) === messageCount) done(0);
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

testOn("a classic queue gets its first dead letters back in place", ".dlq", {}, async (scene) => {
  for (
    const [line, shown] of [
      ["dlq ls Q --max 20", ids(0, 20)],
      ["dlq show Q", ["m0"]],
      ["dlq show Q m130", ["m130"]],
      ["dlq redrive Q --max 5 --yes", [undefined]],
      ["dlq redrive Q m130 --max 1 --yes", [undefined]],
    ] as const
  ) {
    const ran = await scene.run(line);
    assert.deepEqual(ran.ids, shown);
    assert.doesNotMatch(ran.stderr, /reads the entire queue|has changed/, line);
  }
  assert.match((await scene.run("dlq groups Q")).stderr, /entire queue .* up to 1,194 messages/);
  assert.deepEqual(await scene.rest(), [...ids(5, 130), ...ids(131, LENGTH)]);
});

for (const limit of [undefined, 1]) {
  const args = { "x-queue-type": "quorum", ...(limit && { "x-delivery-limit": limit }) };
  testOn(`looks lose nothing of a quorum queue, limit ${limit}`, ".dlq", args, async (scene) => {
    const first = await scene.run("dlq redrive Q --max 5 --yes");
    assert.doesNotMatch(first.stderr, /reads the entire queue|has changed/);
    assert.deepEqual((await scene.run("dlq ls Q --max 20")).ids, ids(5, 25));
    const show = await scene.run("dlq show Q");
    // RabbitMQ 3 shuffles the messages that it takes back.
    const shuffles = scene.version === 3;
    assert.ok((shuffles ? ids(5, 25) : ["m5"]).includes(show.ids[0] as string));
    const { stderr } = await scene.run("dlq redrive Q --max 5 --yes");
    assert.doesNotMatch(show.stderr + stderr, /reads the entire queue/);
    assert.match(show.stderr, REORDERED);
    assert.match(stderr, REORDERED);
    const found = await scene.rest();
    if (shuffles) found.push(...found.splice(-20).sort((a, b) => +a.slice(1) - +b.slice(1)));
    assert.deepEqual(found, [...ids(30, LENGTH), ...ids(5, 25)]);
  });
}

testOn("a look that ends far from the head says what it has done", ".dlq", {}, async (scene) => {
  const { stderr } = await scene.run("dlq show Q m1050");
  assert.match(stderr, WHOLE);
  assert.match(stderr, REORDERED);
  assert.deepEqual(await scene.rest(), [...ids(1_100, LENGTH), ...ids(0, 1_100)]);
});

testOn("a work queue keeps its order, after a notice with the count", "", {}, async (scene) => {
  assert.match((await scene.run("peek Q --max 1")).stderr, WHOLE);
  assert.deepEqual(await scene.rest(), ids(0, LENGTH));
});
