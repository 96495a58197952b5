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

interface Batch<Result> {
  readonly writes: Map<string, Write>;
  readonly results: Promise<readonly Result[]>;
  sendNow(): void;
}

/** Bounds the time for which one call holds a server, or its locks. */
const MAX_WRITES = 64;

/**
 * A batch is sent in the async context of its first write, and on workerd in that write's request, which may end first.
 *
 * @param hasOnePlace Returns true while the context of a call cannot change where it goes.
 * @param send Sends two or more writes with distinct keys, and gives their results in order.
 * @param earlyCalls While fewer calls are under way, a claim that has company does not wait for the end of the turn.
 * Handlers whose claims share a call also end together, and then wait for each other's CPU time inside their slots.
 */
export function batched<Result>(
  hasOnePlace: () => boolean,
  send: (writes: readonly Write[]) => Promise<readonly Result[]>,
  earlyCalls: number = 0,
): Batched<Result> {
  let open: Batch<Result> | undefined;
  let calls = 0;
  const begin = (): Batch<Result> => {
    const writes = new Map<string, Write>();
    const { promise: due, resolve: sendNow } = Promise.withResolvers<void>();
    void turn().then(sendNow);
    const results = due.then(async () => {
      if (open?.writes === writes) open = undefined;
      if (writes.size === 1) return [];
      calls++;
      try {
        return await outsideTrace(() => send([...writes.values()]));
      } finally {
        calls--;
      }
    });
    return { writes, results, sendNow };
  };
  return (write) => {
    if (isWorkerd() || !hasOnePlace()) return Promise.resolve(undefined);
    if (open === undefined || open.writes.size === MAX_WRITES) open = begin();
    if (open.writes.has(write.key)) return open.results.then(() => undefined);
    const index = open.writes.size;
    open.writes.set(write.key, write);
    if (write.token !== null && index > 0 && calls < earlyCalls) open.sendNow();
    return open.results.then((results) => results[index]);
  };
}
