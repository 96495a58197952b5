/**
 * Tests that rarely used settings reach a transport's resolved options. Nothing connects.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import * as pulsar from "../../transports/pulsar/options.ts";
import * as rabbitmqUrl from "../../transports/rabbitmq/connecting/url_keys.ts";
import * as rabbitmq from "../../transports/rabbitmq/options.ts";
import * as redisUrl from "../../transports/redis/connecting/url_keys.ts";
import { test } from "../fixtures/harness.ts";

test("processing_suffix in a Redis URL sets processingSuffix", () => {
  const options = redisUrl.withOptionsOfUrl({ url: "redis://127.0.0.1?processing_suffix=:busy" });
  assert.equal(options.processingSuffix, ":busy");
});

test("delay_exchange in a RabbitMQ URL sets delay.exchange", () => {
  const options = rabbitmqUrl.withOptionsOfUrl({ url: "amqp://127.0.0.1?delay_exchange=later" });
  assert.deepEqual(options.delay, { exchange: "later" });
});

test("frameMax in a RabbitMQ URL is passed to amqplib", () => {
  const options = rabbitmq.resolveOptions({ url: "amqp://127.0.0.1?frameMax=8192" });
  const login = { username: "app", password: "made-up" };
  const target = rabbitmq.buildConnectTarget(options, rabbitmq.nodesOf(options)[0]!, login);
  assert.equal(Number(Object(target).frameMax), 8192);
});

test("Pulsar's initialPosition is earliest by default, and can be latest", () => {
  const url = "ws://127.0.0.1:8080";
  assert.equal(pulsar.resolveOptions({ url }).initialPosition, "earliest");
  assert.equal(pulsar.resolveOptions({ url, initialPosition: "latest" }).initialPosition, "latest");
});
