/**
 * Other brokers that speak AMQP 1.0: the transport refuses them, or uses only what they confirm.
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
const IS_RABBITMQ = {
  code: "connection",
  fatal: true,
  message: /the broker is RabbitMQ.*@bq\/rabbitmq/,
};

test(
  "RabbitMQ 4 is refused at connect, and the error names its transport",
  () =>
    new QueueFixture().run(async (fixture) => {
      const url = new URL(rabbit().url.replace(/^amqp:/, "artemis:"));
      url.pathname = "";
      await assert.rejects(fixture.opened(artemis(url.href)), IS_RABBITMQ);
      const { hostname: host, port, username, password } = url;
      const client = rhea.create_container()
        .connect({ host, port: Number(port), username, password, reconnect: false });
      fixture.onClose(() => disconnect(client));
      await assert.rejects(fixture.opened(artemis({ client })), IS_RABBITMQ);
    }),
  { ignore },
);

test("Service Bus is known by its host", () => {
  const refusal = (host: string) =>
    unsupportedBrokerError("connect", { options: { host } })?.message;
  assert.match(refusal("shop.servicebus.windows.net")!, /@bq\/azure-service-bus/);
  assert.equal(refusal("servicebus.windows.net.example"), undefined);
});

/** Runs a broker without a name that ignores the distribution mode, and takes 1,000 bytes a message. */
function withPlainBroker(
  use: (fixture: QueueFixture, url: string, stored: [string, string][]) => Promise<void>,
): Promise<void> {
  return new QueueFixture().run(async (fixture) => {
    const container = rhea.create_container();
    const stored: [queue: string, body: string][] = [];
    container.on("disconnected", () => {});
    container.on(
      "sender_open",
      ({ sender }) => sender.set_source({ address: sender.source.address }),
    );
    container.on("sendable", ({ sender }) => {
      const at = stored.findIndex(([queue]) => queue === sender.source.address);
      if (at < 0) return;
      const [[, body]] = stored.splice(at, 1) as [[string, string]];
      sender.send({ body });
    });
    container.on(
      "receiver_open",
      ({ receiver }) => receiver.set_target({ address: receiver.target.address }),
    );
    container.on("message", ({ receiver, message: { body } }) => {
      stored.push([receiver.target.address, typeof body === "string" ? body : text(body.content)]);
    });
    const options = { port: 0, host: "127.0.0.1", receiver_options: { max_message_size: 1_000 } };
    const server = container.listen(options) as unknown as Server;
    await new Promise((resolve) => server.on("listening", resolve));
    fixture.onClose(() => new Promise((resolve) => server.close(resolve)));
    await use(fixture, `artemis://127.0.0.1:${(server.address() as AddressInfo).port}`, stored);
  });
}

test("a broker that confirms neither copies nor its product is not peeked at or counted", () =>
  withPlainBroker(async (fixture, url, stored) => {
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
    assert.deepEqual(stored.map(([queue]) => queue), [fixture.queue]);
  }));

test("a message beyond the limit of the link fails alone, and its record ends as unchanged bytes", () =>
  withPlainBroker(async (fixture, url, stored) => {
    const transport = await fixture.opened(artemis(url));
    const sizes = [10, 1_000, 10].map((size) => ({ body: new Uint8Array(size).fill(0x61) }));
    const outcomes = await transport.publish("other", sizes);
    assert.deepEqual(outcomes.map(({ status }) => status), ["confirmed", "failed", "confirmed"]);
    assert.ok(isTooLargeError((outcomes[1] as { error: Error }).error));
    stored.splice(0, 2, [fixture.queue, SAMPLE_BODY]);
    const { bq } = fixture.clientOn(artemis(url), { deadLetter: true, maxAttempts: 1 });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("x".repeat(900));
    });
    assert.equal((await bq.consume({ maxMessages: 1 })).deadLettered, 1);
    assert.deepEqual(stored, [[fixture.dead, SAMPLE_BODY]]);
  }));

test("a foreign message that fits only without the contract's properties is dead-lettered", () =>
  withPlainBroker(async (fixture, url, stored) => {
    const nearlyFull = SAMPLE_BODY.replace(
      '"id":7',
      `"id":"${"x".repeat(930 - SAMPLE_BODY.length)}"`,
    );
    stored.push([fixture.queue, nearlyFull]);
    const { bq } = fixture.clientOn(artemis(url), { deadLetter: true, maxAttempts: 1 });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("boom");
    });
    assert.equal((await bq.consume({ maxMessages: 1 })).deadLettered, 1);
    assert.deepEqual(stored, [[fixture.dead, nearlyFull]]);
  }));
