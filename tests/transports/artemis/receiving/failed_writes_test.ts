/**
 * Tests that no message is lost or duplicated if the broker refuses its copy
 * (`transports/artemis/subscription.ts`).
 *
 * To delay or change a message, a worker publishes a _copy_ and acknowledges the original. If that
 * publish fails, the worker keeps the original and retries the publish. When the worker stops, it
 * requeues the original _uncounted_: without raising the broker's delivery count.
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

function brokerTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

const EMPTY_QUEUE = { ready: 0, delayed: 0, inFlight: 0 };

/** The situations in which a worker publishes a copy. A refusal has the same result in each. */
const COPY_CASES: readonly { title: string; body: string; options: BabelQueueOptions }[] = [
  { title: "a delayed retry", body: SAMPLE_BODY, options: { retry: { baseMs: 50 } } },
  {
    title: "a retry whose body has more attempts than the broker counted",
    body: sampleBodyWith({ attempts: '"attempts":1' }),
    options: { retry: { baseMs: 0 } },
  },
  {
    title: "a delayed release of an unknown URN",
    body: sampleBodyWith({ job: '"job":"urn:babel:unknown"' }),
    options: { onUnknownUrn: "release", unknownUrnReleaseDelayMs: 50 },
  },
];

for (const { title, body, options } of COPY_CASES) {
  // Contract: X16.
  brokerTest(
    `${title} stays in the worker if its copy is refused, and close() requeues it uncounted`,
    async (fixture) => {
      await fixture.peer.send(fixture.queue, { body });
      await fixture.forbidSending();
      const { bq, seen } = fixture.client({ maxAttempts: 5, ...options });
      let handlerCalls = 0;
      bq.handle(SAMPLE_URN, () => {
        handlerCalls++;
        throw new Error("fails");
      });
      const running = bq.run();
      await eventually(() => seen.of("writeFailed").length >= 2);
      const { message: errorMessage } = seen.of("writeFailed")[0]!.error;
      assert.match(errorMessage, /Cannot write a copy of a message.*permission/);

      await bq.close();
      await running;
      assert.ok(handlerCalls <= 1, `the handler ran ${handlerCalls} times`);
      assert.equal(seen.of("returned").length, 1);
      const [message = {}] = await fixture.peer.receive(fixture.queue);
      assert.equal(message.body, body);
      assert.equal(message.delivery_count ?? 0, 0);
      const transport = await fixture.transport();
      await eventually(async () =>
        assert.deepEqual(await transport.size(fixture.queue), EMPTY_QUEUE)
      );
    },
  );
}

brokerTest(
  "a delayed retry stays in the worker if its address is full, and stop() requeues it uncounted",
  async (fixture) => {
    // On the test broker, an address named `full.*` is full at three messages.
    const queue = `full.${fixture.queue}`;
    const bodies = [1, 2, 3].map((n) => sampleBodyWith({ data: `"data":{"n":${n}}` }));
    for (const body of bodies) await fixture.peer.send(queue, { body });
    // A full address gives no send credit, so each write times out. Shorten that 20 s timeout.
    const sleep: typeof systemClock.sleep = (ms, signal) =>
      systemClock.sleep(ms === 20_000 ? 500 : ms, signal);
    const clock = { ...systemClock, sleep };
    const { bq, seen } = fixture.client({ queue, clock, maxAttempts: 5, retry: { baseMs: 50 } });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("fails");
    });
    const running = bq.run({ concurrency: 1 });
    await eventually(() => seen.of("writeFailed").length >= 2);

    await bq.stop();
    await running;
    const requeued = await fixture.peer.receive(queue, bodies.length);
    assert.deepEqual(requeued.map(nativeText).sort(), bodies);
    assert.deepEqual(requeued.map((message) => message.delivery_count ?? 0), [0, 0, 0]);

    // The sender has credit again. The abandoned copies must not go out with the next publish.
    await bq.publish(SAMPLE_URN, {});
    const transport = await fixture.transport();
    await eventually(async () => {
      assert.deepEqual(await transport.size(queue), { ...EMPTY_QUEUE, ready: 1 });
    });
  },
);
