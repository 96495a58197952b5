/**
 * Tests how the transport detects a client library whose _internals_, the undocumented members that
 * it relies on, differ from the tested version's (`kafkajs/internals/` and
 * `platformatic/internals.ts` in `transports/kafka/clients/`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { TransportEvent } from "@bq/core/transport";
import { kafka, kafkajsClient, type KafkajsLike } from "@bq/kafka";
import {
  assertInternals,
  load,
} from "../../../../transports/kafka/clients/platformatic/internals.ts";
import { test } from "../../../fixtures/harness.ts";
import { contextOf, kafkaOf } from "../fixture.ts";

const done = (): Promise<void> => Promise.resolve();

test("the installed kafkajs has the expected internals, and causes no warning", () => {
  assert.equal(kafkajsClient(kafkaOf({ port: 1 })).warning, undefined);
});

test("a kafkajs with different internals can publish but not peek, and a warning names the tested version", async () => {
  const client = {
    [Symbol("private:Kafka:createCluster")]: () => ({ brokerPool: {} }),
    producer: () => ({ connect: done, disconnect: done, send: done }),
    consumer: () => ({}),
    admin: () => ({ connect: done, disconnect: done }),
  } as unknown as KafkajsLike;
  const transport = kafka({ client });
  const events: TransportEvent[] = [];
  await transport.open(contextOf(events));
  const outcomes = await transport.publish("shop", [{ body: new Uint8Array() }]);
  await transport.close();

  assert.deepEqual(outcomes, [{ status: "confirmed" }]);
  assert.equal(transport.peek, undefined);
  const [warning] = events;
  assert.ok(warning?.type === "warning", `the first event is '${warning?.type}'`);
  assert.equal(warning.code, "setting");
  assert.match(warning.message, /internals differ from those of kafkajs 2\.2\.4/);
});

for (
  const name of [
    "kGetApi",
    "kGetConnection",
    "Reader",
    "Writer",
    "Consumer",
    "Admin",
    "createAPI",
    "MultipleErrors",
    "consumerGroupDescribeV0",
    "offsetCommitV4",
  ]
) {
  test(`a @platformatic/kafka without ${name} causes a fatal error that names the supported version`, async () => {
    const module = await load();
    assert.throws(() => assertInternals({ ...module, [name]: undefined }), {
      fatal: true,
      message: /internals differ from the supported version, 2\.20/,
    });
  });
}

test("another major version of @platformatic/kafka is refused, even if it has every member", async () => {
  const module = await load();
  const withVersion = (version: string) => ({ ...module, clientSoftwareVersion: version }) as never;
  assert.throws(() => assertInternals(withVersion("3.0.0")), { fatal: true });
  assert.throws(() => assertInternals(withVersion("20.0.0")), { fatal: true });
  assertInternals(withVersion("2.21.0"));
});
