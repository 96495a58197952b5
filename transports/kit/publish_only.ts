/**
 * Builds a transport that can publish but not subscribe. The edge transports, which reach their
 * brokers over HTTP, use it instead of `defineTransport`.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { cannotOpen, notOpen } from "./rules.ts";
import type { Outgoing, PublishOutcome, Transport, TransportContext } from "./transport.ts";

/** Publishes messages, with the same guarantees as `Transport.publish`. */
export type PublishFunction = (
  queue: string,
  messages: readonly Outgoing[],
  signal: AbortSignal | undefined,
) => Promise<readonly PublishOutcome[]>;

/**
 * Creates a transport that only publishes. Its `subscribe` rejects with `unsupported`.
 *
 * @param facts The properties shared with the broker's full transport, plus `subpath`, the import
 *   path of this transport. Errors name `subpath`, and its parent path as the full transport.
 * @param open Creates the publish function without sending anything. Its signal aborts on `close`.
 * @returns The transport, not yet open.
 */
export function publishOnlyTransport(
  facts: Pick<Transport, "name" | "capabilities" | "policy" | "forCompanion" | "checkHeaders"> & {
    readonly subpath: string;
  },
  open: (context: TransportContext, closing: AbortSignal) => PublishFunction,
): Transport {
  const { name, subpath, capabilities, policy } = facts;
  const closeController = new AbortController();
  const close = (): Promise<void> => Promise.resolve(closeController.abort());
  // Undefined until the transport is opened.
  let publishToBroker: PublishFunction | undefined;
  return {
    name,
    policy,
    forCompanion: facts.forCompanion ?? {},
    ...(facts.checkHeaders && { checkHeaders: facts.checkHeaders }),
    capabilities: Object.freeze({ ...capabilities, peek: false, size: false }),
    open(context) {
      const { aborted } = closeController.signal;
      if (aborted || publishToBroker) return Promise.reject(cannotOpen(subpath, aborted));
      publishToBroker = open(context, closeController.signal);
      return Promise.resolve();
    },
    async publish(queue, messages, { signal } = {}) {
      const { aborted } = closeController.signal;
      if (aborted || !publishToBroker) throw notOpen(`publish to '${queue}'`, subpath, aborted);
      return await publishToBroker(queue, messages, signal);
    },
    subscribe(queue) {
      const broker = subpath.split("/")[1];
      const reason = `'${subpath}' can only publish; to run a worker, use '@bq/${broker}' ` +
        `('@bq/core/${broker}' if installed from git)`;
      return Promise.reject(
        new BabelQueueError("unsupported", `Cannot subscribe to '${queue}': ${reason}`),
      );
    },
    close,
    [Symbol.asyncDispose]: close,
  };
}
