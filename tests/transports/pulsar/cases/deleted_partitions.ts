/**
 * A partitioned topic that is deleted, or created again, under its producers and workers.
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
/** A partition that is missing is noticed within this interval. */
const WATCHFUL = { keepAliveMs: 4_000 };

/** Deletes a topic, and creates it again unless `partitions` is 0. */
async function replace({ place }: Fixture, queue: string, partitions: number): Promise<void> {
  const path = `${topicPath(queue)}/partitions`;
  // A client that reconnects during the deletion can make it fail.
  await eventually(async () => void await callAdminApi(place, "DELETE", `${path}?force=true`));
  if (partitions > 0) await callAdminApi(place, "PUT", path, partitions);
}

/** A publish may fail while the topic is replaced. Only a confirmed one must arrive. */
async function publishAll(bq: BabelQueue): Promise<void> {
  for (const n of NUMBERS) await eventually(async () => void await bq.publish(SAMPLE_URN, { n }));
}

/** The numbers that a new reader of a queue finds. */
async function numbersOn(fixture: Fixture, queue: string): Promise<Set<number>> {
  const messages = await Array.fromAsync((await fixture.transport()).peek(queue));
  return new Set(messages.map(({ body }) => JSON.parse(new TextDecoder().decode(body)).data.n));
}

for (const partitions of [0, 2, 4]) {
  const change = partitions === 0 ? "is deleted" : `comes back with ${partitions}`;

  it(`no dead letter is lost when their topic of 3 partitions ${change}`, async (fixture) => {
    await fixture.createSubscription();
    await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.dead)}/partitions`, 3);
    const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 1 }, WATCHFUL);
    void bq.handle(SAMPLE_URN, () => Promise.reject(new Error("fails"))).run();
    await bq.publish(SAMPLE_URN, { n: 0 });
    await eventually(() => seen.of("deadLettered").length === 1);
    await replace(fixture, fixture.dead, partitions);
    await publishAll(bq);
    await eventually(() => seen.of("deadLettered").length > NUMBERS.length);
    assert.deepEqual(await numbersOn(fixture, fixture.dead), new Set(NUMBERS));
  });

  it(`no publish is lost when its topic of 3 partitions ${change}`, async (fixture) => {
    await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/partitions`, 3);
    const publishers = [fixture.client({}, WATCHFUL).bq, fixture.client({}, WATCHFUL).bq];
    for (const bq of publishers) await bq.publish(SAMPLE_URN, { n: 0 });
    await replace(fixture, fixture.queue, partitions);
    // The second publisher does not write the first entry of a ledger.
    for (const n of NUMBERS) {
      await eventually(async () => void await publishers[n % 2]!.publish(SAMPLE_URN, { n }));
    }
    assert.deepEqual(await numbersOn(fixture, fixture.queue), new Set(NUMBERS));
  });

  it(`no retry is lost when its topic of 3 partitions ${change}`, async (fixture) => {
    await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/partitions`, 3);
    const { bq } = fixture.client({ maxAttempts: 3 }, WATCHFUL);
    const retried = new Set<unknown>();
    bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
      if (attempt === 1) throw new Error("fails");
      retried.add(n);
    });
    void bq.run();
    await bq.publish(SAMPLE_URN, { n: 0 });
    await eventually(() => retried.has(0));
    await replace(fixture, fixture.queue, partitions);
    await publishAll(bq);
    await eventually(() => NUMBERS.every((n) => retried.has(n)));
  });
}

it("an idle worker follows a topic that comes back with more partitions", async (fixture) => {
  const path = topicPath(fixture.queue);
  await callAdminApi(fixture.place, "PUT", `${path}/partitions`, 3);
  const { bq } = fixture.client({}, WATCHFUL);
  const handled = new Set<unknown>();
  void bq.handle(SAMPLE_URN, ({ n }) => void handled.add(n)).run();
  await bq.publish(SAMPLE_URN, { n: 0 });
  await eventually(() => handled.has(0));
  await replace(fixture, fixture.queue, 4);
  await publishAll(fixture.client().bq);
  await eventually(() => NUMBERS.every((n) => handled.has(n)));
});

it("an idle worker follows a partitioned topic that is deleted", async (fixture) => {
  await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/partitions`, 3);
  const { bq, seen } = fixture.client({}, WATCHFUL);
  const handled = new Set<unknown>();
  void bq.handle(SAMPLE_URN, ({ n }) => void handled.add(n)).run();
  await bq.publish(SAMPLE_URN, { n: 0 });
  await eventually(() => handled.has(0));
  await replace(fixture, fixture.queue, 0);
  await publishAll(fixture.client().bq);
  await eventually(() => NUMBERS.every((n) => handled.has(n)));
  const warning = seen.of("warning").find(({ code }) => code === "topic");
  assert.match(warning?.message ?? "", /and its 3 partitions were deleted/);
});
