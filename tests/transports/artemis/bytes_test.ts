/**
 * Tests copies of a message that arrived as bytes (`transports/artemis/message.ts`), as a STOMP
 * message with `content-length` does.
 *
 * A _copy_ is a message that is published from a received one. A UTF-8 body is always copied as
 * text, so the copy must lose the _binary markers_, `x-opt-jms-msg-type` and `content-length`.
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
const JMS_BYTES_MESSAGE = 3;

async function failOnce(fixture: Fixture, ...clientArgs: Parameters<Fixture["client"]>) {
  const { bq } = fixture.client(...clientArgs);
  bq.handle(SAMPLE_URN, () => Promise.reject(new Error("busy")));
  await bq.consume({ maxMessages: 1, waitMs: 10_000 });
  return bq;
}

/** Each function copies the message on the fixture's queue, and returns the copy's queue. */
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

for (const [name, createCopy] of Object.entries(COPIES)) {
  test(
    `${name} is text without binary markers if the original was bytes`,
    () =>
      withFixture(broker().url, async (fixture) => {
        await fixture.peer.send(fixture.queue, {
          body: rhea.message.data_section(Buffer.from(SAMPLE_BODY)),
          message_annotations: { "x-opt-jms-msg-type": rhea.types.wrap_byte(JMS_BYTES_MESSAGE) },
          application_properties: { "content-length": String(SAMPLE_BODY.length), "tenant": "ada" },
        });
        const [copy = {}] = await fixture.peer.receive(await createCopy(fixture));
        assert.deepEqual({
          urn: JSON.parse(copy.body as string).job,
          jmsClass: copy.message_annotations?.["x-opt-jms-msg-type"],
          contentLength: copy.application_properties?.["content-length"],
          tenant: copy.application_properties?.["tenant"],
        }, { urn: SAMPLE_URN, jmsClass: undefined, contentLength: undefined, tenant: "ada" });
      }),
    { ignore },
  );
}
