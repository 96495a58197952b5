/**
 * TLS with an authority that is not one of the system's, on every platform and with both clients.
 *
 * @module
 * @level long
 * @portable long
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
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
    `a body of a megabyte goes and comes over TLS with ${name}`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const queue = await group.newQueue();
        const transport = await group.open(options());
        const body = crypto.getRandomValues(new Uint8Array(60_000));
        const large = Uint8Array.from({ length: 1_000_000 }, (_, n) => body[n % body.length]!);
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

const MISTAKES: readonly [what: string, options: () => KafkaOptions, message: RegExp][] = [
  [
    "an unknown authority",
    () => ({ url: `kafka://${address()}?ssl=true` }),
    /not trusted.*'clientOptions.ssl'.*'ca'/,
  ],
  [
    "an unknown authority with @platformatic/kafka",
    () => ({ client: platformaticClient({ bootstrapBrokers: [address()], tls: {}, retries: 0 }) }),
    /not trusted.*your own client/,
  ],
  [
    "a certificate for another name",
    () => ({
      url: `kafka://${address()}`,
      clientOptions: { ssl: { ca: [certificates.ca], servername: "other.example" } },
    }),
    /not trusted.*'servername'/,
  ],
  [
    "a plain connection to a TLS port",
    () => ({ url: `kafka://${address()}` }),
    /:\d+ requires TLS; add '\?ssl=true'/,
  ],
  ["TLS to a plain port", () => ({ url: `${broker().url}?ssl=true` }), /:\d+ does not speak TLS/],
];

for (const [what, options, message] of MISTAKES) {
  test(`${what} is fatal, and the error says what to change`, async () => {
    const transport = kafka(options());
    await assert.rejects(transport.open(contextOf()), { code: "connection", fatal: true, message });
    await transport.close();
  }, { ignore, sanitize: !what.includes("platformatic") });
}
