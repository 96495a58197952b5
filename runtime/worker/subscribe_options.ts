/**
 * What a worker tells its transport about the work on a queue.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import type { SubscribeOptions } from "../../transports/kit/transport.ts";
import { deadLetterQueueOf, writesDeadLetters } from "../delivery/decide.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** Returns the options that all subscriptions of a worker share. */
export function subscribeOptionsOf(
  env: DeliveryEnvironment,
  concurrency: number,
): Omit<SubscribeOptions, "receiving" | "lost"> {
  const { router, options, transport, queue, flow: { byKey, rateLimits, breaker } } = env;
  const batchSize = router.batchSize(queue);
  // A policy that throws is reported when a record is due.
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
    ...((byKey || breaker || rateLimits.length > 0 || batchSize > 1) && { mayWait: true }),
    keepsOrder: true,
  };
}
