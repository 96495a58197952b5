/**
 * Builds the options with which a worker subscribes, so that the transport knows how the queue's
 * messages will be handled.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import type { SubscribeOptions } from "../../transports/kit/transport.ts";
import { deadLetterQueueOf, writesDeadLetters } from "../delivery/dead_letters.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/**
 * Returns the options that are the same for every subscription of a worker.
 *
 * @param concurrency The number of messages that fill all handlers and their batches, plus those
 * that may wait for a busy key.
 */
export function buildSubscribeOptions(
  env: DeliveryEnvironment,
  concurrency: number,
): Omit<SubscribeOptions, "receiving" | "lost"> {
  const { router, options, transport, queue, flow: { byKey, shared, rateLimits, breaker } } = env;
  const batchSize = router.batchSize(queue);
  // If the policy throws for this queue's name, the error is reported when a dead letter is due.
  const deadLetterQueue = writesDeadLetters(env) &&
    orUndefined(() => deadLetterQueueOf(queue, transport.policy, options));
  return {
    prefetch: options.prefetch ?? concurrency,
    concurrency,
    maxAttempts: router.maxAttempts(queue, options.maxAttempts),
    ...(deadLetterQueue && { deadLetterQueue }),
    ...(batchSize > 1 && { batchSize }),
    ...(byKey?.perKey === 1 && { ordersKeys: true }),
    ...(byKey?.fair && { fair: true }),
    ...((byKey || shared || breaker || env.order || rateLimits.length > 0 || batchSize > 1) &&
      { mayWait: true }),
    ...(env.mode.endsWithQueue && { untilEmpty: true }),
    // Every worker sets this. Unlike `ordersKeys`, it does not request ordering.
    keepsOrder: true,
  };
}
