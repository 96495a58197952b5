/**
 * Tests the warning `rabbitmqStream` (`transports/rabbitmq/receiving/guarantee_warnings.ts`). A
 * worker skips messages on a stream, because each new consumer starts at the stream's end.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { TransportEvent } from "@bq/core/transport";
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

/** Returns the `exception` of each warning, or its `code` if it has none. */
function warningsIn(events: readonly TransportEvent[]): string[] {
  return events.flatMap((event) => event.type === "warning" ? [event.exception ?? event.code] : []);
}

/** Subscribes twice, as a worker does when it pauses and resumes, and returns the warnings. */
async function subscribeTwice(
  { open, queue }: Fixture,
  options?: RabbitmqOptions,
): Promise<string[]> {
  const { transport, events } = await open(options);
  for (let n = 0; n < 2; n++) {
    const { signal: receiving } = new AbortController();
    const subscription = await transport.subscribe(queue, { prefetch: 1, receiving, lost() {} });
    await subscription.close();
  }
  return warningsIn(events);
}

it("a worker warns once of an existing stream", async (fixture) => {
  await fixture.admin.declare(fixture.queue, { ...STREAM, "x-max-age": "7D" });
  assert.deepEqual(await subscribeTwice(fixture), ["rabbitmqStream"]);
});

it("a worker warns once of a stream that 'arguments' declares", async (fixture) => {
  assert.deepEqual(await subscribeTwice(fixture, { arguments: STREAM }), ["rabbitmqStream"]);
});

it("a worker does not warn of a quorum queue that is named 'stream'", async (fixture) => {
  await fixture.admin.declare("stream", { "x-queue-type": "quorum" });
  assert.deepEqual(await subscribeTwice({ ...fixture, queue: "stream" }), []);
});

it("a client that only publishes to a stream does not warn", async ({ open, queue }) => {
  const { transport, events } = await open({ arguments: STREAM });
  await publishConfirmed(transport, queue, 1);
  assert.deepEqual(warningsIn(events), []);
});
