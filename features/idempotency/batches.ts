/**
 * Gathers the writes of one turn of the event loop, so that a store sends them in one call.
 *
 * @module
 */

import { turn } from "../../core/clock.ts";
import { outsideTrace } from "../../internal/util/trace_context.ts";
import { isWorkerd } from "../../internal/util/workerd.ts";

/** A claim, or a mark. */
export interface Write {
  readonly key: string;
  /** Null for a mark. */
  readonly token: string | null;
  /** How long it lasts, in milliseconds; null = forever. */
  readonly ms: number | null;
}

/** Adds a write to a batch. Without a result, the caller sends it alone, and so gets an error of its own. */
export type Batched<Result> = (write: Write) => Promise<Result | undefined>;

/** Bounds the time for which one call holds a server, or its locks. */
const MAX_WRITES = 64;

/**
 * A batch is sent in the async context of its first write, and on workerd in that write's request, which may end first.
 *
 * @param hasOnePlace Returns true while the context of a call cannot change where it goes.
 * @param send Sends two or more writes with distinct keys, and gives their results in order.
 */
export function batched<Result>(
  hasOnePlace: () => boolean,
  send: (writes: readonly Write[]) => Promise<readonly Result[]>,
): Batched<Result> {
  let open: { writes: Map<string, Write>; results: Promise<readonly Result[]> } | undefined;
  const sendSoon = async (writes: Map<string, Write>): Promise<readonly Result[]> => {
    await turn();
    if (open?.writes === writes) open = undefined;
    return writes.size === 1 ? [] : await outsideTrace(() => send([...writes.values()]));
  };
  return (write) => {
    if (isWorkerd() || !hasOnePlace()) return Promise.resolve(undefined);
    if (open === undefined || open.writes.size === MAX_WRITES) {
      const writes = new Map<string, Write>();
      open = { writes, results: sendSoon(writes) };
    }
    if (open.writes.has(write.key)) return open.results.then(() => undefined);
    const index = open.writes.size;
    open.writes.set(write.key, write);
    return open.results.then((results) => results[index]);
  };
}
