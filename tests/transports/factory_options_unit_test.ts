/**
 * Tests that each broker's factory (`transports/`) refuses arguments that would have no effect.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { artemis } from "@bq/artemis";
import { serviceBus } from "@bq/azure-service-bus";
import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { checkTopics, createTopics, kafka, RetryReinjector } from "@bq/kafka";
import { pulsar } from "@bq/pulsar";
import { rabbitmq } from "@bq/rabbitmq";
import { redis, redisCompanion } from "@bq/redis";
import { redisHttp } from "@bq/redis/http";
import { sqs } from "@bq/sqs";
import { sqsFetch } from "@bq/sqs/fetch";
import { test } from "../fixtures/harness.ts";

interface FactoryCase {
  readonly factory: (url: string, options: never) => unknown;
  readonly url: string;
  /** Option names that the factory does not have. */
  readonly unknownNames: readonly string[];
}

const KAFKA_URL = "kafka://127.0.0.1";

const FACTORIES: readonly FactoryCase[] = [
  { factory: redis, url: "redis://127.0.0.1", unknownNames: ["connection"] },
  { factory: redisCompanion, url: "redis://127.0.0.1", unknownNames: ["connection"] },
  { factory: redisHttp, url: "http://127.0.0.1", unknownNames: ["connection"] },
  {
    factory: rabbitmq,
    url: "amqp://127.0.0.1",
    unknownNames: ["connection", "socket", "declare", "delayExchange", "delayQueues"],
  },
  { factory: kafka, url: KAFKA_URL, unknownNames: ["connection"] },
  {
    factory: artemis,
    url: "artemis://127.0.0.1",
    unknownNames: ["connection", "username", "password", "tls", "containerId"],
  },
  { factory: pulsar, url: "ws://127.0.0.1", unknownNames: ["connection"] },
  { factory: sqs, url: "sqs://eu-central-1", unknownNames: ["connection"] },
  { factory: sqsFetch, url: "sqs://eu-central-1", unknownNames: ["connection"] },
  { factory: serviceBus, url: "sb://a:b@127.0.0.1", unknownNames: ["connection"] },
  { factory: serviceBusRest, url: "sb://a:b@127.0.0.1", unknownNames: ["connection"] },
];

function unknownOptionError(name: string): { code: string; message: RegExp } {
  const message = new RegExp(`^Cannot set option '${name}': unknown option; valid options are `);
  return { code: "invalid_option", message };
}

for (const { factory, url, unknownNames } of FACTORIES) {
  for (const name of unknownNames) {
    test(`${factory.name}() refuses the option '${name}' by name`, () => {
      assert.throws(() => factory(url, { [name]: {} } as never), unknownOptionError(name));
    });
  }

  test(`${factory.name}() refuses a number as its second argument`, () => {
    assert.throws(() => factory(url, 0 as never), {
      code: "invalid_option",
      message: /^Cannot use the second argument: it must be an options object/,
    });
  });
}

test("createTopics(), checkTopics() and RetryReinjector refuse the option 'connection' by name", async () => {
  const options = { url: KAFKA_URL, retryTiersMs: [1_000], connection: {} };
  const error = unknownOptionError("connection");
  await assert.rejects(createTopics(options, ["orders"]), error);
  await assert.rejects(checkTopics(options, ["orders"]), error);
  assert.throws(() => new RetryReinjector({ ...options, queues: ["orders"] }), error);
});
