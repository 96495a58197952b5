/**
 * Tests a decision table from `docs/contract/sqs.md`, which says how a worker settles each kind of
 * message (`transports/sqs/subscription.ts`). A _row_ is a kind of message, a _column_ is a client
 * configuration, and a _cell_ is the expected result. Contract: S6, S20, S21, S23, S24, S25, S28,
 * S32.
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

/**
 * The result of one delivery. `left` means that the message stays in flight. `failed`,
 * `unknown_urn` and `poison` are a dead letter's reason, and `raw` is a dead letter whose body is
 * unchanged.
 */
type Cell = "deleted" | "delayed" | "left" | "failed" | "unknown_urn" | "poison" | "raw";

type Column = "deadLetterOn" | "deadLetterOff" | "deleteUnknown";

interface Row {
  readonly body: string;
  readonly handlerFails?: true;
  readonly hasUnsupportedVersion?: true;
  readonly isDeadLetterForbidden?: true;
  readonly options?: BabelQueueOptions;
  readonly cells: Readonly<Partial<Record<Column, Cell>>>;
}

const COLUMNS: Readonly<Record<Column, BabelQueueOptions>> = {
  deadLetterOn: { deadLetter: true },
  deadLetterOff: { deadLetter: { queue: null } },
  deleteUnknown: { deadLetter: true, onUnknownUrn: "delete" },
};
const UNKNOWN_URN_BODY = sampleBodyWith({ job: '"job":"urn:babel:shop:other"' });
const ROWS: Readonly<Record<string, Row>> = {
  "the handler succeeds": {
    body: SAMPLE_BODY,
    cells: { deadLetterOn: "deleted", deadLetterOff: "deleted", deleteUnknown: "deleted" },
  },
  "the handler fails with attempts left": {
    body: SAMPLE_BODY,
    handlerFails: true,
    cells: { deadLetterOn: "delayed", deadLetterOff: "delayed", deleteUnknown: "delayed" },
  },
  "the handler fails on the last attempt": {
    body: BODY_AFTER_TWO_ATTEMPTS,
    handlerFails: true,
    cells: { deadLetterOn: "failed", deadLetterOff: "deleted", deleteUnknown: "failed" },
  },
  "an unknown URN with attempts left": {
    body: UNKNOWN_URN_BODY,
    cells: { deadLetterOn: "delayed", deadLetterOff: "delayed" },
  },
  "an unknown URN on the last attempt": {
    body: UNKNOWN_URN_BODY,
    options: { maxAttempts: 1 },
    cells: { deadLetterOn: "unknown_urn", deadLetterOff: "deleted" },
  },
  "an unknown URN with onUnknownUrn 'delete'": {
    body: UNKNOWN_URN_BODY,
    options: { onUnknownUrn: "delete" },
    cells: { deadLetterOn: "deleted", deadLetterOff: "deleted" },
  },
  "an unknown URN with onUnknownUrn 'release'": {
    body: UNKNOWN_URN_BODY,
    options: { onUnknownUrn: "release", maxAttempts: 1 },
    cells: { deadLetterOn: "delayed", deadLetterOff: "delayed" },
  },
  "an unknown URN with onUnknownUrn 'dead_letter'": {
    body: UNKNOWN_URN_BODY,
    options: { onUnknownUrn: "dead_letter" },
    cells: { deadLetterOn: "unknown_urn", deadLetterOff: "deleted" },
  },
  "a body that is not JSON": {
    body: "not JSON",
    cells: { deadLetterOn: "poison", deadLetterOff: "left", deleteUnknown: "deleted" },
  },
  "an unsupported schema version": {
    body: SAMPLE_BODY,
    hasUnsupportedVersion: true,
    cells: { deadLetterOn: "raw", deadLetterOff: "left", deleteUnknown: "deleted" },
  },
  "the dead letter cannot be sent": {
    body: BODY_AFTER_TWO_ATTEMPTS,
    handlerFails: true,
    isDeadLetterForbidden: true,
    cells: { deadLetterOn: "left" },
  },
};

/** The requests expected for each result that has no dead letter. */
const REQUESTS: Partial<Record<Cell, readonly string[]>> = {
  deleted: ["DeleteMessageBatch"],
  // The delay of 99,001 ms is rounded up to 100 s.
  delayed: ["ChangeMessageVisibilityBatch 100"],
  left: [],
};

async function assertCell(fixture: Fixture, row: Row, column: Column): Promise<void> {
  const { peer, queue } = fixture;
  const cell = row.cells[column]!;
  if (row.isDeadLetterForbidden) fixture.forbidDead();
  const version = { DataType: "Number", StringValue: row.hasUnsupportedVersion ? "2" : "1" };
  await peer.send(queue, row.body, { "bq-schema-version": version });
  const delays = { retry: { baseMs: 99_001 }, unknownUrnReleaseDelayMs: 99_001 };
  const { bq } = fixture.client({ ...delays, ...COLUMNS[column], ...row.options });
  await bq.handle(SAMPLE_URN, () => assert.ok(!row.handlerFails, "planned failure")).consume({
    maxMessages: 1,
    waitMs: 30_000,
  });

  const requests = fixture.calls.flatMap(({ name, input }) =>
    (input["Entries"] as { VisibilityTimeout?: number }[] ?? [])
      .map(({ VisibilityTimeout = "" }) => `${name} ${VisibilityTimeout}`.trim())
  );
  const refusedSend = row.isDeadLetterForbidden ? ["SendMessageBatch"] : undefined;
  assert.deepEqual(
    requests,
    refusedSend ?? REQUESTS[cell] ?? ["SendMessageBatch", "DeleteMessageBatch"],
  );
  const inFlight = cell === "left" || cell === "delayed" ? 1 : 0;
  assert.deepEqual(await peer.size(queue), { ready: 0, delayed: 0, inFlight });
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
    const columns = Object.keys(row.cells) as Column[];
    const results = columns.map((column) => `${row.cells[column]} (${column})`).join(", ");
    for (const fifo of [false, true]) {
      test(`${server}, ${fifo ? "FIFO" : "standard"} queue: ${title} → ${results}`, async () => {
        for (const column of columns) {
          await withFixture(url(), (fixture) => assertCell(fixture, row, column), { fifo }).catch(
            (cause) => {
              throw new Error(`Column ${column} failed: ${cause}`, { cause });
            },
          );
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
        // Message a1 fails at least once, and keeps failing until group b has finished.
        if (name === "a1") assert.ok(attempt > 1 && handled.includes("b2"), "planned failure");
        handled.push(name);
        if (handled.length === 4) void bq.stop();
      });
      const names = ["a1", "a2", "b1", "b2"];
      for (const name of names) await bq.publish(SAMPLE_URN, { name }, { key: name[0]! });
      await bq.run({ concurrency: 4 });
      assert.deepEqual(handled, ["b1", "b2", "a1", "a2"]);
    }, { fifo: true });
  }, { ignore });
}
