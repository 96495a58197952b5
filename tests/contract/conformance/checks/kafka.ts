/**
 * Checks the conformance sections `kafka`, `kafka_poison` and `backoff` against
 * `transports/kafka/`. Some checks also use a live broker if one is available.
 *
 * A _tier_ is a retry topic with a fixed delay. Tiers are numbered from 1. The _version gate_ keeps
 * a record with an unsupported schema version from reaching a handler.
 *
 * Contract: K1, K13, K20–K26, K53.
 *
 * @module
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { BabelQueueError } from "@bq/core";
import { readEnvelope } from "@bq/core/codec";
import { reemit } from "../../../../core/splice.ts";
import { versionGate } from "@bq/core/transport";
import { DEFAULT_RETRY_TIERS_MS } from "@bq/kafka";
import { bytes, fieldText as textOf } from "../../../fixtures/bytes.ts";
import {
  buildPublishRecord,
  buildRetryRecord,
  deliveryOf,
} from "../../../../transports/kafka/message.ts";
import { chooseRetryTier, retryTopic } from "../../../../transports/kafka/tiers/choose_tier.ts";
import { withGroupFixture } from "../../../transports/kafka/group_fixture.ts";
import { headersOf } from "../../../transports/kafka/fixture.ts";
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
import { AbsentServer, type CaseCheck } from "../run.ts";
import { workerOutcomes } from "./kafka_poison_worker.ts";
import { checkGate } from "./counting.ts";
import { checkThreeStatuses, rawBody } from "./validation.ts";

const NOW_MS = 1_760_000_000_000;

/**
 * A published record has the unchanged body, no key, the expected headers, and `meta.created_at` as
 * its timestamp.
 */
export const checkKafkaProjection: CaseCheck = async ({ value }, suite, servers) => {
  const body = suite.read(string(value, "envelope_file"));
  const port = await servers?.kafka?.();
  if (port === undefined) throw new AbsentServer("without a Kafka broker");
  await withGroupFixture({ port }, {}, async (group) => {
    const queue = await group.newQueue();
    // With `CreateTime`, the broker keeps the producer's timestamp instead of writing its own.
    await group.fixture.configure([queue], {
      "message.timestamp.type": "CreateTime",
      "retention.ms": "-1",
    });
    const transport = await group.open();
    const [outcome] = await transport.publish(queue, [{ body }]);
    assert.equal(outcome?.status, "confirmed");
    const [written] = await group.fixture.read(queue);
    assertSameJson(textOf(written!.value), textOf(body), "the record's value");
    assertSameJson(written!.key, null, "the record's key");
    assert.deepEqual(Object.fromEntries(headersOf(written!)), { ...record(value, "headers") });
    assertSameJson(
      written!.timestampMs,
      JSON.parse(textOf(body)).meta.created_at,
      "the record's timestamp",
    );
  });
};

/**
 * The version gate gives the expected result for a version, both directly and when it is read from
 * a record's header. A version of `null` stands for a header without a value.
 */
export const checkKafkaGate: CaseCheck = async (item, suite, servers) => {
  await checkGate(item, suite, servers);
  const { value, parent } = item;
  const version = member(value, "value");
  const headers = value["absent"] === true
    ? []
    : [[string(parent, "property"), version === null ? null : bytes(String(version))] as const];
  const { schemaVersion } = deliveryOf("orders", {
    topic: "orders",
    partition: 0,
    offset: 0n,
    key: null,
    value: suite.read(string(parent, "fixture")),
    headers,
    timestampMs: NOW_MS,
  });
  const expected = string(value, "expect") === "decode" ? "pass" : "gated";
  assertSameJson(versionGate(schemaVersion), expected, "the gate's result for the record");
};

/**
 * A body has the expected validation status. On a live broker, a worker dead-letters it as poison
 * unless it is valid and has a supported version.
 */
export const checkKafkaPoison: CaseCheck = async (item, suite, servers) => {
  await checkThreeStatuses(item, suite, servers);
  const port = await servers?.kafka?.();
  if (port === undefined) return;
  const bodies = list(item.parent, "cases").map((poisonCase) => {
    assert.ok(isRecord(poisonCase), `a case is not an object: ${JSON.stringify(poisonCase)}`);
    return [string(poisonCase, "name"), rawBody({ value: poisonCase })] as const;
  });
  const outcome = (await workerOutcomes(suite, port, bodies)).get(string(item.value, "name"));
  // The status does not cover the version, which must be supported before a handler runs.
  const { versionSupported } = readEnvelope(rawBody(item)).validate();
  const isValid = string(item.value, "expect") === "ok" && versionSupported;
  const expected = isValid ? "handled" : "poison record";
  assertSameJson(outcome, expected, "the worker's outcome");
};

/**
 * A delayed publish is either rejected, or addressed to the expected tier with the expected
 * headers.
 */
export const checkKafkaDelay: CaseCheck = ({ value }) => {
  const routing = routingOf(value);
  const delayMs = number(value, "delay_ms");
  const publish = () => buildPublishRecord({ body: bytes("{}"), delayMs }, undefined, routing);
  const expected = member(value, "expect");
  if (expected === "reject") {
    assert.throws(publish, BabelQueueError);
    return;
  }
  assert.ok(isRecord(expected), `unknown expectation ${JSON.stringify(expected)}`);
  const tier = routing.tiersMs.indexOf(number(expected, "tier_ms")) + 1;
  const written = publish();
  assertSameJson(written.topic, retryTopic(routing.topic, tier), "the record's topic");
  assertHeaders(written, record(expected, "headers"));
};

/** A retry is either rejected, or its record has the expected tier, key, attempts and headers. */
export const checkKafkaRetryTier: CaseCheck = ({ value }, suite) => {
  const routing = routingOf(value);
  const attemptsBefore = attemptsOf(value);
  const key = member(value, "key");
  const body = reemit(suite.read("fixtures/order-created.json"), { attempts: attemptsBefore + 1 });
  const source = {
    topic: routing.topic,
    value: body,
    key: typeof key === "string" ? bytes(key) : null,
    headers: [],
  };
  const retry = () => buildRetryRecord(source, { body, attempts: attemptsBefore + 1 }, routing);
  const expected = member(value, "expect");
  if (expected === "reject") {
    assert.throws(retry, BabelQueueError);
    return;
  }
  assert.ok(isRecord(expected), `unknown expectation ${JSON.stringify(expected)}`);
  const tier = chooseRetryTier(routing.tiersMs, attemptsBefore);
  assert.deepEqual(tier, { number: number(expected, "n"), delayMs: number(expected, "tier_ms") });
  const written = retry();
  assertSameJson(written.topic, string(expected, "topic"), "the record's topic");
  const expectedKey = member(expected, "key");
  assertSameJson(
    written.key === null ? undefined : textOf(written.key),
    expectedKey,
    "the record's key",
  );
  assertAttemptsAndHeaders(written, expected);
};

/**
 * Runs {@linkcode checkKafkaRetryTier}, then lets a handler fail on a live broker. The retry
 * reaches the expected tier or, if it is rejected, the committed offset stays at 0.
 */
export const checkKafkaRetry: CaseCheck = async (item, suite, servers) => {
  await checkKafkaRetryTier(item, suite, servers);
  const port = await servers?.kafka?.();
  if (port === undefined) return;
  const { value } = item;
  const { tiersMs } = routingOf(value);
  const attempts = attemptsOf(value);
  const body = reemit(suite.read("fixtures/order-created.json"), { attempts });
  await withGroupFixture({ port }, { retryTiersMs: tiersMs }, async (group) => {
    const queue = await group.newQueue();
    await group.fixture.write(queue, [{ value: body, headers: { "bq-attempts": `${attempts}` } }]);
    const { bq } = group.client(queue, { deadLetter: true, maxAttempts: 100 });
    const expected = member(value, "expect");
    const stop = new AbortController();
    bq.handle(JSON.parse(textOf(body)).job, () => {
      // Without tiers, the worker would run all the attempts itself. A stop requeues the record.
      if (expected === "reject") stop.abort();
      throw new Error("fails");
    });
    await bq.consume({ maxMessages: 1, waitMs: 20_000, signal: stop.signal });
    await bq.close();
    if (expected === "reject") {
      const settlement = { kind: "retry", body, attempts: attempts + 1, delayMs: 0 } as const;
      const subscription = await group.subscribeTo(queue);
      const delivery = await group.receiveOne(subscription);
      await assert.rejects(settleOne(subscription, delivery, settlement), BabelQueueError);
      const committed = await group.fixture.committed(group.groupId, queue);
      assert.equal(committed, 0n, `offset ${committed} was committed despite the rejected retry`);
      return;
    }
    assert.ok(isRecord(expected), `unknown expectation ${JSON.stringify(expected)}`);
    const [written] = await group.fixture.read(retryTopic(queue, number(expected, "n")));
    assert.ok(written !== undefined, "nothing is on the tier's topic");
    assertAttemptsAndHeaders(written, expected, queue);
  });
};

/** `retryTopic()` returns the expected name for a tier. */
export const checkKafkaTopicName: CaseCheck = ({ value }) => {
  const topic = retryTopic(string(value, "work_topic"), number(value, "n"));
  assert.equal(topic, string(value, "expect_topic"));
};

/** `DEFAULT_RETRY_TIERS_MS` equals the tiers that the suite recommends. */
export const checkKafkaDefaultTiers: CaseCheck = ({ value }) => {
  assert.deepEqual([...DEFAULT_RETRY_TIERS_MS], list(value, "expect"));
};

function attemptsOf(value: JsonRecord): number {
  return Number(member(value, "attempts") ?? member(value, "attempts_before"));
}

function routingOf(value: JsonRecord): { topic: string; tiersMs: number[]; nowMs: number } {
  const tiersMs = list(value, "retry_tiers_ms").map(Number);
  return { topic: string(value, "work_topic"), tiersMs, nowMs: NOW_MS };
}

type WrittenRecord = Parameters<typeof headersOf>[0] & { readonly value: Uint8Array | null };

function assertAttemptsAndHeaders(
  written: WrittenRecord,
  expected: JsonRecord,
  topic?: string,
): void {
  const { attempts } = JSON.parse(textOf(written.value));
  assert.deepEqual({ attempts }, { attempts: number(expected, "body_attempts") });
  const headers = { ...record(expected, "headers") };
  // Cases share the live broker, so each uses a unique topic instead of the one that it names.
  if (topic !== undefined) headers["bq-original-topic"] = topic;
  assertHeaders(written, headers);
}

function assertHeaders(written: Parameters<typeof headersOf>[0], expected: JsonRecord): void {
  const headers = new Map(headersOf(written));
  for (const [name, value] of Object.entries(expected)) {
    assertSameJson(headers.get(name), value, `the header ${name}`);
  }
}
