/**
 * A beginner's mistakes name their cure.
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
async function unhandled(urn: string): Promise<{ event: BabelQueueEvent; letter: string }> {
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
  const [letter] = await Array.fromAsync(bq.transport.peek!("default.dlq", { max: 1 }));
  await bq.close();
  return { event: events.find(({ type }) => type === "unknown_urn")!, letter: text(letter!.body) };
}

function lineOf(urn: string): string {
  return `BabelQueue unknown_urn: queue=default urn=${urn} messageId=m1 attempt=1`;
}

test("the nearest URN is searched once for each queue, and again after a new handler", () => {
  const router = new Router();
  const route = router.add(CREATED, () => {}, { queue: "orders" }, false);
  let searches = 0;
  Object.defineProperty(route, "urn", { get: () => (searches++, CREATED) });
  for (let line = 0; line < 3; line++) {
    assert.equal(router.nearestUrn(MISSPELT, "orders"), CREATED);
    assert.equal(router.nearestUrn("urn:babel:other", "orders"), undefined);
  }
  assert.equal(searches, 2);
  assert.equal(router.nearestUrn(MISSPELT, "mail"), undefined);
  router.add(CREATED, () => {}, { queue: "mail" }, false);
  assert.equal(router.nearestUrn(MISSPELT, "mail"), CREATED);
});

test("only the log of an unknown URN names the nearest one with a handler", async () => {
  const { event, letter } = await unhandled(MISSPELT);
  assert.equal(
    describeEvent(event),
    `${lineOf(MISSPELT)} (the most similar URN with a handler is '${CREATED}')`,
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
    JSON.parse(letter).dead_letter.error,
    `Cannot handle a message from 'default': no handler for '${MISSPELT}'`,
  );
  assert.ok(!letter.includes(CREATED));
});

test("the log names no URN that is far off, or has its handler on another queue", async () => {
  for (const urn of ["urn:babel:mail:send", "urn:babel:orders:shiped"]) {
    assert.equal(describeEvent((await unhandled(urn)).event), lineOf(urn));
  }
});

test("a delay advises the companion first, in the form that the transport takes", async () => {
  const url = "http://127.0.0.1:1";
  const credentials = { accessKeyId: "test", secretAccessKey: "test" };
  const rows: [() => Transport, string][] = [
    [() => redis(), "true"],
    [() => redisHttp({ url, credentials: { token: "test" } }), "redisHttpCompanion(server)"],
    [
      () => sqsFetch({ url: `sqs://us-east-1?endpoint=${url}`, credentials }),
      "redisCompanion(url)",
    ],
  ];
  for (const [transport, form] of rows) {
    const bq = new BabelQueue(transport());
    const advisesIt = ({ message }: Error): boolean =>
      message.split("`")[1] === `companion: ${form}`;
    for (const options of [{ delayMs: 3_600_000 }, { cancelable: true }]) {
      await assert.rejects(bq.publish(CREATED, {}, options), advisesIt);
      await assert.rejects(publishOnce(transport(), CREATED, {}, options), advisesIt);
    }
    await bq.close();
  }
});

test("a host, a port or a password for Redis gets examples of the URL", () => {
  for (const factory of [redis, redisCompanion]) {
    for (const options of [{ host: "cache", port: 6380 }, { password: "s3cret" }]) {
      assert.throws(() => factory(options as never), ({ message }: Error) => {
        assert.ok(message.startsWith(`Cannot set option '${Object.keys(options)[0]}': `));
        assert.ok(message.includes(`${factory.name}("redis://localhost:6379")`));
        for (const [url] of message.matchAll(/redis:[^"]+/g)) factory(url);
        return !message.includes("s3cret");
      });
    }
  }
});
