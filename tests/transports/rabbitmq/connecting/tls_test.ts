/**
 * TLS: `amqps://`, with a certificate authority that the options name.
 *
 * @module
 * @level long
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, ConnectionError } from "@bq/core";
import { rabbitmq } from "@bq/rabbitmq";
import {
  absent,
  absentRabbitmq,
  brokerOfFile,
  type Certificates,
  makeCertificates,
  startRabbitmq,
} from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { assertOutlastsBalancer } from "../balancer.ts";
import { afterFailedDial, ONE_MESSAGE, withFixture } from "../fixture.ts";

let certificates: Certificates = { ca: "", cert: "", key: "" };
const ignore = await absentRabbitmq({ own: true }) || await absent("openssl", async () => {
  certificates = await makeCertificates();
});
const broker = brokerOfFile(ignore, () => startRabbitmq({ tls: certificates }));

const URN = "urn:babel:orders:created";

test("a message of a megabyte is published and received over TLS", async () => {
  const { ca } = certificates;
  const queue = `tls-${crypto.randomUUID()}`;
  const transport = rabbitmq({ url: broker().tlsUrl, clientOptions: { ca } });
  const bq = new BabelQueue(transport, { queue, onEvent: () => {} });
  const text = "0123456789abcdef".repeat(65_536);
  let got: unknown;
  bq.handle(URN, ({ s }) => {
    got = s;
  });
  await bq.publish(URN, { s: text });
  await bq.consume(ONE_MESSAGE);
  await bq.close();
  assert.equal(got, text);
}, { ignore });

test("a server with an untrusted authority is refused, and that is fatal", async () => {
  const bq = new BabelQueue(rabbitmq(broker().tlsUrl), { onEvent: () => {} });
  await assert.rejects(bq.connect(), (error: unknown) => {
    assert.ok(error instanceof ConnectionError, `${error}`);
    assert.equal(error.fatal, true, error.message);
    return true;
  });
  await bq.close();
}, { ignore });

// Deno runs the tests with net access to 127.0.0.1 alone, so Bun and Node try the name.
for (const host of "Deno" in globalThis ? ["127.0.0.1"] : ["localhost", "127.0.0.1"]) {
  test(`over TLS to ${host}, a missing virtual host is named, and is fatal`, async () => {
    const url = `${broker().tlsUrl!.replace("127.0.0.1", host)}/shop`;
    const clientOptions = { ca: certificates.ca, family: 4 };
    const bq = new BabelQueue(rabbitmq({ url, clientOptions }), { onEvent: () => {} });
    await assert.rejects(bq.connect(), { fatal: true, message: /vhost '?shop'? not found/ });
    await bq.close();
  }, { ignore });
}

test("a port without TLS, and one with it alone, say which scheme belongs to them", async () => {
  const plain = new BabelQueue(rabbitmq(broker().url.replace("amqp:", "amqps:")), {
    onEvent: () => {},
  });
  await assert.rejects(plain.connect(), (error: unknown) => {
    assert.ok(error instanceof ConnectionError && error.fatal, `${error}`);
    assert.match(error.message, /the port does not speak TLS: use amqp:\/\//);
    return true;
  });
  await plain.close();
  const secure = await afterFailedDial(rabbitmq(broker().tlsUrl.replace("amqps:", "amqp:")));
  await assert.rejects(
    secure.publish(URN, {}, { timeoutMs: 2_000 }),
    /may require TLS \(amqps:\/\/\)/,
  );
  await secure.close();
}, { ignore });

test(
  "a handshake that fails after the first connection does not end the worker",
  () =>
    withFixture(broker(), (fixture) =>
      assertOutlastsBalancer(fixture, broker().tlsUrl!, {
        clientOptions: { ca: certificates.ca },
      })),
  { ignore },
);
