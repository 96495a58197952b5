/**
 * Tests the transport on AMQP 1.0 brokers that it was not written for. It refuses RabbitMQ and
 * Azure Service Bus (`transports/artemis/connecting/brokers.ts`). On an unknown broker, it uses
 * only the features that the broker confirms.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import type { AddressInfo, Server } from "node:net";
import { artemis } from "@bq/artemis";
import { isTooLargeError } from "@bq/core/transport";
import rhea from "rhea";
import { unsupportedBrokerError } from "../../../../transports/artemis/connecting/brokers.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { QueueFixture } from "../../../fixtures/queue_fixture.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { text } from "../../../fixtures/bytes.ts";
import { disconnect } from "../peer.ts";

const ignore = await absentRabbitmq();
const rabbit = brokerOfFile(ignore, () => startRabbitmq());
const RABBITMQ_REFUSAL = {
  code: "connection",
  fatal: true,
  message: /the broker is RabbitMQ.*@bq\/rabbitmq.*@bq\/core\/rabbitmq/,
};

test(
  "open() refuses RabbitMQ 4 by URL or supplied connection, and recommends @bq/rabbitmq",
  () =>
    new QueueFixture().run(async (fixture) => {
      const url = new URL(rabbit().url.replace(/^amqp:/, "artemis:"));
      url.pathname = "";
      await assert.rejects(fixture.opened(artemis(url.href)), RABBITMQ_REFUSAL);

      const { hostname: host, port, username, password } = url;
      const client = rhea.create_container()
        .connect({ host, port: Number(port), username, password, reconnect: false });
      fixture.onClose(() => disconnect(client));
      await assert.rejects(fixture.opened(artemis({ client })), RABBITMQ_REFUSAL);
    }),
  { ignore },
);

test("a host is refused as Azure Service Bus only if it ends in that service's domain", () => {
  const refusalFor = (host: string) =>
    unsupportedBrokerError("connect", { options: { host } })?.message;
  assert.match(
    refusalFor("shop.servicebus.windows.net")!,
    /@bq\/azure-service-bus.*@bq\/core\/azure-service-bus/,
  );
  assert.equal(refusalFor("servicebus.windows.net.example"), undefined);
});

interface StoredMessage {
  readonly queue: string;
  readonly body: string;
}

/**
 * Runs a fake broker that reports no product name, ignores a request to browse (the distribution
 * mode), and limits a message to 1,000 bytes. A test can read and change its `stored` messages.
 */
function withUnknownBroker(
  use: (fixture: QueueFixture, url: string, stored: StoredMessage[]) => Promise<void>,
): Promise<void> {
  return new QueueFixture().run(async (fixture) => {
    const container = rhea.create_container();
    const stored: StoredMessage[] = [];
    container.on("disconnected", () => {});
    container.on(
      "sender_open",
      ({ sender }) => sender.set_source({ address: sender.source.address }),
    );
    container.on("sendable", ({ sender }) => {
      const index = stored.findIndex(({ queue }) => queue === sender.source.address);
      if (index < 0) return;
      const { body } = stored.splice(index, 1)[0]!;
      sender.send({ body });
    });
    container.on(
      "receiver_open",
      ({ receiver }) => receiver.set_target({ address: receiver.target.address }),
    );
    container.on("message", ({ receiver, message: { body } }) => {
      stored.push({
        queue: receiver.target.address,
        body: typeof body === "string" ? body : text(body.content),
      });
    });
    const options = { port: 0, host: "127.0.0.1", receiver_options: { max_message_size: 1_000 } };
    const server = container.listen(options) as unknown as Server;
    await new Promise((resolve) => server.on("listening", resolve));
    fixture.onClose(() => new Promise((resolve) => server.close(resolve)));
    await use(fixture, `artemis://127.0.0.1:${(server.address() as AddressInfo).port}`, stored);
  });
}

test("peek() and size() are unsupported if the broker reports neither browsing nor a product name", () =>
  withUnknownBroker(async (fixture, url, stored) => {
    const { bq } = fixture.clientOn(artemis(url));
    await bq.publish(SAMPLE_URN, {});
    await assert.rejects(Array.fromAsync(bq.peek(fixture.queue)), {
      code: "unsupported",
      message: /did not confirm that it supports browsing/,
    });
    await assert.rejects(bq.size(fixture.queue), {
      code: "unsupported",
      message: /did not report a product name/,
    });
    // The peek did not consume the message, and no management query was sent.
    assert.deepEqual(stored.map(({ queue }) => queue), [fixture.queue]);
  }));

test("an oversized message fails without its batch, and an oversized dead letter falls back to the original body", () =>
  withUnknownBroker(async (fixture, url, stored) => {
    const transport = await fixture.opened(artemis(url));
    // With its metadata, the second message exceeds the limit of 1,000 bytes.
    const messages = [10, 1_000, 10].map((size) => ({ body: new Uint8Array(size).fill(0x61) }));
    const outcomes = await transport.publish("other", messages);
    assert.deepEqual(outcomes.map(({ status }) => status), ["confirmed", "failed", "confirmed"]);
    const { error } = outcomes[1] as { error: Error };
    assert.ok(isTooLargeError(error), `the publish failed with ${error}`);

    // Replace the two stored messages with an envelope. Its long error makes its dead letter too
    // large.
    stored.splice(0, 2, { queue: fixture.queue, body: SAMPLE_BODY });
    const { bq } = fixture.clientOn(artemis(url), { deadLetter: true, maxAttempts: 1 });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("x".repeat(900));
    });
    assert.equal((await bq.consume({ maxMessages: 1 })).deadLettered, 1);
    assert.deepEqual(stored, [{ queue: fixture.dead, body: SAMPLE_BODY }]);
  }));

test("a foreign message that fits only without the contract's properties is dead-lettered", () =>
  withUnknownBroker(async (fixture, url, stored) => {
    // A body of about 930 bytes leaves little of the 1,000 for metadata.
    const nearlyFull = SAMPLE_BODY.replace(
      '"id":7',
      `"id":"${"x".repeat(930 - SAMPLE_BODY.length)}"`,
    );
    stored.push({ queue: fixture.queue, body: nearlyFull });
    const { bq } = fixture.clientOn(artemis(url), { deadLetter: true, maxAttempts: 1 });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("boom");
    });
    assert.equal((await bq.consume({ maxMessages: 1 })).deadLettered, 1);
    assert.deepEqual(stored, [{ queue: fixture.dead, body: nearlyFull }]);
  }));
