/**
 * Tests which workers `statuses()` expects and counts (`features/operations/status/`): those of the
 * client's consumer group, and none on a shared dead-letter queue.
 *
 * @module
 * @level unit
 */

import { type BabelQueue, memory } from "@bq/core";
import { diagnose, statuses } from "@bq/core/operations";
import type { Transport } from "@bq/core/transport";
import { kafka } from "@bq/kafka";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import {
  BROKERS,
  type Fixture,
  HOUR,
  SECOND,
  start,
  URN,
  withFixture,
} from "../companion/fixture.ts";

/** Creates a client that names its group as Kafka does. It has its own copy of `orders`. */
function clientInGroup(fixture: Fixture, groupId?: string): BabelQueue {
  const { forTools, forCompanion } = kafka("kafka://127.0.0.1:1", groupId ? { groupId } : {});
  const transport: Transport = {
    ...memory(),
    forTools: { groups: forTools!.groups!, location: forTools!.location! },
    forCompanion: { copyFor: forCompanion!.copyFor! },
  };
  const retry = { baseMs: SECOND, maxMs: SECOND };
  return fixture.client({ queue: "orders", maxAttempts: 100, retry }, () => transport).bq;
}

async function statusOf(bq: BabelQueue, queue: string): Promise<string> {
  const [row] = await statuses(bq, { queues: [queue] });
  return `${row!.status.label}. ${row!.status.reason}`;
}

for (
  const { what, group, hasMessage, expected } of [
    { what: "a group with a message", group: "billing", hasMessage: true, expected: /^no worker/ },
    { what: "a group with one worker", group: "mail", hasMessage: false, expected: /\. 1 worker,/ },
    { what: "an unused group", group: "dashboard", hasMessage: false, expected: /\. 3 workers,/ },
    { what: "no named group", group: undefined, hasMessage: true, expected: /\. 3 workers,/ },
  ]
) {
  test(`with three workers in two groups, the status in ${what} matches ${expected}`, () =>
    withFixture(BROKERS.kafka, async (fixture) => {
      for (const workerGroup of ["mail", "shipping", "shipping"]) {
        await start(clientInGroup(fixture, workerGroup).handle(URN, () => {}), fixture.clock);
      }
      await fixture.clock.advance(10 * SECOND);
      const tool = clientInGroup(fixture, group);
      if (hasMessage) await tool.publish(URN, {});

      assert.match(await statusOf(tool, "orders"), expected);
    }));
}

test("one message that keeps failing in another group does not make the queue failing", () =>
  withFixture(BROKERS.kafka, async (fixture) => {
    const mail = clientInGroup(fixture, "mail").handle(URN, () => {});
    const shipping = clientInGroup(fixture, "shipping")
      .handle(URN, () => Promise.reject(new Error("no such address")));
    for (const worker of [mail, shipping]) await start(worker, fixture.clock);
    await shipping.publish(URN, {});
    await fixture.clock.advance(60 * SECOND);

    const [row] = await statuses(mail, { queues: ["orders"] });

    assert.ok(row!.perMinute!.failed >= 10, `${row!.perMinute!.failed} failures per minute`);
    assert.equal(row!.status.condition, undefined);
  }));

for (const hasCompanion of [true, false]) {
  const suffix = hasCompanion ? "with a companion" : "without a companion";
  test(`a shared dead-letter queue with old letters is idle, ${suffix}`, () =>
    withFixture(BROKERS.redis, async ({ client, clock }) => {
      const deadLetter = { queue: "failed" };
      const { bq } = client({ deadLetter, ...(!hasCompanion && { companion: false }) });
      await bq.publish(URN, {}, { queue: "failed" });
      // In a work queue, a message of this age would be a backlog.
      await clock.advance(HOUR);

      assert.match(await statusOf(bq, "failed"), /^idle\./);
      const warnings = (await diagnose(bq)).filter(({ level, queue }) => queue && level !== "ok");
      assert.deepEqual(warnings.map(({ check }) => check), ["deadLetters"]);
    }));
}

test("a shared dead-letter queue that has a worker gets the status of a work queue", () =>
  withFixture(BROKERS.redis, async ({ client, clock }) => {
    const { bq: archiver } = client({ queue: "failed" });
    await start(archiver.handle(URN, () => {}), clock);
    await clock.advance(10 * SECOND);

    const { bq } = client({ deadLetter: { queue: "failed" } });

    assert.match(await statusOf(bq, "failed"), /\. 1 worker,/);
  }));
