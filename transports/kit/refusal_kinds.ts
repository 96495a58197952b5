/**
 * Records on an error why a broker refused a write. The kind decides whether an outbox parks a row,
 * and whether a worker keeps a retry.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";

/**
 * Why a write was refused.
 *
 * - `tooLarge`: the broker will never accept this message.
 * - `outage`: the broker refuses every write although the client is connected, for example because
 *   a token has expired. An outbox waits, and counts no failure against its rows.
 * - `noDelay`: the broker cannot delay a copy, although the policy says that it can. The worker
 *   delays it locally.
 * - `nearlyFull`: like `full`, but the transport did not try, so no failed write is reported.
 * - `full`: the queue or broker has no room. A worker keeps its retry, and an outbox its row.
 * - `later`: this write may succeed later, and others may succeed now. An outbox keeps its row, but
 *   a worker treats it as any failed write.
 *
 * @internal Exported for the packages of this library.
 */
export type RefusalKind = "tooLarge" | "outage" | "noDelay" | "nearlyFull" | "full" | "later";

/** If several kinds apply, the first of these counts. */
const PRECEDENCE: readonly RefusalKind[] = [
  "tooLarge",
  "outage",
  "noDelay",
  "nearlyFull",
  "full",
  "later",
];
/** A string rather than a symbol or a `WeakMap`, because the library can be loaded twice. */
const MARK = "~refusal";
/** Maximum number of errors to follow through `cause`, because the chain may be circular. */
const MAX_CAUSES = 10;

/**
 * Marks an error as a refusal, and returns it. An earlier mark stays if it has precedence.
 *
 * @internal Exported for the packages of this library.
 */
export function markRefusal<Thrown>(error: Thrown, kind: RefusalKind): Thrown {
  const value = firstByPrecedence([kind, ownRefusalOf(error)]);
  Reflect.defineProperty(Object(error), MARK, { value, configurable: true });
  return error;
}

/**
 * Returns the refusal that an error or its causes report. `tooLarge` counts only on the error
 * itself, because a cause may concern another message.
 *
 * @internal Exported for the packages of this library.
 */
export function refusalOf(error: unknown): RefusalKind | undefined {
  const kinds = causesOf(error).map(ownRefusalOf);
  return firstByPrecedence(kinds.filter((kind, depth) => depth === 0 || kind !== "tooLarge"));
}

/** Like `refusalOf`, but ignores the error's causes. */
export function ownRefusalOf(error: unknown): RefusalKind | undefined {
  // A transport reports the size of a copy or dead letter through `SettleWriteError.tooLarge`.
  return orUndefined(() => Object(error).tooLarge === true ? "tooLarge" : Object(error)[MARK]);
}

/** Returns an error and its causes, the outermost first. */
export function causesOf(error: unknown): unknown[] {
  const causes: unknown[] = [];
  for (let current = error; current !== undefined && causes.length < MAX_CAUSES;) {
    causes.push(current);
    current = orUndefined(() => Object(current).cause);
  }
  return causes;
}

function firstByPrecedence(kinds: readonly (RefusalKind | undefined)[]): RefusalKind | undefined {
  return PRECEDENCE.find((kind) => kinds.includes(kind));
}
