/**
 * Checks the conformance section `traceparent` against `otel/traceparent.ts` and `otel/ids.ts`.
 *
 * @module
 */

import assert from "node:assert/strict";
import { parseTraceparent, traceIdOf } from "../../../../otel/mod.ts";
import { record } from "../json.ts";
import type { CaseCheck } from "../run.ts";

/**
 * A valid `traceparent` supplies the consumer's trace id, parent span and flags. Without one, the
 * trace id is derived from the envelope's `trace_id`. Contract: C248.
 */
export const checkTraceparent: CaseCheck = async (item) => {
  const { mode, traceparent, trace_id } = item.value;
  assert.equal(mode, "extract", `unknown mode '${mode}'`);
  const parent = parseTraceparent(traceparent as string | null);
  const extracted = parent === null
    ? { source: "trace_id", trace_id_hex: await traceIdOf(trace_id as string) }
    : {
      source: "traceparent",
      trace_id_hex: parent.traceId,
      parent_span_id: parent.spanId,
      flags: parent.traceFlags.toString(16).padStart(2, "0"),
    };
  assert.deepEqual(extracted, record(item.value, "expect"));
};
