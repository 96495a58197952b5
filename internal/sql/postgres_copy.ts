/**
 * Follows the COPY streams of the package `postgres`, where a statement during a COPY fails the whole transaction.
 *
 * @module
 */

/** The part of a Node stream that shows if its COPY is over. */
interface CopyStream {
  readonly destroyed?: boolean;
  readonly writableFinished?: boolean;
  /** `ended` is true once the last row has arrived. The public `readableEnded` waits until it is read. */
  readonly _readableState?: { readonly ended: boolean };
}

/** The COPY statements of one transaction. */
export interface Copies {
  /** The stream of each query; an empty object until the server has answered. */
  readonly streams: Map<object, CopyStream>;
  /** True if the transaction has set its own idle limit. */
  readonly isLimited: boolean;
}

/** The copies of each transaction, by its `client`. */
export const copiesOf: WeakMap<object, Copies> = new WeakMap();

/** Notes a query that is being sent, if it is a COPY. */
export function followCopy(
  { streams }: Copies,
  query: Promise<unknown> & { readonly streaming?: boolean },
): void {
  if (query.streaming) streams.set(query, {});
  Promise.prototype.then.call(
    query,
    (result) =>
      typeof result?.pipe === "function" ? streams.set(query, result) : streams.delete(query),
    () => streams.delete(query),
  );
}

/**
 * Makes `readable()` of a query lift the idle limit first. The server is idle as soon as the rows are in the
 * socket's buffers, and no heartbeat can be sent until a slow reader has taken them.
 */
export function liftLimitForReading(query: object, tx: object): void {
  const { readable } = query as { readable(): Promise<unknown> };
  Reflect.set(query, "readable", async (): Promise<unknown> => {
    await (tx as { unsafe(sql: string): unknown }).unsafe(
      "SET LOCAL idle_in_transaction_session_timeout TO DEFAULT",
    );
    return await readable.call(query);
  });
}

/** Returns true while the `client` of a transaction is in a COPY. */
export function isCopying(client: unknown): boolean {
  const streams = copiesOf.get(client as object)?.streams;
  if (streams === undefined) return false;
  for (const [query, stream] of streams) {
    if (stream.destroyed || stream.writableFinished || stream._readableState?.ended) {
      streams.delete(query);
    }
  }
  return streams.size > 0;
}
