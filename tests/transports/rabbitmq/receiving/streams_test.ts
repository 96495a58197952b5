/**
 * Tests that a worker refuses a stream (`transports/rabbitmq/receiving/push.ts`). It would skip
 * messages there, because each new consumer starts at the stream's end.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { RabbitmqOptions } from "@bq/rabbitmq";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { publishConfirmed } from "../../findings.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());

const STREAM = { "x-queue-type": "stream" };

function it(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker(), work), { ignore });
}

/** Subscribes and receives once, as a worker does. */
async function receiveOnce({ open, queue }: Fixture, options?: RabbitmqOptions): Promise<void> {
  const { transport } = await open(options);
  const { signal: receiving } = new AbortController();
  const subscription = await transport.subscribe(queue, { prefetch: 1, receiving, lost() {} });
  await subscription.receive(1, 0).finally(() => subscription.close());
}

const REFUSAL = { fatal: true, message: /is a stream/ };

const SETUPS: readonly RabbitmqOptions[] = [{}, { queues: "passive" }, { receive: "get" }];

for (const options of SETUPS) {
  it(`a worker with ${JSON.stringify(options)} refuses an existing stream`, async (fixture) => {
    await fixture.admin.declare(fixture.queue, { ...STREAM, "x-max-length-bytes": 1_000_000 });
    await assert.rejects(receiveOnce(fixture, options), REFUSAL);
  });
}

it("a worker refuses a stream that 'arguments' declares", async (fixture) => {
  await assert.rejects(receiveOnce(fixture, { arguments: STREAM }), REFUSAL);
});

it("a worker accepts a quorum queue that is named 'stream'", async (fixture) => {
  await fixture.admin.declare("stream", { "x-queue-type": "quorum" });
  await receiveOnce({ ...fixture, queue: "stream" });
});

it("a client may publish to a stream", async ({ open, queue }) => {
  const { transport, events } = await open({ arguments: STREAM });
  await publishConfirmed(transport, queue, 1);
  assert.deepEqual(events.filter(({ type }) => type === "warning"), []);
});
