/**
 * Checks the conformance section `trace-id` against `otel/ids.ts`, the codec and the worker. A
 * `trace_id` may be any text, and must survive every step unchanged.
 *
 * @module
 */

import assert from "node:assert/strict";
import { EnvelopeCodec, readEnvelope } from "@bq/core/codec";
import { traceIdOf } from "@bq/core/otel";
import { reemit } from "../../../../core/splice.ts";
import { parseUuidDigits } from "../../../../otel/ids.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { ONE_DELIVERY, QUEUE, queuedBodies, withFixture } from "../../fixture.ts";
import { SAMPLE_URN } from "../../vectors.ts";
import { type JsonRecord, record, string } from "../json.ts";
import type { CaseCheck } from "../run.ts";

/** The step that the case's `mode` names gives the expected trace id. Contract: C241, C245. */
export const checkTraceId: CaseCheck = async ({ value }) => {
  assert.deepEqual(await resultOf(value), record(value, "expect"));
};

async function resultOf(value: JsonRecord): Promise<JsonRecord> {
  const traceId = string(value, "trace_id");
  const body = bytes(JSON.stringify({ ...EnvelopeCodec.make(SAMPLE_URN, {}), trace_id: traceId }));
  switch (string(value, "mode")) {
    case "map":
      return {
        trace_id_hex: await traceIdOf(traceId),
        mapping: parseUuidDigits(traceId) === undefined ? "hash" : "decode",
      };
    case "decode":
      return {
        decoded: readEnvelope(body).validate().status === "ok",
        trace_id: EnvelopeCodec.decode(body).trace_id,
      };
    case "reemit":
      return { trace_id: EnvelopeCodec.decode(reemit(body, { attempts: 1 })).trace_id };
    case "downstream":
      return { trace_id: await downstreamTraceId(body) };
    case "make": {
      const { trace_id } = EnvelopeCodec.make(string(value, "urn"), {}, { traceId });
      return { trace_id, trace_id_hex: await traceIdOf(trace_id) };
    }
    default:
      assert.fail(`unknown mode '${value["mode"]}'`);
  }
}

/** Returns the trace id of a message that the handler of `body` publishes. */
async function downstreamTraceId(body: Uint8Array): Promise<unknown> {
  let traceId: unknown;
  await withFixture(
    {},
    async (_, ctx) => void await ctx.publish(SAMPLE_URN, {}, { queue: "downstream" }),
    async ({ bq, transport }) => {
      await bq.publishRaw(QUEUE, body);
      await bq.consume(ONE_DELIVERY);
      const [published] = await queuedBodies(transport, "downstream");
      assert.ok(published !== undefined, "the handler published nothing");
      traceId = JSON.parse(published).trace_id;
    },
  );
  return traceId;
}
