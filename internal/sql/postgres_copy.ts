/**
 * Tracks the COPY streams of a `postgres` transaction. Any other statement during a COPY fails the
 * whole transaction, so the idempotency store checks `isCopying` before it sends a heartbeat.
 *
 * @module
 */

/** The parts of a Node stream that show whether its COPY has finished. */
interface CopyStream {
  readonly destroyed?: boolean;
  readonly writableFinished?: boolean;
  /** `ended` is true once the last row arrives. The public `readableEnded` waits for its reader. */
  readonly _readableState?: { readonly ended: boolean };
}

export interface Copies {
  /** The stream of each COPY query, or an empty placeholder until the server responds. */
  readonly streams: Map<object, CopyStream>;
  /** True if the transaction has set its own idle timeout. */
  readonly hasIdleTimeout: boolean;
}

export const copiesByClient: WeakMap<object, Copies> = new WeakMap();

/** Records a query as a COPY if it is marked `streaming` or later resolves with a stream. */
export function trackCopy(
  { streams }: Copies,
  query: Promise<unknown> & { readonly streaming?: boolean },
): void {
  if (query.streaming) streams.set(query, {});
  // Bypass the query's own `then`, which would send the query.
  Promise.prototype.then.call(
    query,
    (result) => {
      if (typeof result?.pipe === "function") streams.set(query, result);
      else streams.delete(query);
    },
    () => streams.delete(query),
  );
}

/**
 * Patches a query's `readable()` to lift the transaction's own idle timeout first. The server sees
 * the transaction as idle once the rows are in the socket buffers, but no heartbeat can be sent
 * until the reader has consumed them. A slow reader would therefore run into the timeout.
 */
export function resetIdleTimeoutOnRead(query: object, tx: object): void {
  const { readable } = query as { readable(): Promise<unknown> };
  Reflect.set(query, "readable", async (): Promise<unknown> => {
    await (tx as { unsafe(sql: string): unknown }).unsafe(
      "SET LOCAL idle_in_transaction_session_timeout TO DEFAULT",
    );
    return await readable.call(query);
  });
}

/** Returns true while a transaction's `client` is in a COPY. Also forgets finished streams. */
export function isCopying(client: unknown): boolean {
  const streams = copiesByClient.get(client as object)?.streams;
  if (streams === undefined) return false;
  for (const [query, stream] of streams) {
    if (stream.destroyed || stream.writableFinished || stream._readableState?.ended) {
      streams.delete(query);
    }
  }
  return streams.size > 0;
}
