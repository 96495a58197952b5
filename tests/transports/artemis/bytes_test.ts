/**
 * Copies of a message that came as bytes, as a STOMP message with `content-length` does.
 *
 * @module
 * @level short
 */

import { artemis } from "@bq/artemis";
import { memoryCompanion } from "@bq/core/companion";
import { exportMessages, planImport, planSendTimers } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import rhea from "rhea";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, withFixture } from "./fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

async function failOnce(fixture: Fixture, ...given: Parameters<Fixture["client"]>) {
  const { bq } = fixture.client(...given);
  bq.handle(SAMPLE_URN, () => Promise.reject(new Error("busy")));
  await bq.consume({ maxMessages: 1, waitMs: 10_000 });
  return bq;
}

/** Each makes a copy of the message on the fixture's queue, and returns the queue of that copy. */
const COPIES: Record<string, (fixture: Fixture) => Promise<string>> = {
  async "a dead letter"(fixture) {
    await failOnce(fixture, { deadLetter: true, maxAttempts: 1 });
    return `${fixture.queue}.dlq`;
  },
  async "a retry through the companion"(fixture) {
    const options = { companion: memoryCompanion(), retry: { baseMs: 3_600_000 } };
    const bq = await failOnce(fixture, options, artemis(fixture.url, { scheduler: false }));
    await (await planSendTimers(bq, fixture.queue)).apply();
    return fixture.queue;
  },
  async "a redriven message"(fixture) {
    const toQueue = `${fixture.queue}-copy`;
    await redrive(fixture.client().bq, fixture.queue, { toQueue });
    return toQueue;
  },
  async "an imported message"(fixture) {
    const { bq } = fixture.client();
    const queue = `${fixture.queue}-copy`;
    const lines = await Array.fromAsync(exportMessages(bq, fixture.queue));
    await (await planImport(bq, () => lines, { queue })).apply();
    return queue;
  },
};

for (const [name, copy] of Object.entries(COPIES)) {
  test(
    `${name} is text without the marks of bytes`,
    () =>
      withFixture(broker().url, async (fixture) => {
        await fixture.peer.send(fixture.queue, {
          body: rhea.message.data_section(Buffer.from(SAMPLE_BODY)),
          message_annotations: { "x-opt-jms-msg-type": rhea.types.wrap_byte(3) },
          application_properties: { "content-length": String(SAMPLE_BODY.length), "tenant": "ada" },
        });
        const [got = {}] = await fixture.peer.receive(await copy(fixture));
        assert.deepEqual({
          urn: JSON.parse(got.body as string).job,
          kind: got.message_annotations?.["x-opt-jms-msg-type"],
          length: got.application_properties?.["content-length"],
          tenant: got.application_properties?.["tenant"],
        }, { urn: SAMPLE_URN, kind: undefined, length: undefined, tenant: "ada" });
      }),
    { ignore },
  );
}
