/**
 * Tests that errors (`transports/kafka/errors.ts`) and `diagnose()` name the setting that
 * probably caused a failure. The errors below have the fields that the two clients set.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { diagnose } from "../../../transports/kafka/admin/diagnose.ts";
import type { KafkaClient } from "../../../transports/kafka/client.ts";
import { toConnectionError, UnsentError } from "../../../transports/kafka/errors.ts";
import { resolveOptions } from "../../../transports/kafka/options.ts";
import { toPublishOutcome } from "../../../transports/kafka/publisher.ts";
import { test } from "../../fixtures/harness.ts";

const errorWith = (message: string, fields: object = {}): Error =>
  new Error("retries exceeded", { cause: Object.assign(new Error(message), fields) });

const REFUSED = errorWith("Connection error", { code: "ECONNREFUSED", broker: "127.0.0.1:9092" });
const LISTENERS = /advertised\.listeners/;
const REPLICATION = /offsets\.topic\.replication\.factor/;

/** Returns the remedy of each of a queue's checks, on a client whose requests all fail. */
async function remediesFor(error: Error): Promise<string[]> {
  const client = new Proxy({}, { get: () => () => Promise.reject(error) }) as KafkaClient;
  const queues = [{ queue: "orders", deadLetterQueue: "orders.dlq" }];
  const findings = await diagnose(client, resolveOptions({}), { queues, maxAttempts: 3 });
  return findings.filter(({ queue }) => queue === "orders").map(({ cure }) => cure ?? "");
}

for (
  const { what, error, setting } of [
    { what: "a refused connection", error: REFUSED, setting: LISTENERS },
    {
      what: "an unknown host",
      error: errorWith("getaddrinfo ENOTFOUND kafka", { code: "ENOTFOUND" }),
      setting: LISTENERS,
    },
    { what: "a timeout of kafkajs", error: errorWith("Connection timeout"), setting: LISTENERS },
    {
      what: "a timeout of @platformatic/kafka",
      error: errorWith("Connection to kafka:9092 timed out."),
      setting: LISTENERS,
    },
    {
      what: "a coordinator that kafkajs does not find",
      error: errorWith("Failed to find group coordinator", {
        name: "KafkaJSGroupCoordinatorNotFound",
      }),
      setting: REPLICATION,
    },
  ]
) {
  test(`after ${what}, the error and diagnose() name the broker setting, not ACLs`, async () => {
    assert.match(toConnectionError("receive from 'orders'", error).message, setting);
    const remedies = await remediesFor(error);
    assert.equal(remedies.length, 3);
    for (const remedy of remedies) {
      assert.match(remedy, setting);
      assert.doesNotMatch(remedy, /grant/);
    }
  });
}

test("the error for a coordinator that @platformatic/kafka does not find names the setting", () => {
  const error = errorWith("not available", { apiId: "COORDINATOR_NOT_AVAILABLE" });
  assert.match(toConnectionError("receive from 'orders'", error).message, REPLICATION);
});

for (
  const { client, fields } of [
    { client: "kafkajs", fields: { type: "UNSUPPORTED_SASL_MECHANISM" } },
    { client: "@platformatic/kafka", fields: { apiId: "UNSUPPORTED_SASL_MECHANISM" } },
  ]
) {
  test(`an unsupported SASL mechanism on ${client} is fatal, and the error names the settings`, () => {
    const error = toConnectionError("connect to Kafka", errorWith("not supported", fields));
    assert.match(error.message, /not supported; .*'sasl=scram-sha-512'.*'saslMechanism'/);
    assert.equal(error.fatal, true);
  });
}

test("the error for a wrong password does not blame the SASL mechanism", () => {
  const rejected = errorWith("Invalid password", { type: "SASL_AUTHENTICATION_FAILED" });
  assert.equal(
    toConnectionError("connect to Kafka", rejected).message,
    "Cannot connect to Kafka: Invalid password",
  );
});

test("a publish that cannot reach a broker names advertised.listeners", () => {
  const record = { topic: "orders", key: null, value: null, headers: [], timestampMs: 0 };
  const outcome = toPublishOutcome("orders", record, new UnsentError(REFUSED));
  assert.ok(outcome.status === "failed", `the publish was ${outcome.status}`);
  assert.match(outcome.error.message, LISTENERS);
});

test("a refusal at the URL's own address is not blamed on advertised.listeners", () => {
  assert.equal(
    toConnectionError("connect to Kafka", REFUSED).message,
    "Cannot connect to Kafka: 127.0.0.1:9092 refused the connection; is a broker listening there?",
  );
});

test("diagnose() advises ACLs if a request is not authorized", async () => {
  const denied = errorWith("Not authorized", { type: "TOPIC_AUTHORIZATION_FAILED" });
  const remedies = await remediesFor(denied);
  assert.deepEqual(remedies.map((remedy) => remedy.startsWith("grant ")), [true, true, true]);
});
