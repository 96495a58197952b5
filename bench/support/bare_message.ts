/**
 * Builds and parses message envelopes without this library. The benchmarks' baselines use these
 * functions, so that they send and read the same envelope format as this library does.
 *
 * @module
 */

/** An envelope as JSON `text`, with the fields that also go into the broker's message metadata. */
export interface BareMessage {
  readonly id: string;
  readonly traceId: string;
  readonly createdAtMs: number;
  readonly text: string;
}

/** Builds an envelope with a random message id, a random trace id and the current time. */
export function bareMessage(urn: string, data: object): BareMessage {
  const [id, traceId, createdAtMs] = [crypto.randomUUID(), crypto.randomUUID(), Date.now()];
  const text = JSON.stringify({
    job: urn,
    trace_id: traceId,
    data,
    meta: { id, queue: "bench", lang: "node", schema_version: 1, created_at: createdAtMs },
    attempts: 0,
  });
  return { id, traceId, createdAtMs, text };
}

/** Parses an envelope and returns its payload, after only a minimal check of its shape. */
export function bareData(text: string): object {
  const { job, data } = JSON.parse(text);
  if (typeof job !== "string" || typeof data !== "object") throw new Error("not a message");
  return data;
}
