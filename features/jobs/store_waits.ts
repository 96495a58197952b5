/**
 * Awaits the companion's store from inside a job's run. The store's time does not count towards the
 * handler's timeout, and its failure does not count as an attempt.
 *
 * @module
 */

import { messageOf } from "../../core/thrown.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import { PartialOutageError } from "../../runtime/delivery/outage.ts";

export function awaitStore<T>(ctx: MessageContext, work: Promise<T>): Promise<T> {
  return ctx.untimed(work.catch(throwStoreOutage));
}

export function throwStoreOutage(cause: unknown): never {
  throw new PartialOutageError(messageOf(cause), { cause });
}
