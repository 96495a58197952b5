/**
 * Implements `bq.internals`, through which features such as the outbox, jobs and webhooks use a
 * client beyond its public methods. `api/internals.ts` documents each member.
 *
 * @module
 */

import { assertPushable } from "./api/flow_options.ts";
import type { ClientInternals } from "./api/internals.ts";
import { checkRetryOptions } from "./api/options.ts";
import { retryDelayMs } from "./api/retry.ts";
import { resolveRunOptions } from "./api/run_options.ts";
import { summarizeQueues } from "./api/summary.ts";
import type { ClientParts } from "./client_parts.ts";
import { deadLetterQueueOf } from "./delivery/dead_letters.ts";
import type { Registration } from "./registration.ts";

export function createInternals(parts: ClientParts, registration: Registration): ClientInternals {
  const { transport, options, connection, companion, publisher, router, runner, pool } = parts;
  const { clock, limits, maxAttempts, stallAfterMs, queue, random } = options;
  return {
    clock,
    limits,
    maxAttempts,
    retryDelayMs(attempt, { retry = {} }): number {
      return retryDelayMs({ ...options.retry, ...checkRetryOptions(retry) }, attempt, 1);
    },
    stallAfterMs,
    queue,
    companion: companion?.ready,
    companionNow: () => companion?.link,
    handleInside: (outerMiddleware, message, handler, handleOptions) =>
      registration.addHandler(message, handler, handleOptions, false, outerMiddleware),
    beforeEnd: (listener) => void (runner.beforeEnd = listener),
    beforePlainHandler: (check) => void (runner.beforePlainHandler = check),
    handles: (urn, name) => router.find(urn, name) !== undefined,
    plugins: () => runner.plugins,
    definedQueues: () => router.queuesOfDefinitions,
    summary: () => ({
      ...summarizeQueues(router.routes, parts.schedules.values(), queue, parts.sourceOf),
      queuesOrderedByKey: (runOptions) =>
        resolveRunOptions(runOptions, options, transport)[1]
          .filter(({ flow }) => flow.byKey?.perKey === 1 && flow.shared === undefined)
          .map(({ queue }) => queue),
      hasListener: parts.hub.hasListener,
      shutdownTimeoutMs: options.shutdownTimeoutMs,
    }),
    random,
    connected: () => connection.up,
    hasLostConnection: () => connection.connects > 0 && !connection.up,
    backOff: (ms, signal) => connection.backOff(ms, signal),
    deadLetterQueueOf: (name) => deadLetterQueueOf(name, transport.policy, options),
    emit: parts.emit,
    assertPushable(): void {
      assertPushable(options);
      pool.assertSharesRates(options);
    },
    consumeFrom: (source, consumeOptions) => pool.consumeFrom(source, consumeOptions),
    endIfWaiting: (name) => pool.endIfWaiting(name),
    sendEncoded: publisher.sendEncoded.bind(publisher),
    publishInto: (write, message, data, publishOptions, createdAtMs) =>
      publisher.publish(message, data, publishOptions, write, createdAtMs),
  };
}
