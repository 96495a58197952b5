/**
 * Tests how deprecated options are translated to their current spelling
 * (`internal/compat/options.ts` and the transports' `compat.ts`).
 *
 * The old spellings are deliberate. `client`, `redis`, `kafka`, `rabbitmq` and `artemis` are the
 * functions that resolve each one's options.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { resolveOptions as client } from "../../runtime/api/options.ts";
import { resolveOptions as artemis } from "../../transports/artemis/options.ts";
import { currentOptions as currentKafka } from "../../transports/kafka/compat.ts";
import { type KafkaOptions, resolveOptions } from "../../transports/kafka/options.ts";
import { resolveOptions as rabbitmq } from "../../transports/rabbitmq/options.ts";
import { resolveOptions as redis } from "../../transports/redis/options.ts";
import { test } from "../fixtures/harness.ts";

const kafka = (options: KafkaOptions) => resolveOptions(currentKafka(options));
const nothing = () => {};
/** Stands in for a broker client or connection that the user has already created. */
const ready = {
  createConfirmChannel: nothing,
  create_session: nothing,
  is_open: nothing,
  on: nothing,
};
const sasl = { mechanism: "scram-sha-256", username: "b", password: "c" };
const tlsUrl = "artemis+ssl://h";

type Resolve = (options: never) => unknown;

interface EquivalentOptions {
  readonly what: string;
  readonly resolve: Resolve;
  readonly deprecated: object;
  readonly current: object;
}

const EQUIVALENT: readonly EquivalentOptions[] = [
  {
    what: "a named deadLetterQueue",
    resolve: client,
    deprecated: { deadLetter: true, deadLetterQueue: "dead" },
    current: { deadLetter: "dead" },
  },
  {
    what: "deadLetterQueue: null",
    resolve: client,
    deprecated: { deadLetter: true, deadLetterQueue: null },
    current: { deadLetter: { queue: null } },
  },
  {
    what: "deadLetterSuffix",
    resolve: client,
    deprecated: { deadLetter: true, deadLetterSuffix: "-d" },
    current: { deadLetter: { suffix: "-d" } },
  },
  {
    what: "deadLetterQueue: undefined",
    resolve: client,
    deprecated: { deadLetterQueue: undefined },
    current: {},
  },
  {
    what: "retry.maxHoldMs",
    resolve: client,
    deprecated: { retry: { baseMs: 2, maxHoldMs: 5 } },
    current: { retry: { baseMs: 2, maxLocalDelayMs: 5 } },
  },
  {
    what: "an inherited retry.maxHoldMs",
    resolve: client,
    deprecated: Object.create({ retry: { maxHoldMs: 5 } }),
    current: { retry: { maxLocalDelayMs: 5 } },
  },
  {
    what: "Redis's connection",
    resolve: redis,
    deprecated: { connection: { db: 2 } },
    current: { clientOptions: { db: 2 } },
  },
  {
    what: "Kafka's connection",
    resolve: kafka,
    deprecated: { connection: { clientId: "a" } },
    current: { clientOptions: { clientId: "a" } },
  },
  {
    what: "Kafka's connection together with client",
    resolve: kafka,
    deprecated: { client: ready, connection: { clientId: "a" } },
    current: { client: ready },
  },
  {
    what: "Kafka's connection.sasl with a login in the URL",
    resolve: kafka,
    deprecated: { url: "kafka://a:x@h", connection: { sasl } },
    current: {
      url: "kafka://h",
      clientOptions: { sasl },
    },
  },
  {
    what: "RabbitMQ's connection",
    resolve: rabbitmq,
    deprecated: { connection: ready },
    current: { client: ready },
  },
  {
    what: "RabbitMQ's socket",
    resolve: rabbitmq,
    deprecated: { socket: { servername: "h" } },
    current: { clientOptions: { servername: "h" } },
  },
  {
    what: "RabbitMQ's declare: false",
    resolve: rabbitmq,
    deprecated: { declare: false },
    current: { queues: "leave" },
  },
  {
    what: "RabbitMQ's declare: 'passive'",
    resolve: rabbitmq,
    deprecated: { declare: "passive" },
    current: { queues: "passive" },
  },
  {
    what: "RabbitMQ's declare: {}",
    resolve: rabbitmq,
    deprecated: { declare: {} },
    current: { arguments: {} },
  },
  {
    what: "RabbitMQ's declare.arguments",
    resolve: rabbitmq,
    deprecated: { declare: { arguments: { a: 1 } } },
    current: { arguments: { a: 1 } },
  },
  {
    what: "RabbitMQ's delayQueues",
    resolve: rabbitmq,
    deprecated: { delayQueues: true },
    current: { delay: "queues" },
  },
  {
    what: "RabbitMQ's delayExchange",
    resolve: rabbitmq,
    deprecated: { delayQueues: false, delayExchange: "x" },
    current: { delay: { exchange: "x" } },
  },
  {
    what: "Artemis's connection",
    resolve: artemis,
    deprecated: { connection: ready },
    current: { client: ready },
  },
  {
    what: "Artemis's username with a login in the URL",
    resolve: artemis,
    deprecated: { url: "artemis://a:x@h", username: "b" },
    current: { url: "artemis://b:x@h" },
  },
  {
    what: "Artemis's password with a login in the URL",
    resolve: artemis,
    deprecated: { url: "artemis://a:x@h", password: "y" },
    current: { url: "artemis://a:y@h" },
  },
  {
    what: "Artemis's username with an empty password",
    resolve: artemis,
    deprecated: { username: "a", password: "" },
    current: { credentials: { username: "a", password: "" } },
  },
  {
    what: "Artemis's tls with containerId",
    resolve: artemis,
    deprecated: { url: tlsUrl, tls: { ca: "c" }, containerId: "i" },
    current: {
      url: tlsUrl,
      clientOptions: { ca: "c", container_id: "i" },
    },
  },
];

for (const { what, resolve, deprecated, current } of EQUIVALENT) {
  test(`${what} resolves to the same settings as its current spelling`, () => {
    assert.deepEqual(resolve(Object.freeze(deprecated) as never), resolve(current as never));
  });
}

test("deadLetterSuffix does not turn dead-lettering on", () => {
  const { deadLetter, deadLetterQueue, deadLetterSuffix } = client({ deadLetterSuffix: "-d" });
  assert.deepEqual({ deadLetter, deadLetterQueue, deadLetterSuffix }, {
    deadLetter: false,
    deadLetterQueue: undefined,
    deadLetterSuffix: "-d",
  });
});

interface InvalidOptions {
  readonly what: string;
  readonly resolve: Resolve;
  readonly options: object;
  readonly message: RegExp;
}

const INVALID: readonly InvalidOptions[] = [
  {
    what: "a queue name in both deadLetter and deadLetterQueue",
    resolve: client,
    options: { deadLetter: "a", deadLetterQueue: "b" },
    message: /'deadLetterQueue' and 'deadLetter' together/,
  },
  {
    what: "deadLetterSuffix: null",
    resolve: client,
    options: { deadLetterSuffix: null },
    message: /'deadLetterSuffix' to null/,
  },
  {
    what: "a misspelled option alongside deadLetterQueue",
    resolve: client,
    options: { deadLetterQueue: "a", queu: "b" },
    message: /option 'queu'/,
  },
  {
    what: "a negative retry.maxHoldMs",
    resolve: client,
    options: { retry: { maxHoldMs: -1 } },
    message: /'retry.maxHoldMs' to -1/,
  },
  {
    what: "retry.maxHoldMs together with maxLocalDelayMs",
    resolve: client,
    options: { retry: { maxHoldMs: 1, maxLocalDelayMs: 1 } },
    message: /'maxHoldMs' and 'maxLocalDelayMs'/,
  },
  {
    what: "Redis's connection together with clientOptions",
    resolve: redis,
    options: { connection: {}, clientOptions: {} },
    message: /'connection' and 'clientOptions' together/,
  },
  {
    what: "a number as Kafka's connection",
    resolve: kafka,
    options: { connection: 7 },
    message: /'connection' to 7/,
  },
  {
    what: "RabbitMQ's declare: true",
    resolve: rabbitmq,
    options: { declare: true },
    message: /'declare' to true/,
  },
  {
    what: "a misspelled key in RabbitMQ's declare",
    resolve: rabbitmq,
    options: { declare: { argument: {} } },
    message: /'declare.argument'/,
  },
  {
    what: "RabbitMQ's delayQueues together with delayExchange",
    resolve: rabbitmq,
    options: { delayQueues: true, delayExchange: "x" },
    message: /'delayQueues' and 'delayExchange'/,
  },
  {
    what: "Artemis's username together with connection",
    resolve: artemis,
    options: { connection: ready, username: "a" },
    message: /'username' and 'connection' together/,
  },
  {
    what: "Artemis's password together with credentials",
    resolve: artemis,
    options: { password: "a", credentials: { password: "b" } },
    message: /'password' and 'credentials'/,
  },
  {
    what: "a number as Artemis's password",
    resolve: artemis,
    options: { password: 1234 },
    message: /'password': it must be a string$/,
  },
];

for (const { what, resolve, options, message } of INVALID) {
  test(`${what} throws an error that names the option`, () => {
    assert.throws(() => resolve(options as never), { code: "invalid_option", message });
  });
}
