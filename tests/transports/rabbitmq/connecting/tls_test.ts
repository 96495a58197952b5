/**
 * Tests `amqps://` connections and their errors (`connection.ts`, `errors.ts` and
 * `connecting/refusal_probe.ts` in `transports/rabbitmq/`).
 *
 * The broker has a plain port (`url`) and a TLS port (`tlsUrl`). A client trusts its certificate
 * only if `clientOptions.ca` is set to the test's certificate authority.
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

test("a 1 MiB message is published and received unchanged over TLS", async () => {
  const { ca } = certificates;
  const queue = `tls-${crypto.randomUUID()}`;
  const transport = rabbitmq({ url: broker().tlsUrl, clientOptions: { ca } });
  const bq = new BabelQueue(transport, { queue, onEvent: () => {} });
  const text = "0123456789abcdef".repeat(65_536);
  let received: unknown;
  bq.handle(URN, ({ s }) => {
    received = s;
  });
  await bq.publish(URN, { s: text });
  await bq.consume(ONE_MESSAGE);
  await bq.close();
  assert.equal(received, text);
}, { ignore });

test(
  "connect() rejects with a fatal error if the certificate authority is not trusted",
  async () => {
    const bq = new BabelQueue(rabbitmq(broker().tlsUrl), { onEvent: () => {} });
    await assert.rejects(bq.connect(), (error: unknown) => {
      assert.ok(error instanceof ConnectionError, `${error}`);
      assert.equal(error.fatal, true, error.message);
      return true;
    });
    await bq.close();
  },
  { ignore },
);

// Deno runs the tests with net access to only 127.0.0.1, so only Bun and Node try the host name.
for (const host of "Deno" in globalThis ? ["127.0.0.1"] : ["localhost", "127.0.0.1"]) {
  test(
    `over TLS to ${host}, connect() rejects with a fatal error that names a missing virtual host`,
    async () => {
      const url = `${broker().tlsUrl!.replace("127.0.0.1", host)}/shop`;
      const clientOptions = { ca: certificates.ca, family: 4 };
      const bq = new BabelQueue(rabbitmq({ url, clientOptions }), { onEvent: () => {} });
      await assert.rejects(bq.connect(), { fatal: true, message: /vhost '?shop'? not found/ });
      await bq.close();
    },
    { ignore },
  );
}

test(
  "if the URL's scheme does not match the port, the error suggests the other scheme",
  async () => {
    const tlsToPlainPort = new BabelQueue(rabbitmq(broker().url.replace("amqp:", "amqps:")), {
      onEvent: () => {},
    });
    await assert.rejects(tlsToPlainPort.connect(), (error: unknown) => {
      assert.ok(error instanceof ConnectionError && error.fatal, `${error}`);
      assert.match(error.message, /the port does not speak TLS: use amqp:\/\//);
      return true;
    });
    await tlsToPlainPort.close();

    const plainToTlsPort = await afterFailedDial(
      rabbitmq(broker().tlsUrl.replace("amqps:", "amqp:")),
    );
    await assert.rejects(
      plainToTlsPort.publish(URN, {}, { timeoutMs: 2_000 }),
      /may require TLS \(amqps:\/\/\)/,
    );
    await plainToTlsPort.close();
  },
  { ignore },
);

test(
  "a worker that has connected before recovers from a failed TLS handshake",
  () =>
    withFixture(broker(), (fixture) =>
      assertOutlastsBalancer(fixture, broker().tlsUrl!, {
        clientOptions: { ca: certificates.ca },
      })),
  { ignore },
);
