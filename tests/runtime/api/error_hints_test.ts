/**
 * Tests that errors and logs suggest a fix for common beginner mistakes: a misspelt URN
 * (`runtime/api/router.ts`), a delay that needs a companion store, and Redis connection options
 * that belong in the URL (`transports/redis/connecting/url_parts.ts`).
 *
 * @module
 * @level unit
 */

import { BabelQueue, type BabelQueueEvent, describeEvent, memory } from "@bq/core";
import { publishOnce } from "@bq/core/edge";
import type { Transport } from "@bq/core/transport";
import { redis, redisCompanion } from "@bq/redis";
import { redisHttp } from "@bq/redis/http";
import { sqsFetch } from "@bq/sqs/fetch";
import assert from "node:assert/strict";
import { Router } from "../../../runtime/api/router.ts";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";

const CREATED = "urn:babel:orders:created";
const MISSPELT = "urn:babel:order:created";
const SHIPPED = "urn:babel:orders:shipped";

/** Returns the event and the dead letter of a message without a handler. */
async function consumeUnknownUrn(
  urn: string,
): Promise<{ event: BabelQueueEvent; deadLetter: string }> {
  const events: BabelQueueEvent[] = [];
  const bq = new BabelQueue(memory(), {
    deadLetter: true,
    maxAttempts: 1,
    onEvent: (event) => void events.push(event),
  });
  bq.handle(CREATED, () => {});
  bq.handle(SHIPPED, () => {}, { queue: "shipping" });
  await bq.publish(urn, {}, { messageId: "m1" });
  await bq.consume({ queue: "default", waitMs: 0 });
  const [deadLetter] = await Array.fromAsync(bq.transport.peek!("default.dlq", { max: 1 }));
  await bq.close();
  return {
    event: events.find(({ type }) => type === "unknown_urn")!,
    deadLetter: text(deadLetter!.body),
  };
}

function logLineWithoutHint(urn: string): string {
  return `BabelQueue unknown_urn: queue=default urn=${urn} messageId=m1 attempt=1`;
}

test("nearestUrn() caches its result per URN and queue until a handler is added", () => {
  const router = new Router();
  const route = router.add(CREATED, () => {}, { queue: "orders" }, false);
  // A search reads the route's URN once, and a cache hit does not read it.
  let searches = 0;
  Object.defineProperty(route, "urn", {
    get: () => {
      searches++;
      return CREATED;
    },
  });
  for (let repeat = 0; repeat < 3; repeat++) {
    assert.equal(router.nearestUrn(MISSPELT, "orders"), CREATED);
    assert.equal(router.nearestUrn("urn:babel:other", "orders"), undefined);
  }
  assert.equal(searches, 2);

  // Another queue has its own cache entry, which a new handler invalidates.
  assert.equal(router.nearestUrn(MISSPELT, "mail"), undefined);
  router.add(CREATED, () => {}, { queue: "mail" }, false);
  assert.equal(router.nearestUrn(MISSPELT, "mail"), CREATED);
});

test("the log suggests a fix for a misspelt URN, but the event and dead letter do not", async () => {
  const { event, deadLetter } = await consumeUnknownUrn(MISSPELT);
  assert.equal(
    describeEvent(event),
    `${logLineWithoutHint(MISSPELT)} (the most similar URN with a handler is '${CREATED}')`,
  );
  assert.deepEqual(event, {
    level: "warn",
    type: "unknown_urn",
    queue: "default",
    urn: MISSPELT,
    messageId: "m1",
    attempt: 1,
  });
  assert.equal(
    JSON.parse(deadLetter).dead_letter.error,
    `Cannot handle a message from 'default': no handler for '${MISSPELT}'`,
  );
  assert.ok(!deadLetter.includes(CREATED), `the dead letter has the suggestion: ${deadLetter}`);
});

const URNS_WITHOUT_HINT = [
  { what: "no handler's URN is similar", urn: "urn:babel:mail:send" },
  { what: "the similar URN is handled on another queue", urn: "urn:babel:orders:shiped" },
];

for (const { what, urn } of URNS_WITHOUT_HINT) {
  test(`the log suggests no URN if ${what}`, async () => {
    assert.equal(describeEvent((await consumeUnknownUrn(urn)).event), logLineWithoutHint(urn));
  });
}

const url = "http://127.0.0.1:1";
const credentials = { accessKeyId: "test", secretAccessKey: "test" };
const COMPANION_HINTS: readonly { name: string; transport: () => Transport; companion: string }[] =
  [
    { name: "redis", transport: () => redis(), companion: "true" },
    {
      name: "redisHttp",
      transport: () => redisHttp({ url, credentials: { token: "test" } }),
      companion: "redisHttpCompanion(server)",
    },
    {
      name: "sqsFetch",
      transport: () => sqsFetch({ url: `sqs://us-east-1?endpoint=${url}`, credentials }),
      companion: "redisCompanion(url)",
    },
  ];

for (const { name, transport, companion } of COMPANION_HINTS) {
  test(`a delayed or cancelable publish on ${name}() rejects, and first suggests 'companion: ${companion}'`, async () => {
    const bq = new BabelQueue(transport());
    const assertSuggestsCompanion = ({ message }: Error): boolean => {
      const firstCodeSpan = message.split("`")[1];
      assert.equal(firstCodeSpan, `companion: ${companion}`, `the error was: ${message}`);
      return true;
    };
    for (const options of [{ delayMs: 3_600_000 }, { cancelable: true }]) {
      await assert.rejects(bq.publish(CREATED, {}, options), assertSuggestsCompanion);
      await assert.rejects(publishOnce(transport(), CREATED, {}, options), assertSuggestsCompanion);
    }
    await bq.close();
  });
}

for (const factory of [redis, redisCompanion]) {
  for (const options of [{ host: "cache", port: 6380 }, { password: "s3cret" }]) {
    const option = Object.keys(options)[0];
    test(`${factory.name}() throws for the option '${option}', and shows example URLs`, () => {
      assert.throws(() => factory(options as never), ({ message }: Error) => {
        assert.ok(message.startsWith(`Cannot set option '${option}': `), message);
        assert.ok(message.includes(`${factory.name}("redis://localhost:6379")`), message);
        // The factory must accept every example.
        for (const [exampleUrl] of message.matchAll(/redis:[^"]+/g)) factory(exampleUrl);
        assert.ok(!message.includes("s3cret"), `the error reveals the password: ${message}`);
        return true;
      });
    });
  }
}
