/**
 * Brings a search's warnings to the page. Operations emit them as events of the client, which an
 * operator in a browser never sees, although they explain why a filter matches nothing.
 *
 * @module
 */

import type { BabelQueue, BabelQueueEvent } from "@bq/core";

/** Returns a view of the client that also passes each warning of an operation to `onWarning`. */
export function withWarningListener(
  bq: BabelQueue,
  onWarning: (message: string) => void,
): BabelQueue {
  const emit = (event: BabelQueueEvent): void => {
    if (event.type === "warning") onWarning(event.message);
    bq.internals.emit(event);
  };
  const internals = { ...bq.internals, emit };
  return new Proxy(bq, {
    get(client, name): unknown {
      if (name === "internals") return internals;
      const member = Reflect.get(client, name);
      // Methods need the real client for its private fields.
      return typeof member === "function" ? member.bind(client) : member;
    },
  });
}
