/**
 * Tests which of the transports' connection errors `diagnose` reports as a refused login
 * (`features/operations/status/diagnose.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, ConnectionError, memory } from "@bq/core";
import { diagnose } from "@bq/core/operations";
import * as artemis from "../../../transports/artemis/errors.ts";
import * as serviceBus from "../../../transports/azure-service-bus/errors.ts";
import * as kafka from "../../../transports/kafka/errors.ts";
import * as pulsar from "../../../transports/pulsar/errors.ts";
import * as rabbitmq from "../../../transports/rabbitmq/errors.ts";
import * as redis from "../../../transports/redis/errors.ts";
import * as sqs from "../../../transports/sqs/errors.ts";
import { test } from "../../fixtures/harness.ts";

function nativeError(message: string, fields: object = {}): Error {
  return Object.assign(new Error(message), fields);
}

/** Asserts that each of the fatal `errors` is reported under `expectedCheck`. */
async function assertReportedAs(expectedCheck: string, errors: ConnectionError[]): Promise<void> {
  const misreported: string[] = [];
  for (const error of errors) {
    assert.ok(error.fatal, `the error is not fatal: ${error.message}`);
    const bq = new BabelQueue(memory());
    bq.transport.open = () => Promise.reject(error);
    try {
      const { check } = (await diagnose(bq))[0]!;
      if (check !== expectedCheck) misreported.push(`reported as '${check}': ${error.message}`);
    } finally {
      await bq.close();
    }
  }
  assert.deepEqual(misreported, []);
}

test("a refused login is reported as 'login' on every broker", () =>
  assertReportedAs("login", [
    redis.connectionError("connect", nativeError("WRONGPASS invalid username-password pair")),
    redis.connectionError("connect", nativeError("NOAUTH Authentication required.")),
    ...[
      "ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN",
      "NOT_ALLOWED - access to vhost 'shop' refused for user 'ada'",
    ].map((text) => rabbitmq.connectionError("connect", nativeError(text))),
    kafka.toConnectionError(
      "connect",
      nativeError("SASL PLAIN authentication failed", { name: "KafkaJSSASLAuthenticationError" }),
    ),
    ...[
      "Failed to authenticate: 1",
      "AMQ229031: Unable to validate user from 127.0.0.1:5000. Username: ada; SSL certificate " +
      "subject DN: unavailable",
    ].map((description) =>
      artemis.connectionError("connect", artemis.brokerError({ description }, ""))
    ),
    pulsar.connectionError("connect", new pulsar.StatusError(401, ""), true),
    sqs.connectionError("connect", sqs.serviceError("SignatureDoesNotMatch", "No match", 403)),
    serviceBus.connectionError(
      "log in to sb://shop.example/",
      nativeError("InvalidSignature", { code: "UnauthorizedAccess" }),
    ),
  ]));

test("a TLS fault or a missing Deno permission is reported as 'connection'", () => {
  const causes = [
    nativeError("self-signed certificate", { code: "DEPTH_ZERO_SELF_SIGNED_CERT" }),
    nativeError("not valid for auth.example", { code: "ERR_TLS_CERT_ALTNAME_INVALID" }),
    nativeError("wrong version number", { code: "ERR_SSL_WRONG_VERSION_NUMBER" }),
    nativeError('Requires net access to "broker:5671", run again with the --allow-net flag', {
      name: "NotCapable",
    }),
  ];
  return assertReportedAs(
    "connection",
    causes.flatMap((cause) => [
      rabbitmq.connectionError("connect", cause),
      kafka.toConnectionError("connect", cause),
      artemis.connectionError("connect", cause),
      serviceBus.connectionError("log in to sb://shop.example/", cause),
    ]),
  );
});

test("a name or a quotation that resembles a login error is reported as 'connection'", () =>
  assertReportedAs("connection", [
    rabbitmq.connectionError("connect", nativeError("NOT_ALLOWED - vhost auth not found")),
    rabbitmq.connectionError(
      "connect",
      nativeError("SSL routines::tlsv1 alert access denied", {
        code: "ERR_SSL_TLSV1_ALERT_ACCESS_DENIED",
      }),
    ),
    ...[
      "Cannot connect to Kafka: auth-broker:9093 requires TLS",
      "Cannot connect: the server does not speak AMQP 1.0; it responded with '-NOAUTH'",
      "Cannot load the client 'rhea': Unexpected token '<'",
      "Cannot connect: programming error: TypeError: getToken is not a function",
    ].map((message) => new ConnectionError(message, { fatal: true })),
  ]));
