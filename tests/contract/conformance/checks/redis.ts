/**
 * Checks the conformance sections `redis`, `redis_delay` and `redis_layout` against
 * `transports/redis/`. A case that needs a server has no result if there is none.
 *
 * A _history_ is a case with an initial state for a queue's keys and a list of steps, such as
 * `reserve` or `ack`. The suite gives times in seconds.
 *
 * Contract: R95, T2.
 *
 * @module
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { type Delivery, reconcile } from "@bq/core/transport";
import { readEnvelope } from "@bq/core/codec";
import { reemit } from "../../../../core/splice.ts";
import { delayedScore } from "../../../../transports/redis/layouts/layout.ts";
import { zsetKeys } from "../../../../transports/redis/layouts/zset.ts";
import { latin, latinText } from "../../../fixtures/bytes.ts";
import { environment } from "../../../fixtures/harness.ts";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import { Fixture, utf8 } from "../../../transports/redis/fixture.ts";
import { TokenPin } from "../../../transports/redis/token_pin.ts";
import {
  assertSameJson,
  isRecord,
  type JsonRecord,
  list,
  member,
  number,
  record,
  string,
} from "../json.ts";
import { AbsentServer, type CaseCheck, type Servers } from "../run.ts";
import { assertState, stateOf } from "./redis_state.ts";
import { failInWorker, isPoisonToWorker } from "./redis_worker.ts";

/** `delayedScore()` returns the expected sorted-set score for a delay. Contract: R6. */
export const checkRedisDelay: CaseCheck = ({ value }) => {
  const score = delayedScore(number(value, "now") * 1_000, number(value, "delay") * 1_000);
  assert.deepEqual({ score }, { score: number(value, "expect_score") });
};

/** `zsetKeys()` returns the expected key names for a queue and prefix. Contract: R1. */
export const checkRedisKeys: CaseCheck = ({ value }) => {
  const keys = zsetKeys(string(value, "queue"), string(value, "key_prefix"));
  assertSameJson({ ...keys }, record(value, "expect"), "the keys");
};

/**
 * Checks that the reserved body equals the published one, byte for byte, on both layouts. Contract:
 * R61.
 */
export const checkRedisIdentity: CaseCheck = async ({ value }, suite, servers) => {
  const body = suite.read(string(value, "envelope_file"));
  for (const layout of ["legacy", "zset"] as const) {
    const fixture = await Fixture.open(await portOf(servers), { layout });
    try {
      await fixture.transport.publish(fixture.queue, [{ body }]);
      assertSameJson(
        (await fixture.readKeys()).ready,
        [latinText(body)],
        `the ready list in the ${layout} layout`,
      );
      const delivery = await fixture.reserveOne();
      assertSameJson(
        latinText(delivery.body),
        latinText(body),
        `the reserved body in the ${layout} layout`,
      );
    } finally {
      await fixture.close();
    }
  }
};

/**
 * Replays a history on a live server, and checks the outcome and the keys after each step that has
 * an `expect`. Contract: R6, R10–R17, R35, R36, R42, R64–R75.
 */
export const checkRedisHistory: CaseCheck = async ({ value }, _suite, servers) => {
  const layout = string(value, "layout");
  assert.ok(layout === "zset" || layout === "legacy", `unknown layout '${layout}'`);
  const retryAfter = member(value, "retry_after");
  const batchSize = member(value, "migration_batch_size");
  const tokens = new TokenPin();
  const fixture = await Fixture.open(await portOf(servers), {
    layout,
    queue: `${freshQueue()}-${string(value, "queue")}`,
    bytes: tokens.bytes,
    // The suite expects reserved members as Redis's cjson encodes them. Contract: R48.
    ...(layout === "zset" ? { reserve: "cjson" } : {}),
    ...(retryAfter === undefined
      ? {}
      : { retryAfterMs: retryAfter === null ? null : Number(retryAfter) * 1_000 }),
    ...(batchSize === undefined ? {} : { migrationBatchSize: Number(batchSize) }),
  });
  try {
    await fixture.writeKeys(stateOf(record(value, "state")));
    const reservedByName = new Map<string, Delivery>();
    for (const [index, step] of list(value, "steps").entries()) {
      assert.ok(isRecord(step), "a step is not an object");
      fixture.now = number(step, "now");
      const outcome = await performStep(fixture, step, reservedByName, tokens);
      const expected = member(step, "expect");
      if (!isRecord(expected)) continue;
      try {
        await assertOutcome(fixture, outcome, expected);
        await assertState(fixture, expected);
      } catch (cause) {
        throw new Error(`after step ${index + 1} (${step["op"]}): ${cause}`, { cause });
      }
    }
  } finally {
    await fixture.close();
  }
};

/**
 * A step's result: the reserved delivery, `null` if `reserve` found no message, or `undefined` for
 * any other step.
 */
type Outcome = Delivery | null | undefined;

async function performStep(
  fixture: Fixture,
  step: JsonRecord,
  reservedByName: Map<string, Delivery>,
  tokens: TokenPin,
): Promise<Outcome> {
  const op = string(step, "op");
  switch (op) {
    case "push_delayed": {
      const body = latin(utf8(string(step, "body")));
      await fixture.transport.publish(fixture.queue, [{
        body,
        delayMs: number(step, "delay") * 1_000,
      }]);
      return undefined;
    }
    case "migrate":
    case "sweep":
      await fixture.migrateOnce();
      return undefined;
    case "reserve": {
      const [delivery] = await fixture.reserve();
      const name = member(step, "as");
      if (typeof name === "string" && delivery) reservedByName.set(name, delivery);
      return delivery ?? null;
    }
    default:
      await settle(fixture, step, await reservationOf(fixture, step, reservedByName, tokens));
      return undefined;
  }
}

/**
 * Returns the delivery that a step settles. The step either uses the name that an earlier `reserve`
 * gave in `as`, or supplies a token and a body.
 */
async function reservationOf(
  fixture: Fixture,
  step: JsonRecord,
  reservedByName: Map<string, Delivery>,
  tokens: TokenPin,
): Promise<Delivery> {
  const reservation = member(step, "reservation");
  if (typeof reservation === "string") {
    const delivery = reservedByName.get(reservation);
    assert.ok(delivery !== undefined, `nothing was reserved as '${reservation}'`);
    return delivery;
  }
  assert.ok(isRecord(reservation), "the reservation is neither a name nor an object");
  return await tokens.reserve(
    fixture,
    string(reservation, "token"),
    utf8(string(reservation, "raw")),
  );
}

async function settle(fixture: Fixture, step: JsonRecord, delivery: Delivery): Promise<void> {
  const subscription = await fixture.subscription();
  const attempts = (readEnvelope(delivery.body).attempts ?? 0) + 1;
  switch (string(step, "op")) {
    case "ack":
      await settleOne(subscription, delivery, { kind: "ack" });
      return;
    case "release":
      await settleOne(subscription, delivery, {
        kind: "retry",
        body: reemit(delivery.body, { attempts }),
        attempts,
        delayMs: number(step, "delay") * 1_000,
      });
      return;
    case "terminal":
    case "retry":
      await failInWorker(fixture, step, delivery);
      return;
    case "dead_letter":
      await settleOne(subscription, delivery, {
        kind: "deadLetter",
        record: delivery.body,
        queue: fixture.transport.policy.deadLetterQueue(fixture.queue),
        reason: member(step, "reason") === "poison" ? "poison" : "failed",
      });
      return;
    default:
      assert.fail(`unknown op '${string(step, "op")}'`);
  }
}

async function assertOutcome(
  fixture: Fixture,
  delivery: Outcome,
  expected: JsonRecord,
): Promise<void> {
  const outcome = member(expected, "outcome");
  if (outcome !== undefined) {
    const isPoison = delivery && await isPoisonToWorker(fixture, delivery);
    assertSameJson(!delivery ? "empty" : isPoison ? "poison" : "delivered", outcome, "the outcome");
  }
  const body = member(expected, "handler_body");
  if (typeof body === "string") {
    assertSameJson(delivery && latinText(delivery.body), utf8(body), "the delivered body");
  }
  const reported = member(expected, "reported_attempts");
  if (reported !== undefined) {
    assert.ok(delivery, "the step expects reported_attempts, but nothing was delivered");
    const reconciled = reconcile(readEnvelope(delivery.body).attempts, delivery.counting);
    assertSameJson(reconciled + 1, reported, "the reported attempt number");
  }
}

async function portOf(servers: Servers | undefined): Promise<number> {
  const port = await servers?.redis?.();
  if (port !== undefined) return port;
  assert.ok(!environment("BQ_REQUIRE_REDIS"), "BQ_REQUIRE_REDIS is set and there is no Redis");
  throw new AbsentServer("without a Redis server");
}
