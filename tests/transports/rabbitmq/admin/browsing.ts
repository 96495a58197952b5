/**
 * Helpers for the tests that browse a RabbitMQ queue and then check what is left on it.
 *
 * @module
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import type { BabelQueue, BabelQueueOptions } from "@bq/core";
import type { RabbitmqOptions } from "@bq/rabbitmq";
import type { GetMessage } from "amqplib";
import { redrivenBody } from "../../../features/operations/records.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { eventually, IS_SHORT_RUN, test } from "../../../fixtures/harness.ts";
import { bodyOf, type Fixture, withFixture } from "../fixture.ts";

export const QUORUM = { "x-queue-type": "quorum" };

/** Returns the ids `m0`, `m1` and so on. */
export function idsUpTo(count: number): string[] {
  return Array.from({ length: count }, (_, n) => `m${n}`);
}

/** Returns a function that registers a test on RabbitMQ 4 and, except in the short run, on 3. */
export async function testerOfEachVersion(): Promise<
  (title: string, run: (fixture: Fixture) => Promise<void>) => void
> {
  const versions = IS_SHORT_RUN ? [4] : [4, 3];
  const servers = await Promise.all(versions.map(async (version) => {
    const options = version === 3 ? { version: 3 } as const : {};
    const ignore = await absentRabbitmq(options);
    return { version, ignore, broker: brokerOfFile(ignore, () => startRabbitmq(options)) };
  }));
  return (title, run) => {
    for (const { version, ignore, broker } of servers) {
      test(`rabbitmq ${version}: ${title}`, () => withFixture(broker(), run), { ignore });
    }
  };
}

/** Publishes a message for each id. The first `urgentCount` have priority 9, the others none. */
export async function publish(
  { admin, queue }: Pick<Fixture, "admin" | "queue">,
  ids: readonly string[],
  urgentCount: number = 0,
): Promise<void> {
  const channel = await admin.channel();
  for (const [index, id] of ids.entries()) {
    const properties = index < urgentCount ? { priority: 9 } : {};
    channel.sendToQueue(queue, Buffer.from(redrivenBody(id)), properties);
  }
  await eventually(async () => assert.equal(await admin.count(queue), ids.length));
}

/** Creates a client, and collects the texts of its warnings. */
export function operatorOf(
  fixture: Fixture,
  transportOptions: RabbitmqOptions = {},
  options: BabelQueueOptions = {},
): { bq: BabelQueue; warnings: string[] } {
  const warnings: string[] = [];
  const { bq } = fixture.client({
    ...options,
    onEvent: (event) => {
      if (event.type === "warning") warnings.push(event.message);
    },
  }, fixture.transport(transportOptions));
  return { bq, warnings };
}

/** Empties the queue, and asserts that it had exactly these ids, none of them redelivered. */
export async function assertLeftFresh(
  { admin, queue }: Pick<Fixture, "admin" | "queue">,
  ids: readonly string[],
): Promise<void> {
  await eventually(async () => assert.equal(await admin.count(queue), ids.length));
  const messages: GetMessage[] = [];
  while (messages.length < ids.length) messages.push(await admin.take(queue));
  assert.deepEqual(messages.map(idOf).toSorted(), ids.toSorted());
  assert.deepEqual(messages.filter(({ fields }) => fields.redelivered).map(idOf), []);
}

function idOf(message: GetMessage): string {
  return JSON.parse(bodyOf(message)).meta.id;
}
