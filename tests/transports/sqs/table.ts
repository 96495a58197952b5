/**
 * The settle table of SQS, cell by cell, on a real server. Contract: S6, S20, S21, S23, S24, S25, S28, S32.
 *
 * @module
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import {
  BODY_AFTER_TWO_ATTEMPTS,
  SAMPLE_BODY,
  SAMPLE_URN,
  sampleBodyWith,
} from "../../contract/vectors.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, withFixture } from "./fixture.ts";

/** The result of one delivery. A reason, or `raw` for unchanged bytes, names a dead-letter record. */
type Cell = "deleted" | "delayed" | "left" | "failed" | "unknown_urn" | "poison" | "raw";

interface Row {
  readonly body: string;
  readonly fails?: true;
  readonly gated?: true;
  readonly withoutDeadLetterQueue?: true;
  readonly options?: BabelQueueOptions;
  readonly cells: readonly [on: Cell, off?: Cell, withDelete?: Cell];
}

const COLUMNS: readonly BabelQueueOptions[] = [
  { deadLetter: true },
  { deadLetter: { queue: null } },
  { deadLetter: true, onUnknownUrn: "delete" },
];
const UNKNOWN = sampleBodyWith({ job: '"job":"urn:babel:shop:other"' });
const ROWS: Readonly<Record<string, Row>> = {
  "handled": { body: SAMPLE_BODY, cells: ["deleted", "deleted", "deleted"] },
  "fails below the cap": {
    body: SAMPLE_BODY,
    fails: true,
    cells: ["delayed", "delayed", "delayed"],
  },
  "fails at the cap": {
    body: BODY_AFTER_TWO_ATTEMPTS,
    fails: true,
    cells: ["failed", "deleted", "failed"],
  },
  "unknown, fail": { body: UNKNOWN, cells: ["delayed", "delayed"] },
  "unknown, fail at the cap": {
    body: UNKNOWN,
    options: { maxAttempts: 1 },
    cells: ["unknown_urn", "deleted"],
  },
  "unknown, delete": {
    body: UNKNOWN,
    options: { onUnknownUrn: "delete" },
    cells: ["deleted", "deleted"],
  },
  "unknown, release": {
    body: UNKNOWN,
    options: { onUnknownUrn: "release", maxAttempts: 1 },
    cells: ["delayed", "delayed"],
  },
  "unknown, dead_letter": {
    body: UNKNOWN,
    options: { onUnknownUrn: "dead_letter" },
    cells: ["unknown_urn", "deleted"],
  },
  "poison": { body: "not JSON", cells: ["poison", "left", "deleted"] },
  "gated": { body: SAMPLE_BODY, gated: true, cells: ["raw", "left", "deleted"] },
  "the record cannot be sent": {
    body: BODY_AFTER_TWO_ATTEMPTS,
    fails: true,
    withoutDeadLetterQueue: true,
    cells: ["left"],
  },
};

const REQUESTS: Partial<Record<Cell, readonly string[]>> = {
  deleted: ["DeleteMessageBatch"],
  delayed: ["ChangeMessageVisibilityBatch 100"],
  left: [],
};

async function check(fixture: Fixture, row: Row, column: number): Promise<void> {
  const { peer, queue } = fixture;
  const cell = row.cells[column]!;
  if (row.withoutDeadLetterQueue) await peer.forbidDead(queue, true);
  const version = { DataType: "Number", StringValue: row.gated ? "2" : "1" };
  await peer.send(queue, row.body, { "bq-schema-version": version });
  const delays = { retry: { baseMs: 99_001 }, unknownUrnReleaseDelayMs: 99_001 };
  const { bq } = fixture.client({ ...delays, ...COLUMNS[column], ...row.options });
  await bq.handle(SAMPLE_URN, () => assert.ok(!row.fails)).consume({
    maxMessages: 1,
    waitMs: 30_000,
  });

  const requests = fixture.calls.flatMap(({ name, input }) =>
    (input["Entries"] as { VisibilityTimeout?: number }[] ?? [])
      .map(({ VisibilityTimeout = "" }) => `${name} ${VisibilityTimeout}`.trim())
  );
  // Only the send shows that a queue is missing, because a role may be unable to look it up.
  const refused = row.withoutDeadLetterQueue ? ["SendMessageBatch"] : undefined;
  assert.deepEqual(
    requests,
    refused ?? REQUESTS[cell] ?? ["SendMessageBatch", "DeleteMessageBatch"],
  );
  assert.deepEqual(await peer.count(queue), [0, 0, cell === "left" || cell === "delayed" ? 1 : 0]);
  if (cell in REQUESTS) return;
  const { Body, MessageAttributes } = await fixture.take(fixture.dead);
  if (cell === "raw") assert.equal(Body, row.body);
  else assert.equal(JSON.parse(Body).dead_letter.reason, cell);
  if (cell === "poison") return;
  assert.equal(MessageAttributes?.["bq-schema-version"]?.StringValue, version.StringValue);
}

/** Registers a test for each row, on a standard and on a FIFO queue. */
export function tableTests(server: string, url: () => string, ignore: boolean): void {
  for (const [title, row] of Object.entries(ROWS)) {
    for (const fifo of [false, true]) {
      test(`${server}, ${fifo ? "FIFO" : "standard"} queue: ${title} → ${row.cells}`, async () => {
        for (const column of row.cells.keys()) {
          await withFixture(url(), (fixture) => check(fixture, row, column), { fifo });
        }
      }, { ignore });
    }
  }
}

/** Registers the test of FIFO groups. Contract: S3. */
export function groupTest(server: string, url: () => string, ignore: boolean): void {
  test(`${server}: a failing FIFO message blocks only its own group`, async () => {
    await withFixture(url(), async (fixture) => {
      const { bq } = fixture.client({ maxAttempts: 1_000, retry: { baseMs: 1_000 } });
      const handled: unknown[] = [];
      bq.handle(SAMPLE_URN, ({ name }, { attempt }) => {
        if (name === "a1") assert.ok(attempt > 1 && handled.includes("b2"));
        if (handled.push(name) === 4) void bq.stop();
      });
      const names = ["a1", "a2", "b1", "b2"];
      for (const name of names) await bq.publish(SAMPLE_URN, { name }, { key: name[0]! });
      await bq.run({ concurrency: 4 });
      assert.deepEqual(handled, ["b1", "b2", "a1", "a2"]);
    }, { fifo: true });
  }, { ignore });
}
