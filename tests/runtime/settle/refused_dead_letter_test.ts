/**
 * Tests a worker whose broker refuses its dead letters (`runtime/settle/settler.ts`, and
 * `decideFailedWrite` in `runtime/delivery/decide.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { type Settlement, SettleWriteError } from "@bq/core/transport";
import { bytes, text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { PULSAR_KEY_SHARED, RABBITMQ } from "../traits/brokers.ts";
import { withBroker } from "../traits/fixture.ts";
import type { Given, Traits } from "../traits/simulated_broker.ts";

const ON_LAST_ATTEMPT: Given = { counting: { replaces: 2 } };

function fail(): never {
  throw new Error("no such customer");
}

function refusing(traits: Traits, ...kinds: Settlement["kind"][]): Traits {
  const refusal = ({ kind }: Settlement) =>
    kinds.includes(kind) ? new SettleWriteError("access refused") : undefined;
  return { ...traits, refusal };
}

test("RabbitMQ: the worker keeps the message, runs it only once, and stays ready", () =>
  withBroker(refusing(RABBITMQ, "deadLetter"), {}, async (fixture) => {
    const { bq, broker, clock, seen, start, started } = fixture;
    broker.put([ON_LAST_ATTEMPT]);
    await start(fail);
    await clock.advance(10_000);
    assert.deepEqual(started, [0]);
    assert.equal(broker.unsettled, 1);
    assert.notEqual(seen.of("writeFailed").length, 0);
    assert.deepEqual(bq.health().reasons, []);
  }));

test("RabbitMQ: the worker is not ready once 1,000 refused dead letters stop it receiving", () =>
  withBroker(refusing(RABBITMQ, "deadLetter"), {}, async ({ bq, broker, clock, start }) => {
    broker.put(Array(1_000).fill(ON_LAST_ATTEMPT));
    await start(fail);
    await clock.advance(500);
    assert.deepEqual(bq.health().reasons, [
      "the worker for 'shop' cannot write a retry or dead letter: access refused",
    ]);
  }));

test("Pulsar: a copy with a delay of 30 s and the same count replaces the message", () =>
  withBroker(refusing(PULSAR_KEY_SHARED, "deadLetter"), {}, async ({ broker, start }) => {
    broker.put([ON_LAST_ATTEMPT]);
    await start(fail);
    const { settlement } = broker.settled[0]!;
    assert.ok(settlement.kind === "retry", `the settlement was '${settlement.kind}'`);
    assert.equal(settlement.delayMs, 30_000);
    assert.equal(settlement.attempts, 2);
    assert.equal(JSON.parse(text(settlement.body)).attempts, 2);
  }));

test("Pulsar: the copy of a poison message has the same bytes", () =>
  withBroker(refusing(PULSAR_KEY_SHARED, "deadLetter"), {}, async ({ broker, start }) => {
    broker.put([{ body: bytes("not JSON") }]);
    await start(fail);
    const { settlement } = broker.settled[0]!;
    assert.ok(settlement.kind === "retry", `the settlement was '${settlement.kind}'`);
    assert.equal(text(settlement.body), "not JSON");
  }));

const REQUEUED = [
  { what: "has an unsupported schema version", message: { schemaVersion: "2" }, alsoRefused: [] },
  { what: "keeps crashing workers", message: { counting: { floor: 9 } }, alsoRefused: [] },
  { what: "cannot be copied either", message: ON_LAST_ATTEMPT, alsoRefused: ["retry"] },
] as const;

for (const { what, message, alsoRefused } of REQUEUED) {
  test(`Pulsar: a message that ${what} is requeued`, () => {
    const traits = refusing(PULSAR_KEY_SHARED, "deadLetter", ...alsoRefused);
    // The simulated broker redelivers immediately, so a slow receive keeps the loop finite.
    return withBroker({ ...traits, receiveMs: 100 }, {}, async ({ broker, clock, start }) => {
      broker.put([message]);
      await start(fail);
      await clock.advance(150);
      assert.deepEqual(broker.settled.map(({ settlement }) => settlement.kind), ["return"]);
    });
  });
}
