/**
 * Checks what each deprecated option means today.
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
const ready = {
  createConfirmChannel: nothing,
  create_session: nothing,
  is_open: nothing,
  on: nothing,
};
const sasl = { mechanism: "scram-sha-256", username: "b", password: "c" };
const tlsUrl = "artemis+ssl://h";

type Resolve = (options: never) => unknown;

const SAME: readonly [Resolve, deprecated: object, current: object][] = [
  [client, { deadLetter: true, deadLetterQueue: "dead" }, { deadLetter: "dead" }],
  [client, { deadLetter: true, deadLetterQueue: null }, { deadLetter: { queue: null } }],
  [client, { deadLetter: true, deadLetterSuffix: "-d" }, { deadLetter: { suffix: "-d" } }],
  [client, { deadLetterQueue: undefined }, {}],
  [client, { retry: { baseMs: 2, maxHoldMs: 5 } }, { retry: { baseMs: 2, maxLocalDelayMs: 5 } }],
  [client, Object.create({ retry: { maxHoldMs: 5 } }), { retry: { maxLocalDelayMs: 5 } }],
  [redis, { connection: { db: 2 } }, { clientOptions: { db: 2 } }],
  [kafka, { connection: { clientId: "a" } }, { clientOptions: { clientId: "a" } }],
  [kafka, { client: ready, connection: { clientId: "a" } }, { client: ready }],
  [kafka, { url: "kafka://a:x@h", connection: { sasl } }, {
    url: "kafka://h",
    clientOptions: { sasl },
  }],
  [rabbitmq, { connection: ready }, { client: ready }],
  [rabbitmq, { socket: { servername: "h" } }, { clientOptions: { servername: "h" } }],
  [rabbitmq, { declare: false }, { queues: "leave" }],
  [rabbitmq, { declare: "passive" }, { queues: "passive" }],
  [rabbitmq, { declare: {} }, { arguments: {} }],
  [rabbitmq, { declare: { arguments: { a: 1 } } }, { arguments: { a: 1 } }],
  [rabbitmq, { delayQueues: true }, { delay: "queues" }],
  [rabbitmq, { delayQueues: false, delayExchange: "x" }, { delay: { exchange: "x" } }],
  [artemis, { connection: ready }, { client: ready }],
  [artemis, { url: "artemis://a:x@h", username: "b" }, { url: "artemis://b:x@h" }],
  [artemis, { url: "artemis://a:x@h", password: "y" }, { url: "artemis://a:y@h" }],
  [artemis, { username: "a", password: "" }, { credentials: { username: "a", password: "" } }],
  [artemis, { url: tlsUrl, tls: { ca: "c" }, containerId: "i" }, {
    url: tlsUrl,
    clientOptions: { ca: "c", container_id: "i" },
  }],
];

test("a deprecated option resolves as its current spelling does", () => {
  for (const [resolve, deprecated, current] of SAME) {
    assert.deepEqual(resolve(Object.freeze(deprecated) as never), resolve(current as never));
  }
});

test("deadLetterSuffix does not turn dead-lettering on", () => {
  const { deadLetter, deadLetterQueue, deadLetterSuffix } = client({ deadLetterSuffix: "-d" });
  assert.deepEqual([deadLetter, deadLetterQueue, deadLetterSuffix], [false, undefined, "-d"]);
});

const REFUSED: readonly [Resolve, object, RegExp][] = [
  [
    client,
    { deadLetter: "a", deadLetterQueue: "b" },
    /'deadLetterQueue' and 'deadLetter' together/,
  ],
  [client, { deadLetterSuffix: null }, /'deadLetterSuffix' to null/],
  [client, { deadLetterQueue: "a", queu: "b" }, /option 'queu'/],
  [client, { retry: { maxHoldMs: -1 } }, /'retry.maxHoldMs' to -1/],
  [client, { retry: { maxHoldMs: 1, maxLocalDelayMs: 1 } }, /'maxHoldMs' and 'maxLocalDelayMs'/],
  [redis, { connection: {}, clientOptions: {} }, /'connection' and 'clientOptions' together/],
  [kafka, { connection: 7 }, /'connection' to 7/],
  [rabbitmq, { declare: true }, /'declare' to true/],
  [rabbitmq, { declare: { argument: {} } }, /'declare.argument'/],
  [rabbitmq, { delayQueues: true, delayExchange: "x" }, /'delayQueues' and 'delayExchange'/],
  [artemis, { connection: ready, username: "a" }, /'username' and 'connection' together/],
  [artemis, { password: "a", credentials: { password: "b" } }, /'password' and 'credentials'/],
  [artemis, { password: 1234 }, /'password': it must be a string$/],
];

test("a bad value, or both spellings of one option, is refused by name", () => {
  for (const [resolve, options, message] of REFUSED) {
    assert.throws(() => resolve(options as never), { code: "invalid_option", message });
  }
});
