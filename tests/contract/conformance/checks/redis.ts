/**
 * The sections `redis`, `redis_delay` and `redis_layout`. What needs a server finds it through
 * {@linkcode Servers}; without one those cases have no result. Contract: R95, T2.
 *
 * @module
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import { type Delivery, reconcile } from "@bq/core/transport";
import { readEnvelope, reemit } from "@bq/core/codec";
import { delayedScore, zsetKeys } from "@bq/redis";
import { latin, latinText } from "../../../fixtures/bytes.ts";
import { environment } from "../../../fixtures/harness.ts";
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

/** The score of a delayed message. Contract: R6. */
export const checkRedisDelay: CaseCheck = ({ value }) => {
  const score = delayedScore(number(value, "now") * 1_000, number(value, "delay") * 1_000);
  assert.equal(score, number(value, "expect_score"), "the score");
};

/** Names of the keys. Contract: R1. */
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
      assert.deepEqual(
        (await fixture.readKeys()).ready,
        [latinText(body)],
        `the element, ${layout}`,
      );
      const delivery = await fixture.reserveOne();
      assert.equal(latinText(delivery.body), latinText(body), `what is reserved, ${layout}`);
    } finally {
      await fixture.close();
    }
  }
};

/** A history of one queue on a live server. Contract: R6, R10–R17, R35, R36, R42, R64–R75. */
export const checkRedisHistory: CaseCheck = async ({ value }, _suite, servers) => {
  const layout = string(value, "layout");
  assert.ok(layout === "zset" || layout === "legacy", `unknown layout '${layout}'`);
  const retryAfter = member(value, "retry_after");
  const batch = member(value, "migration_batch_size");
  const tokens = new TokenPin();
  const fixture = await Fixture.open(await portOf(servers), {
    layout,
    bytes: tokens.bytes,
    // The suite shows the members that cjson makes. Contract: R48.
    ...(layout === "zset" ? { reserve: "cjson" } : {}),
    ...(retryAfter === undefined
      ? {}
      : { retryAfterMs: retryAfter === null ? null : Number(retryAfter) * 1_000 }),
    ...(batch === undefined ? {} : { migrationBatchSize: Number(batch) }),
  });
  try {
    await fixture.writeKeys(stateOf(record(value, "state")));
    const leased = new Map<string, Delivery>();
    for (const step of list(value, "steps")) {
      assert.ok(isRecord(step), "a step is no object");
      fixture.now = number(step, "now");
      const outcome = await perform(fixture, step, leased, tokens);
      const expected = member(step, "expect");
      if (!isRecord(expected)) continue;
      checkOutcome(outcome, expected);
      await assertState(fixture, expected);
    }
  } finally {
    await fixture.close();
  }
};

/** The result of a reserve: null when there was nothing. */
type Outcome = Delivery | null | undefined;

async function perform(
  fixture: Fixture,
  step: JsonRecord,
  leased: Map<string, Delivery>,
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
      if (typeof name === "string" && delivery) leased.set(name, delivery);
      return delivery ?? null;
    }
    default:
      await settle(fixture, step, await reservationOf(fixture, step, leased, tokens));
      return undefined;
  }
}

/** A reservation by the name of its reserve, or one that the case spells out. */
async function reservationOf(
  fixture: Fixture,
  step: JsonRecord,
  leased: Map<string, Delivery>,
  tokens: TokenPin,
): Promise<Delivery> {
  const reservation = member(step, "reservation");
  if (typeof reservation === "string") {
    const delivery = leased.get(reservation);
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
    case "dead_letter":
      await settleOne(subscription, delivery, {
        kind: "deadLetter",
        record: delivery.body,
        queue: fixture.transport.policy.deadLetterQueue(fixture.queue),
        reason: "failed",
      });
      return;
    default:
      assert.fail(`unknown op '${string(step, "op")}'`);
  }
}

function checkOutcome(delivery: Outcome, expected: JsonRecord): void {
  const outcome = member(expected, "outcome");
  if (outcome !== undefined) {
    const poison = delivery &&
      (delivery.undecodable || readEnvelope(delivery.body).validate().status !== "ok");
    assert.equal(!delivery ? "empty" : poison ? "poison" : "delivered", outcome, "the outcome");
  }
  const body = member(expected, "handler_body");
  if (typeof body === "string") {
    assert.equal(delivery && latinText(delivery.body), utf8(body), "what the handler gets");
  }
  const reported = member(expected, "reported_attempts");
  if (reported !== undefined && delivery) {
    const reconciled = reconcile(readEnvelope(delivery.body).attempts, delivery.counting);
    assert.equal(reconciled + 1, reported, "the attempts that are reported");
  }
}

async function portOf(servers: Servers | undefined): Promise<number> {
  const port = await servers?.redis?.();
  if (port !== undefined) return port;
  assert.ok(!environment("BQ_REQUIRE_REDIS"), "BQ_REQUIRE_REDIS is set and there is no Redis");
  throw new AbsentServer("without a Redis server");
}
