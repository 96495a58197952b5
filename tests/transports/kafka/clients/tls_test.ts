/**
 * Tests TLS with both clients (`transports/kafka/clients/`), and the errors for wrong TLS options.
 * The broker's certificate is signed by a test authority that the system does not trust.
 *
 * @module
 * @level long
 * @portable long
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { kafka, type KafkaOptions, platformaticClient } from "@bq/kafka";
import {
  absent,
  absentKafka,
  brokerOfFile,
  type Certificates,
  KAFKA_TLS_OFFSET,
  makeCertificates,
  startKafka,
} from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { withGroupFixture } from "../group_fixture.ts";
import { contextOf } from "../fixture.ts";

let certificates: Certificates = { ca: "", cert: "", key: "" };
const ignore = await absentKafka({ own: true }) || await absent("openssl", async () => {
  certificates = await makeCertificates();
});
const broker = brokerOfFile(ignore, () => startKafka({ tls: certificates }));
const address = (): string => `127.0.0.1:${broker().port + KAFKA_TLS_OFFSET}`;

const CLIENTS: Readonly<Record<string, () => KafkaOptions>> = {
  kafkajs: () => ({
    url: `kafka://${address()}?ssl=true`,
    clientOptions: { ssl: { ca: [certificates.ca] } },
  }),
  "@platformatic/kafka": () => ({
    client: platformaticClient({
      bootstrapBrokers: [address()],
      tls: { ca: [certificates.ca] },
    }),
  }),
};

for (const [name, options] of Object.entries(CLIENTS)) {
  test(
    `${name}: a 1 MB body is published and received intact over TLS`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const queue = await group.newQueue();
        const transport = await group.open(options());
        // `getRandomValues()` fills at most 65,536 bytes, so the body repeats one chunk.
        const chunk = crypto.getRandomValues(new Uint8Array(60_000));
        const large = Uint8Array.from({ length: 1_000_000 }, (_, n) => chunk[n % chunk.length]!);
        const [outcome] = await transport.publish(queue, [{ body: large }]);
        assert.equal(outcome!.status, "confirmed");

        const subscription = await group.subscribeTo(queue, { transport });
        const delivery = await group.receiveOne(subscription);
        assert.deepEqual(new Uint8Array(delivery.body), large);
        assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "settled");
      }),
    { ignore, sanitize: name === "kafkajs" },
  );
}

const MISTAKES: readonly { what: string; options: () => KafkaOptions; message: RegExp }[] = [
  {
    what: "an unknown authority",
    options: () => ({ url: `kafka://${address()}?ssl=true` }),
    message: /not trusted.*'clientOptions.ssl'.*'ca'/,
  },
  {
    what: "an unknown authority with @platformatic/kafka",
    options: () => ({
      client: platformaticClient({ bootstrapBrokers: [address()], tls: {}, retries: 0 }),
    }),
    message: /not trusted.*your own client/,
  },
  {
    what: "a certificate for another name",
    options: () => ({
      url: `kafka://${address()}`,
      clientOptions: { ssl: { ca: [certificates.ca], servername: "other.example" } },
    }),
    message: /not trusted.*'servername'/,
  },
  {
    what: "a plain connection to a TLS port",
    options: () => ({ url: `kafka://${address()}` }),
    message: /:\d+ requires TLS; add '\?ssl=true'/,
  },
  {
    what: "TLS to a plain port",
    options: () => ({ url: `${broker().url}?ssl=true` }),
    message: /:\d+ does not speak TLS/,
  },
];

for (const { what, options, message } of MISTAKES) {
  test(`open() rejects ${what} with a fatal error that says what to change`, async () => {
    const transport = kafka(options());
    await assert.rejects(transport.open(contextOf()), { code: "connection", fatal: true, message });
    await transport.close();
  }, { ignore, sanitize: !what.includes("platformatic") });
}
