/**
 * Clients that lack the undocumented members of the tested versions.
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

test("the installed kafkajs has every undocumented member that is used", () => {
  assert.equal(kafkajsClient(kafkaOf({ port: 1 })).warning, undefined);
});

test("a kafkajs that is built in another way publishes, and a warning names the tested version", async () => {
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
  assert.deepEqual([outcomes, transport.peek], [[{ status: "confirmed" }], undefined]);
  const [warning] = events;
  assert.ok(warning?.type === "warning" && warning.code === "setting");
  assert.match(warning.message, /internals differ from those of kafkajs 2\.2\.4/);
});

test("a @platformatic/kafka that is built in another way is refused, with the supported version", async () => {
  const module = await load();
  for (const name of ["kGetApi", "Reader", "Consumer"]) {
    assert.throws(() => assertInternals({ ...module, [name]: undefined }), {
      fatal: true,
      message: /internals differ from the supported version, 2\.15/,
    });
  }
});
