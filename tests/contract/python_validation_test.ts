/**
 * Compares the codec in `core/` with the published Python SDK. Both validate the same bodies, and
 * create the _retry copy_ that would be republished after a failure.
 *
 * A _corpus_ is a batch of generated bodies. The results must agree, except for the _documented
 * differences_ in `python_validation/differences.ts`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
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

const CORPUS_SIZE = IS_SHORT_RUN ? 3_000 : 12_000;
/** The seed of the corpus that is the same on every run. */
const FIXED_SEED = 1_240;
/** The maximum length of a body in a failure message, in characters. */
const MAX_SHOWN_LENGTH = 2_000;

async function withValidator(use: (validator: PythonValidator) => Promise<void>): Promise<void> {
  const validator = await startPythonValidator();
  try {
    await use(validator);
  } finally {
    await validator.close();
  }
}

/** Returns the disagreements that no documented difference explains. */
function unexplainedDisagreements(body: Uint8Array, answer: PythonAnswer): readonly Disagreement[] {
  return compare(body, answer).disagreements
    .filter((found) => explanations(found, body).length === 0);
}

function formatDisagreements(body: Uint8Array, found: readonly Disagreement[]): string {
  const lines = found.map(({ aspect, ours, theirs }) =>
    `  ${aspect}: ours ${JSON.stringify(ours)}, theirs ${JSON.stringify(theirs)}`.slice(
      0,
      MAX_SHOWN_LENGTH,
    )
  );
  return [
    "This library and the Python SDK differ in an undocumented way on the body",
    `  ${JSON.stringify(text(body)).slice(0, MAX_SHOWN_LENGTH)}`,
    `  in base64 ${Buffer.from(body).toString("base64").slice(0, MAX_SHOWN_LENGTH)}`,
    ...lines,
  ].join("\n");
}

/** Fails with the first body of a batch that shows an undocumented difference. */
async function assertAgreement(
  validator: PythonValidator,
  batch: readonly Uint8Array[],
): Promise<void> {
  const answers = await validator.validator(batch);
  for (const [index, body] of batch.entries()) {
    const found = unexplainedDisagreements(body, answers[index] as PythonAnswer);
    if (found.length > 0) assert.fail(formatDisagreements(body, found));
  }
}

/** Generates a corpus from `seed`, and compares the results in one batch. */
async function assertAgreementOnCorpus(validator: PythonValidator, seed: number): Promise<void> {
  const batch = await fc.sample(bodies, { seed, numRuns: CORPUS_SIZE });
  const answers = await validator.validator(batch);
  const counts = { ok: 0, poison: 0 };
  const failing = batch.filter((body, index) => {
    const answer = answers[index] as PythonAnswer;
    counts[answer.status]++;
    return unexplainedDisagreements(body, answer).length > 0;
  });
  if (failing.length > 0) {
    // Repeat the corpus one body at a time, so that fast-check can shrink the failing body.
    const property = fc.property(bodies, (body) => assertAgreement(validator, [body]));
    await fc.assert(property, { seed, numRuns: CORPUS_SIZE });
    await assertAgreement(validator, failing);
  }
  // The comparison means little unless the corpus has plenty of both valid and poison bodies.
  assert.ok(
    counts.ok > CORPUS_SIZE / 5 && counts.poison > CORPUS_SIZE / 5,
    `the corpus is unbalanced: ${JSON.stringify(counts)}`,
  );
}

test(
  "validation results and retry copies match the Python SDK on a fixed corpus",
  () => withValidator((validator) => assertAgreementOnCorpus(validator, FIXED_SEED)),
  { ignore, timeoutMs: 120_000 },
);

test("validation results and retry copies match the Python SDK on a random corpus", () => {
  const seed = crypto.getRandomValues(new Int32Array(1))[0] ?? 0;
  console.log(`corpus of seed ${seed}`);
  return withValidator((validator) => assertAgreementOnCorpus(validator, seed));
}, { ignore, timeoutMs: 120_000 });

test(
  "validation results match the Python SDK for every member with every kind of value",
  () => withValidator((validator) => assertAgreement(validator, everyMember())),
  { ignore },
);

/** A body with the `urn` alias, escapes, a duplicate key, and the forbidden field `meta.ts`. */
const IRREGULAR_BODY = '{"urn":"u","job":"\\u006f","data":{"n":1.5e3,"n":[true,null]},"meta":' +
  '{"schema_version":1,"ts":1,"id":"\u00e9","ext":{"a":"b\\\\"}},"attempts":3,"dead_letter":null}';

test(
  "validation results match the Python SDK on every prefix and every flipped bit of a body",
  () =>
    withValidator((validator) => {
      const damaged = [canonicalBodies('{"n":"\u00e9","m":-1.5e3}'), IRREGULAR_BODY].flatMap(
        (json) => {
          const body = bytes(json);
          return Array.from(body).flatMap((byte, offset) => [
            body.slice(0, offset),
            ...[1, 2, 4, 8, 16, 32, 64, 128].map((mask) => body.with(offset, byte ^ mask)),
          ]);
        },
      );
      return assertAgreement(validator, damaged);
    }),
  { ignore },
);

test(
  "each documented difference from the Python SDK still occurs on its example, with no undocumented one",
  () =>
    withValidator(async (validator) => {
      const examples = DIFFERENCES.map(({ example }) =>
        typeof example === "string" ? bytes(example) : example
      );
      await assertAgreement(validator, examples);
      const answers = await validator.validator(examples);
      const noLongerOccurring = DIFFERENCES.filter((difference, index) => {
        const body = examples[index] as Uint8Array;
        const { disagreements } = compare(body, answers[index] as PythonAnswer);
        return !disagreements.some((found) => explanations(found, body).includes(difference));
      });
      assert.deepEqual(noLongerOccurring.map(({ rule, name }) => `${rule}: ${name}`), []);
    }),
  { ignore },
);
