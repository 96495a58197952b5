/**
 * Tests `transportFor()` (`runtime/connection/transport_for.ts`). Most factories here only return
 * their name and URL. `tests/cli/broker_location_test.ts` creates the real transports through it.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, type TransportFactories, transportFor } from "@bq/core";
import { test } from "../../fixtures/harness.ts";

const URLS = {
  redis: ["redis://host", "rediss://host", "REDIS://host"],
  rabbitmq: ["amqp://host", "amqps://host"],
  kafka: ["kafka://a,b?group=billing", "kafka+ssl://host"],
  artemis: ["artemis://host", "artemis+ssl://host"],
  pulsar: ["ws://host", "wss://host", "pulsar://host", "pulsar+ssl://host"],
  sqs: ["sqs://eu-central-1"],
  serviceBus: ["sb://host", "Endpoint=sb://host/;A=b", "A=b;Endpoint=sb://host/"],
};
const ALL: TransportFactories<string> = Object.fromEntries(
  Object.keys(URLS).map((name) => [name, (url: string) => `${name} ${url}`]),
);
const ONLY_REDIS = { redis: () => memory() };

for (const [name, urls] of Object.entries(URLS)) {
  for (const url of urls) {
    test(`transportFor() passes ${url} to '${name}'`, () => {
      assert.equal(transportFor<string>(url, ALL), `${name} ${url}`);
    });
  }
}

test("transportFor() ignores the quotes and the line break of an env file", () => {
  assert.equal(transportFor<string>('"redis://host"\r\n', ALL), "redis redis://host");
});

test("transportFor() creates a working memory transport", async () => {
  const bq = new BabelQueue(transportFor("memory://", { memory }));
  await bq.publish("urn:babel:orders:created", {});
  assert.equal((await bq.size()).ready, 1);
  await bq.close();
});

for (
  const { what, url, factories = ONLY_REDIS, error } of [
    { what: "a missing URL", url: undefined, error: /missing.* redis:\/\/ or rediss:\/\/$/ },
    { what: "an empty URL", url: " ", error: /missing/ },
    { what: "an unlisted broker", url: "amqp://a:secret@host", error: /"@bq\/rabbitmq"/ },
    {
      what: "an unlisted Service Bus",
      url: "Endpoint=sb://host/;SharedAccessKey=secret",
      error: /\{ serviceBus \} from "@bq\/azure-service-bus"/,
    },
    { what: "unlisted memory", url: "memory://", error: /\{ memory \} from "@bq\/core"/ },
    { what: "another scheme", url: "postgres://a:secret@host", error: /begin with redis:\/\// },
    { what: "options for memory", url: "memory://?a=1", factories: { memory }, error: /without/ },
    { what: "an empty list", url: "redis://host", factories: {}, error: /no transport is listed/ },
    { what: "an array", url: "redis://host", factories: [memory], error: /must be an object/ },
    { what: "a misspelt key", url: "amqp://host", factories: { amqp: memory }, error: /rabbitmq/ },
    { what: "a transport", url: "memory://", factories: { memory: memory() }, error: /a function/ },
  ]
) {
  test(`transportFor() refuses ${what}, and shows no password`, () => {
    const choose = () => transportFor(url, factories as TransportFactories);
    assert.throws(choose, { code: "invalid_option", message: error });
    assert.throws(choose, ({ message }: Error) => !message.includes("secret"));
  });
}
