/**
 * Checks the conformance section `rabbitmq` against `transports/rabbitmq/`, by publishing to a live
 * server and reading the message with a plain AMQP client. Contract: Q1, Q2, Q3.
 *
 * @module
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import { rabbitmq } from "@bq/rabbitmq";
import { Admin } from "../../../transports/rabbitmq/admin.ts";
import { isRecord, record, string } from "../json.ts";
import { AbsentServer, type CaseCheck } from "../run.ts";

/** Maps the AMQP property names that the suite uses to the client's names. */
const CLIENT_PROPERTY_NAMES: Readonly<Record<string, string>> = {
  type: "type",
  correlation_id: "correlationId",
  message_id: "messageId",
  app_id: "appId",
  content_type: "contentType",
  content_encoding: "contentEncoding",
  delivery_mode: "deliveryMode",
};

/**
 * An envelope is published unchanged through the default exchange, with the expected properties and
 * headers.
 */
export const checkRabbitmqProjection: CaseCheck = async ({ value }, suite, servers) => {
  const url = await servers?.rabbitmq?.();
  if (url === undefined) throw new AbsentServer("without a RabbitMQ server");
  const body = suite.read(string(value, "envelope_file"));
  const admin = await Admin.open(url);
  const queue = admin.queue();
  const transport = rabbitmq(url);
  try {
    await transport.open({
      clock: systemClock,
      random: () => 0,
      bytes: (length) => new Uint8Array(length),
      emit: () => {},
    });
    const [outcome] = await transport.publish(queue, [{ body }]);
    assert.equal(outcome?.status, "confirmed");
    const { content, properties, fields } = await admin.take(queue);
    assert.deepEqual({ body: new Uint8Array(content) }, { body });
    const { exchange, routingKey } = fields;
    assert.deepEqual({ exchange, routingKey }, { exchange: "", routingKey: queue });
    for (const [name, expected] of Object.entries(record(value, "properties"))) {
      const property = CLIENT_PROPERTY_NAMES[name];
      assert.ok(property !== undefined, `unknown property '${name}'`);
      const actual: unknown = Reflect.get(properties, property);
      assert.deepEqual({ [name]: actual }, { [name]: expected });
    }
    const { headers } = properties;
    assert.ok(isRecord(headers), `the headers are not an object: ${JSON.stringify(headers)}`);
    // This also checks the types, because an integer that was written as a string arrives as one.
    assert.deepEqual({ headers: { ...headers } }, { headers: { ...record(value, "headers") } });
  } finally {
    await transport.close();
    await admin.close();
  }
};
