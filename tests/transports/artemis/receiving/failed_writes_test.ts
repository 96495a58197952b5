/**
 * Copies that the broker does not take: the original stays, uncounted, and nothing is lost or doubled.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN, sampleBodyWith } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, nativeText, withFixture } from "../fixture.ts";

const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true }));

function live(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

const NOTHING = { ready: 0, delayed: 0, inFlight: 0 };

/** Why the worker writes a copy: where it comes from decides neither how it fails nor what follows. */
const COPIES: readonly { title: string; body: string; options: BabelQueueOptions }[] = [
  { title: "a delayed retry", body: SAMPLE_BODY, options: { retry: { baseMs: 50 } } },
  {
    title: "a retry of a body that counts more than the broker",
    body: sampleBodyWith({ attempts: '"attempts":1' }),
    options: { retry: { baseMs: 0 } },
  },
  {
    title: "a delayed release of an unknown URN",
    body: sampleBodyWith({ job: '"job":"urn:babel:unknown"' }),
    options: { onUnknownUrn: "release", unknownUrnReleaseDelayMs: 50 },
  },
];

for (const { title, body, options } of COPIES) {
  // Contract: X16.
  live(
    `${title} whose copy is refused stays with the worker, and returns uncounted`,
    async (fixture) => {
      await fixture.peer.send(fixture.queue, { body });
      await fixture.forbidSending();
      const { bq, seen } = fixture.client({ maxAttempts: 5, ...options });
      let runs = 0;
      bq.handle(SAMPLE_URN, () => {
        runs++;
        throw new Error("fails");
      });
      const run = bq.run();
      await eventually(() => seen.of("writeFailed").length >= 2);
      const { message: why } = seen.of("writeFailed")[0]!.error;
      assert.match(why, /Cannot write a copy of a message.*permission/);
      await bq.close();
      await run;
      assert.ok(runs <= 1, "the handler ran again");
      assert.equal(seen.of("returned").length, 1);
      const [message = {}] = await fixture.peer.receive(fixture.queue);
      assert.deepEqual([message.body, message.delivery_count ?? 0], [body, 0]);
      const transport = await fixture.transport();
      await eventually(async () => assert.deepEqual(await transport.size(fixture.queue), NOTHING));
    },
  );
}

live(
  "a delayed retry for which its address has no room stays with the worker, and returns uncounted",
  async (fixture) => {
    const queue = `full.${fixture.queue}`;
    const bodies = [1, 2, 3].map((n) => sampleBodyWith({ data: `"data":{"n":${n}}` }));
    for (const body of bodies) await fixture.peer.send(queue, { body });
    // The wait for credit is the same one, but short: it never comes while the address is full.
    const sleep: typeof systemClock.sleep = (ms, signal) =>
      systemClock.sleep(ms === 20_000 ? 500 : ms, signal);
    const clock = { ...systemClock, sleep };
    const { bq, seen } = fixture.client({ queue, clock, maxAttempts: 5, retry: { baseMs: 50 } });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("fails");
    });
    const run = bq.run({ concurrency: 1 });
    await eventually(() => seen.of("writeFailed").length >= 2);
    await bq.stop();
    await run;
    const back = await fixture.peer.receive(queue, bodies.length);
    assert.deepEqual(back.map(nativeText).sort(), bodies);
    assert.deepEqual(back.map((message) => message.delivery_count ?? 0), [0, 0, 0]);
    // Its link has credit again. What was given up is not sent with what comes after it.
    await bq.publish(SAMPLE_URN, {});
    const transport = await fixture.transport();
    await eventually(async () => {
      assert.deepEqual(await transport.size(queue), { ...NOTHING, ready: 1 });
    });
  },
);
