/**
 * Tests how `Tenure` (`transports/kafka/groups/tenure.ts`) counts crashes on a partition, through
 * the commit metadata that each worker leaves for the next. Here, a worker has _crashed_ if another
 * takes over before it calls `release()`.
 *
 * A _suspect_ is an unsettled record that two crashed workers had delivered. Its crash count starts
 * at 1, and that of any other record is 0. After two crashes close together, the next worker is
 * _careful_: it delivers a record only once committed metadata covers it.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import {
  MAX_NOTE_LENGTH,
  readNote,
  writeNote,
} from "../../../../transports/kafka/groups/commit_note.ts";
import { Tenure } from "../../../../transports/kafka/groups/tenure.ts";
import { test } from "../../../fixtures/harness.ts";

function metadataOf(tenure: Tenure, offset: bigint): string {
  return writeNote(offset, tenure.note(offset, "last", []), MAX_NOTE_LENGTH).text;
}

interface WorkerOptions {
  /** The committed offset at which the worker starts. */
  readonly offset: bigint;
  /** The worker delivers the records below this offset. */
  readonly reach: bigint;
  readonly maxAttempts?: number;
}

/** Starts a worker that finds `metadata` in the partition's last commit. */
function startWorker(metadata: string, { offset, reach, maxAttempts = 3 }: WorkerOptions): Tenure {
  const tenure = new Tenure(maxAttempts);
  const note = readNote(offset, metadata);
  if (note !== undefined) tenure.inherit(offset, note, "next", 1_000);
  tenure.request(offset, reach - 1n);
  tenure.allow();
  tenure.delivered(reach - 1n);
  return tenure;
}

function takeOver(previous: Tenure, options: WorkerOptions): Tenure {
  return startWorker(metadataOf(previous, options.offset), options);
}

/** Returns the crash counts of the four records at `from`, and whether the worker is careful. */
function crashState(tenure: Tenure, from: bigint): { crashes: number[]; isCareful: boolean } {
  const crashes = [0n, 1n, 2n, 3n].map((n) => tenure.crashesOf(from + n));
  return { crashes, isCareful: !tenure.allows(from + 100n) };
}

const NORMAL = { crashes: [0, 0, 0, 0], isCareful: false };

/** Returns a second worker with records 0 to 2. The first crashed with records 0 and 1. */
function afterOneCrash(): Tenure {
  return takeOver(startWorker("", { offset: 0n, reach: 2n }), { offset: 0n, reach: 3n });
}

test("after one crash, no record is a suspect and the worker is not careful", () => {
  assert.deepEqual(crashState(afterOneCrash(), 0n), NORMAL);
});

test("only records involved in two crashes are suspects, even with a clean stop in between", () => {
  const second = afterOneCrash();
  second.release();
  const third = takeOver(second, { offset: 0n, reach: 3n });
  assert.deepEqual(crashState(third, 0n), NORMAL);

  // The third worker crashes with records 0 to 2, but record 2 was not in the first crash.
  const fourth = takeOver(third, { offset: 0n, reach: 4n });
  assert.deepEqual(crashState(fourth, 0n), { crashes: [1, 1, 0, 0], isCareful: true });
});

test("a crash is forgotten once the committed offset is 1,000 past its records", () => {
  const second = afterOneCrash();
  second.delivered(1_005n);
  const third = takeOver(second, { offset: 1_002n, reach: 1_006n });
  assert.deepEqual(crashState(third, 1_002n), NORMAL);
});

test("a crash is forgotten once the next worker has caught up", () => {
  const second = afterOneCrash();
  second.drained(3n);
  second.delivered(6n);
  const third = takeOver(second, { offset: 3n, reach: 7n });
  assert.deepEqual(crashState(third, 3n), NORMAL);
});

test("a record that crashes workers before a commit covers it is a suspect after four crashes", () => {
  // The metadata of the first two workers does not cover record 50.
  const third = takeOver(afterOneCrash(), { offset: 3n, reach: 51n });
  assert.deepEqual(crashState(third, 3n), { ...NORMAL, isCareful: true });

  const fourth = takeOver(third, { offset: 50n, reach: 51n });
  const fifth = takeOver(fourth, { offset: 50n, reach: 51n });
  assert.deepEqual(crashState(fifth, 50n).crashes, [1, 0, 0, 0]);
});

test("with maxAttempts 2, a record that no commit covered is a suspect after three crashes, and no sooner", () => {
  const maxAttempts = 2;
  const first = startWorker("", { offset: 0n, reach: 2n, maxAttempts });
  const second = takeOver(first, { offset: 0n, reach: 3n, maxAttempts });
  assert.deepEqual(crashState(second, 0n), NORMAL);
  const third = takeOver(second, { offset: 3n, reach: 51n, maxAttempts });
  assert.deepEqual(crashState(third, 50n).crashes, [0, 0, 0, 0]);
  const fourth = takeOver(third, { offset: 50n, reach: 51n, maxAttempts });
  assert.deepEqual(crashState(fourth, 50n).crashes, [1, 0, 0, 0]);

  // If the third worker catches up instead, its later crash counts as a first crash.
  third.drained(51n);
  third.delivered(51n);
  const afterCatchUp = takeOver(third, { offset: 51n, reach: 52n, maxAttempts });
  assert.deepEqual(crashState(afterCatchUp, 51n), NORMAL);
});

test("a suspect's count rises if it crashes while running alone, but not if it is requeued unstarted", () => {
  const third = takeOver(afterOneCrash(), { offset: 0n, reach: 2n });
  third.runsAlone(0n);
  third.endSoloRun(0n, false);
  assert.equal(third.crashesOf(0n), 1);

  third.runsAlone(1n);
  const fourth = takeOver(third, { offset: 0n, reach: 2n });
  assert.deepEqual(crashState(fourth, 0n).crashes, [1, 2, 0, 0]);
});

test("a worker reads the crash counts in the metadata of version 0.4.0", () => {
  // "DC" is a reach of 3, with suspects below offset 2. "BC" gives offset 1 a count of 2.
  const worker = startWorker("bq1.0.old.DC.BC.", { offset: 0n, reach: 1n });
  assert.deepEqual(crashState(worker, 0n).crashes, [1, 2, 0, 0]);
});

test("the metadata after a crash has only the fields that version 0.4.0 knows", () => {
  // "DA" is a reach of 3, with no suspects. "qfA" records the crash as a count of 0 at offset
  // 1,002, where it will be forgotten.
  assert.equal(metadataOf(afterOneCrash(), 0n), "bq1.0.last.DA.qfA.");
});
