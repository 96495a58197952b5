/**
 * Tests publishers and workers whose partitioned topic is deleted or recreated
 * (`connecting/partitions.ts` and `receiving/partition_watch.ts` in `transports/pulsar`).
 *
 * After a deletion, clients silently reconnect to the old partitions, which the broker recreates as
 * topics that nobody reads. Each test connects its clients with message 0, replaces the topic, and
 * expects all of `NUMBERS` to arrive.
 *
 * `programs/native.ts` also runs these tests with the native client.
 *
 * @module
 */

import assert from "node:assert/strict";
import type { BabelQueue } from "@bq/core";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually } from "../../../fixtures/harness.ts";
import type { Fixture } from "../fixture.ts";
import { callAdminApi, topicPath } from "../peer.ts";
import { it } from "../shared_broker.ts";

const NUMBERS = [1, 2, 3, 4, 5, 6];
/** A worker polls the partition count once per `keepAliveMs`. */
const FREQUENT_CHECKS = { keepAliveMs: 4_000 };
/** If a dead letter is refused during the change, its message comes back after 30 s. */
const LONG_WAIT = { timeoutMs: 90_000 };

/** Deletes a topic of 3 partitions, and creates it again unless `partitions` is 0. */
async function replaceTopic({ place }: Fixture, queue: string, partitions: number): Promise<void> {
  const path = `${topicPath(queue)}/partitions`;
  // A client that reconnects during the deletion can make it fail.
  await eventually(async () => void await callAdminApi(place, "DELETE", `${path}?force=true`));
  if (partitions === 0) return;
  await eventually(async () => {
    try {
      await callAdminApi(place, "PUT", path, partitions);
    } catch (error) {
      // A client reconnects after about 100 ms, which recreates the old partitions. The broker
      // refuses to create the topic while they exist.
      await Promise.allSettled([0, 1, 2].map((index) => {
        return callAdminApi(place, "DELETE", `${topicPath(queue)}-partition-${index}?force=true`);
      }));
      throw error;
    }
  });
}

/** A publish may fail while the topic is replaced. Only a confirmed one must arrive. */
async function publishNumbers(bq: BabelQueue): Promise<void> {
  for (const n of NUMBERS) await eventually(async () => void await bq.publish(SAMPLE_URN, { n }));
}

/** The numbers that a new reader of a queue finds. */
async function peekNumbers(fixture: Fixture, queue: string): Promise<Set<number>> {
  const messages = await Array.fromAsync((await fixture.transport()).peek(queue));
  return new Set(messages.map(({ body }) => JSON.parse(new TextDecoder().decode(body)).data.n));
}

function assertHasAllNumbers(received: ReadonlySet<unknown>): void {
  assert.ok(NUMBERS.every((n) => received.has(n)), `received only [${[...received]}]`);
}

for (const partitions of [0, 2, 4]) {
  const change = partitions === 0 ? "is deleted" : `is recreated with ${partitions}`;

  it(`no dead letter is lost when the dead-letter topic of 3 partitions ${change}`, async (fixture) => {
    await fixture.createSubscription();
    await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.dead)}/partitions`, 3);
    const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 1 }, FREQUENT_CHECKS);
    void bq.handle(SAMPLE_URN, () => Promise.reject(new Error("fails"))).run();
    await bq.publish(SAMPLE_URN, { n: 0 });
    await eventually(() => seen.of("deadLettered").length === 1);

    await replaceTopic(fixture, fixture.dead, partitions);
    await publishNumbers(bq);
    await eventually(() => seen.of("deadLettered").length > NUMBERS.length, LONG_WAIT);
    // That count can include a repeated message, while another one still waits for its redelivery.
    await eventually(
      async () => assertHasAllNumbers(await peekNumbers(fixture, fixture.dead)),
      LONG_WAIT,
    );
  });

  it(`no publish is lost when its topic of 3 partitions ${change}`, async (fixture) => {
    await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/partitions`, 3);
    const publishers = [
      fixture.client({}, FREQUENT_CHECKS).bq,
      fixture.client({}, FREQUENT_CHECKS).bq,
    ];
    for (const bq of publishers) await bq.publish(SAMPLE_URN, { n: 0 });

    await replaceTopic(fixture, fixture.queue, partitions);
    // Alternate, so that the second publisher has to notice the change without having written the
    // first entry of a ledger (Pulsar's segment of storage).
    for (const n of NUMBERS) {
      await eventually(async () => void await publishers[n % 2]!.publish(SAMPLE_URN, { n }));
    }
    assert.deepEqual(await peekNumbers(fixture, fixture.queue), new Set(NUMBERS));
  });

  it(`no retry is lost when its topic of 3 partitions ${change}`, async (fixture) => {
    await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/partitions`, 3);
    const { bq } = fixture.client({ maxAttempts: 3 }, FREQUENT_CHECKS);
    const retried = new Set<unknown>();
    bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
      if (attempt === 1) throw new Error("fails");
      retried.add(n);
    });
    void bq.run();
    await bq.publish(SAMPLE_URN, { n: 0 });
    await eventually(() => retried.has(0));

    await replaceTopic(fixture, fixture.queue, partitions);
    await publishNumbers(bq);
    await eventually(() => assertHasAllNumbers(retried));
  });
}

it("an idle worker receives every message after its topic is recreated with more partitions", async (fixture) => {
  const path = topicPath(fixture.queue);
  await callAdminApi(fixture.place, "PUT", `${path}/partitions`, 3);
  const { bq } = fixture.client({}, FREQUENT_CHECKS);
  const handled = new Set<unknown>();
  void bq.handle(SAMPLE_URN, ({ n }) => void handled.add(n)).run();
  await bq.publish(SAMPLE_URN, { n: 0 });
  await eventually(() => handled.has(0));

  await replaceTopic(fixture, fixture.queue, 4);
  await publishNumbers(fixture.client().bq);
  await eventually(() => assertHasAllNumbers(handled));
});

it("an idle worker warns that its partitioned topic was deleted, and receives every later message", async (fixture) => {
  await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/partitions`, 3);
  const { bq, seen } = fixture.client({}, FREQUENT_CHECKS);
  const handled = new Set<unknown>();
  void bq.handle(SAMPLE_URN, ({ n }) => void handled.add(n)).run();
  await bq.publish(SAMPLE_URN, { n: 0 });
  await eventually(() => handled.has(0));

  await replaceTopic(fixture, fixture.queue, 0);
  await publishNumbers(fixture.client().bq);
  await eventually(() => assertHasAllNumbers(handled));
  const warning = seen.of("warning").find(({ code }) => code === "topic");
  assert.match(warning?.message ?? "", /and its 3 partitions were deleted/);
});
