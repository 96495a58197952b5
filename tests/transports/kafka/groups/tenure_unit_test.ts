/**
 * How the commit metadata of a partition counts crashes from one worker to the next.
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

/** A worker that finds this metadata at `offset`, and delivers the records below `reach`. */
function worker(metadata: string, offset: bigint, reach: bigint, maxAttempts = 3): Tenure {
  const tenure = new Tenure(maxAttempts);
  const note = readNote(offset, metadata);
  if (note !== undefined) tenure.inherit(offset, note, "next", 1_000);
  tenure.request(offset, reach - 1n);
  tenure.allow();
  tenure.delivered(reach - 1n);
  return tenure;
}

function successor(last: Tenure, offset: bigint, reach: bigint): Tenure {
  return worker(metadataOf(last, offset), offset, reach);
}

/** The crashes of four records, and whether later ones wait for a commit. */
function costs(tenure: Tenure, from: bigint): { crashes: number[]; commitsFirst: boolean } {
  const crashes = [0n, 1n, 2n, 3n].map((n) => tenure.crashesOf(from + n));
  return { crashes, commitsFirst: !tenure.allows(from + 100n) };
}

const NONE = { crashes: [0, 0, 0, 0], commitsFirst: false };

/** The first worker has died with two records, and this one has three. */
function afterOneCrash(): Tenure {
  return successor(worker("", 0n, 2n), 0n, 3n);
}

test("after one crash no record is a suspect, and none waits for a commit", () => {
  assert.deepEqual(costs(afterOneCrash(), 0n), NONE);
});

test("only the records of two crashes are suspects, also with a clean stop between them", () => {
  const stopped = afterOneCrash();
  stopped.release();
  const next = successor(stopped, 0n, 3n);
  assert.deepEqual(costs(next, 0n), NONE);
  assert.deepEqual(costs(successor(next, 0n, 4n), 0n), {
    crashes: [1, 1, 0, 0],
    commitsFirst: true,
  });
});

test("a second crash costs nothing when it is far behind the first, or the worker had caught up", () => {
  const far = afterOneCrash();
  far.delivered(1_005n);
  assert.deepEqual(costs(successor(far, 1_002n, 1_006n), 1_002n), NONE);
  const idle = afterOneCrash();
  idle.drained(3n);
  idle.delivered(6n);
  assert.deepEqual(costs(successor(idle, 3n, 7n), 3n), NONE);
});

test("a record that crashes its workers before a commit names it is a suspect after four crashes", () => {
  const third = successor(afterOneCrash(), 3n, 51n);
  assert.deepEqual(costs(third, 3n), { ...NONE, commitsFirst: true });
  const fifth = successor(successor(third, 50n, 51n), 50n, 51n);
  assert.deepEqual(costs(fifth, 50n).crashes, [1, 0, 0, 0]);
});

test("with two attempts such a record is a suspect after three crashes, and one crash still costs nothing", () => {
  const next = (last: Tenure, offset: bigint, reach: bigint) =>
    worker(metadataOf(last, offset), offset, reach, 2);
  const second = next(worker("", 0n, 2n, 2), 0n, 3n);
  assert.deepEqual(costs(second, 0n), NONE);
  const third = next(second, 3n, 51n);
  assert.deepEqual(costs(third, 50n).crashes, [0, 0, 0, 0]);
  assert.deepEqual(costs(next(third, 50n, 51n), 50n).crashes, [1, 0, 0, 0]);
  third.drained(51n);
  third.delivered(51n);
  assert.deepEqual(costs(next(third, 51n, 52n), 51n), NONE);
});

test("a suspect that is requeued unstarted keeps its count, and a crash alone raises it", () => {
  const third = successor(afterOneCrash(), 0n, 2n);
  third.runsAlone(0n);
  third.endSoloRun(0n, false);
  assert.equal(third.crashesOf(0n), 1);
  third.runsAlone(1n);
  assert.deepEqual(costs(successor(third, 0n, 2n), 0n).crashes, [1, 2, 0, 0]);
});

test("the metadata of version 0.4.0 keeps its meaning, and new metadata keeps its fields", () => {
  assert.deepEqual(costs(worker("bq1.0.old.DC.BC.", 0n, 1n), 0n).crashes, [1, 2, 0, 0]);
  assert.equal(metadataOf(afterOneCrash(), 0n), "bq1.0.last.DA.qfA.");
});
