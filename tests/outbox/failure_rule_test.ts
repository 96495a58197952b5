/**
 * Tests what the relay does with each kind of failed publish (`outbox/rows.ts`, `outbox/batch.ts`).
 * `failure_rule_brokers_test.ts` tests which kind each broker's faults have.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, BabelQueueError, ConnectionError, memory } from "@bq/core";
import { Outbox, OutboxRelay, sqliteStore } from "@bq/core/outbox";
import { recorder } from "@bq/core/testing";
import { markFull, markRefusal, type PublishOutcome, PublishWindow } from "@bq/core/transport";
import { classifyFailure } from "../../outbox/rows.ts";
import { text } from "../fixtures/bytes.ts";
import { openSqlite } from "../fixtures/databases.ts";
import { test } from "../fixtures/harness.ts";
import { URN } from "./fixture.ts";

const QUEUE_FULL = markFull(new Error("full"));
const TEMPORARY_REFUSAL = markRefusal(new ConnectionError("no link"), "later");

/** Writes a row for each note, and flushes a relay with `maxAttempts: 2` three times. */
async function flushThreeTimes(notes: readonly string[], answer: (note: string) => PublishOutcome) {
  const transport = memory();
  transport.publish = (_queue, messages) =>
    Promise.resolve(messages.map(({ body }) => answer(JSON.parse(text(body)).data.note)));
  const seen = recorder();
  const bq = new BabelQueue(transport, { onEvent: seen });
  const { client, executor, close } = await openSqlite(":memory:");
  try {
    const store = sqliteStore(client);
    await store.migrate();
    for (const note of notes) await new Outbox(bq, store).publish(client, URN, { note });
    const relay = new OutboxRelay(bq, store, { maxAttempts: 2, backoffStepMs: 0 });
    let outages = 0;
    for (let pass = 0; pass < 3; pass++) {
      await relay.flush().catch(() => outages++);
      // Skip the backoff.
      await executor.execute("UPDATE babelqueue_outbox SET available_at = NULL");
    }
    const { parked } = await store.backlog();
    return {
      outages,
      backoffsMs: seen.of("outboxFailed").map(({ retryInMs }) => retryInMs),
      parked,
    };
  } finally {
    await bq.close();
    await close();
  }
}

/**
 * What three flushes of one row yield: rejected flushes, the backoff in each `outboxFailed` event, and _parked_ rows,
 * which are no longer tried. The attempt that parks a row emits `outboxParked` instead.
 */
const REACTIONS = {
  "waits": { outages: 3, backoffsMs: [], parked: 0 },
  // After `maxAttempts`, a row waits a second even without a backoff.
  "keeps retrying": { outages: 0, backoffsMs: [0, 1_000, 1_000], parked: 0 },
  "parks after maxAttempts": { outages: 0, backoffsMs: [0], parked: 1 },
  "parks immediately": { outages: 0, backoffsMs: [], parked: 1 },
};

const CASES: { what: string; error: Error; note?: string; relay: keyof typeof REACTIONS }[] = [
  { what: "a lost connection", error: new ConnectionError("lost"), relay: "waits" },
  {
    what: "a full broker that refuses all rows",
    error: markRefusal(new Error("alarm", { cause: QUEUE_FULL }), "outage"),
    relay: "waits",
  },
  {
    what: "a connection error that is a temporary refusal",
    error: TEMPORARY_REFUSAL,
    relay: "keeps retrying",
  },
  {
    what: "a cause that is a temporary refusal",
    error: new Error("failed", { cause: TEMPORARY_REFUSAL }),
    relay: "keeps retrying",
  },
  {
    what: "a lost connection after a temporary refusal",
    error: new ConnectionError("lost", { cause: TEMPORARY_REFUSAL }),
    relay: "waits",
  },
  {
    what: "a connection error caused by a full queue",
    error: new ConnectionError("no producer", { cause: QUEUE_FULL }),
    relay: "keeps retrying",
  },
  {
    what: "a full queue and a row under 1 MiB",
    error: QUEUE_FULL,
    note: "x".repeat(1_040_000),
    relay: "keeps retrying",
  },
  {
    what: "a full queue and a row over 1 MiB",
    error: QUEUE_FULL,
    note: "é".repeat(524_288), // Two bytes each, and the envelope adds more.
    relay: "parks after maxAttempts",
  },
  {
    what: "a missing permission",
    error: new ConnectionError("denied", { fatal: true }),
    relay: "parks after maxAttempts",
  },
  {
    what: "an unsupported delay",
    error: new BabelQueueError("unsupported", "no delays"),
    relay: "parks immediately",
  },
];

for (const { what, error, note = "", relay } of CASES) {
  test(`OutboxRelay ${relay} for ${what}`, async () => {
    const reaction = await flushThreeTimes([note], () => ({ status: "failed", error }));
    assert.deepEqual(reaction, REACTIONS[relay]);
  });
}

test("OutboxRelay does not park a row that is uncertain for a temporary reason", async () => {
  // The neighbour is confirmed only when it is resent alone, which puts the blame on the first row.
  // Each pass confirms one neighbour, so that the first row uses up its attempts.
  let previousNote = "";
  let sendsOfFirstRow = 0;
  const { parked } = await flushThreeTimes(["first", "second", "third"], (note) => {
    const followsResend = previousNote === "first" && sendsOfFirstRow % 2 === 0;
    previousNote = note;
    if (note !== "first") {
      return followsResend ? { status: "confirmed" } : { status: "failed", error: QUEUE_FULL };
    }
    sendsOfFirstRow++;
    return { status: "uncertain", error: TEMPORARY_REFUSAL };
  });
  assert.equal(parked, 0);
});

test("a publish that times out before it is sent counts as a temporary refusal", async () => {
  const window = new PublishWindow<string>({
    closed: new AbortController().signal,
    limits: { maxItems: 1, maxOpen: 1 },
    send: (_lane, _batch, allEnded) => allEnded,
  });
  const [outcome] = await window.publish("orders", ["message"], AbortSignal.abort());
  assert.ok(outcome?.status === "failed", `the publish is ${outcome?.status}`);
  assert.equal(classifyFailure(outcome.error, /* isConnected */ true), "later");
});
