/**
 * Compares the validation and the retry copies of bodies with those of the published Python SDK.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import fc from "fast-check";
import { bytes, text } from "../fixtures/bytes.ts";
import { IS_SHORT_RUN, test } from "../fixtures/harness.ts";
import { canonicalBodies } from "../core/documents.ts";
import { absentPython } from "../fixtures/interop/python.ts";
import { bodies, everyMember } from "./python_validation/bodies.ts";
import { compare, type Disagreement } from "./python_validation/comparison.ts";
import { DIFFERENCES, explanations } from "./python_validation/differences.ts";
import {
  type PythonAnswer,
  type PythonValidator,
  startPythonValidator,
} from "./python_validation/python.ts";

const ignore = await absentPython();

/** Bodies for each seed. */
const RUNS = IS_SHORT_RUN ? 3_000 : 12_000;
/** Seed whose corpus is the same on every run; the other one is new each time. */
const FIXED_SEED = 1_240;
/** The maximum length of a body in a failure message, in characters. */
const SHOWN = 2_000;

async function withValidator(use: (validator: PythonValidator) => Promise<void>): Promise<void> {
  const validator = await startPythonValidator();
  try {
    await use(validator);
  } finally {
    await validator.close();
  }
}

/** Returns the findings that no documented difference explains. */
function unexplained(body: Uint8Array, answer: PythonAnswer): readonly Disagreement[] {
  return compare(body, answer).disagreements
    .filter((found) => explanations(found, body).length === 0);
}

function report(body: Uint8Array, found: readonly Disagreement[]): string {
  const lines = found.map(({ aspect, ours, theirs }) =>
    `  ${aspect}: ours ${JSON.stringify(ours)}, theirs ${JSON.stringify(theirs)}`.slice(0, SHOWN)
  );
  return [
    "Both sides differ where no rule lets them, on the body",
    `  ${JSON.stringify(text(body)).slice(0, SHOWN)}`,
    `  in base64 ${Buffer.from(body).toString("base64").slice(0, SHOWN)}`,
    ...lines,
  ].join("\n");
}

/** Fails with the first body of a batch on which both sides differ. */
async function assertAgreement(
  validator: PythonValidator,
  batch: readonly Uint8Array[],
): Promise<void> {
  const answers = await validator.validator(batch);
  for (const [index, body] of batch.entries()) {
    const found = unexplained(body, answers[index] as PythonAnswer);
    if (found.length > 0) assert.fail(report(body, found));
  }
}

/** Looks at a generated corpus in one batch; only a failing one is taken body by body, to shrink it. */
async function assertAgreementOn(validator: PythonValidator, seed: number): Promise<void> {
  const batch = fc.sample(bodies, { seed, numRuns: RUNS });
  const answers = await validator.validator(batch);
  const counts = { ok: 0, poison: 0 };
  const failing = batch.filter((body, index) => {
    const answer = answers[index] as PythonAnswer;
    counts[answer.status]++;
    return unexplained(body, answer).length > 0;
  });
  if (failing.length > 0) {
    const single = fc.asyncProperty(bodies, (body) => assertAgreement(validator, [body]));
    await fc.assert(single, { seed, numRuns: RUNS, includeErrorInReport: true });
    await assertAgreement(validator, failing);
  }
  assert.ok(counts.ok > RUNS / 5 && counts.poison > RUNS / 5, JSON.stringify(counts));
}

test(
  "validations and retries equal those of the Python SDK on a fixed corpus",
  () => withValidator((validator) => assertAgreementOn(validator, FIXED_SEED)),
  { ignore, timeoutMs: 120_000 },
);

test("validations and retries equal those of the Python SDK on a new corpus", () => {
  const seed = crypto.getRandomValues(new Int32Array(1))[0] ?? 0;
  console.log(`corpus of seed ${seed}`);
  return withValidator((validator) => assertAgreementOn(validator, seed));
}, { ignore, timeoutMs: 120_000 });

test(
  "validations equal those of the Python SDK for every member with every kind of value",
  () => withValidator((validator) => assertAgreement(validator, everyMember())),
  { ignore },
);

const SEVERAL = '{"urn":"u","job":"\\u006f","data":{"n":1.5e3,"n":[true,null]},"meta":' +
  '{"schema_version":1,"ts":1,"id":"\u00e9","ext":{"a":"b\\\\"}},"attempts":3,"dead_letter":null}';

test(
  "validations equal those of the Python SDK on every prefix and every flipped bit of a body",
  () =>
    withValidator((validator) => {
      const damaged = [canonicalBodies('{"n":"\u00e9","m":-1.5e3}'), SEVERAL].flatMap((text) => {
        const body = bytes(text);
        return Array.from(body).flatMap((byte, at) => [
          body.slice(0, at),
          ...[1, 2, 4, 8, 16, 32, 64, 128].map((mask) => body.with(at, byte ^ mask)),
        ]);
      });
      return assertAgreement(validator, damaged);
    }),
  { ignore },
);

test(
  "every documented difference still shows in the Python SDK, and nothing else on its example",
  () =>
    withValidator(async (validator) => {
      const examples = DIFFERENCES.map(({ example }) =>
        typeof example === "string" ? bytes(example) : example
      );
      await assertAgreement(validator, examples);
      const answers = await validator.validator(examples);
      const gone = DIFFERENCES.filter((difference, index) => {
        const body = examples[index] as Uint8Array;
        const { disagreements } = compare(body, answers[index] as PythonAnswer);
        return !disagreements.some((found) => explanations(found, body).includes(difference));
      });
      assert.deepEqual(gone.map(({ rule, name }) => `${rule}: ${name}`), []);
    }),
  { ignore },
);
