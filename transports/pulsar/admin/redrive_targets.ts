/**
 * Refuses to redrive or import a message to a subscription that no longer exists.
 *
 * A redriven dead letter is _marked_ for the subscription in which it failed (see `message.ts`).
 * The workers of every other subscription acknowledge it without handling it, so it would be lost.
 *
 * @module
 */

import {
  type Clock,
  failedOutcome,
  type PublishOutcome,
  publishUnrefused,
  raceAbort,
  sleep,
} from "@bq/core/transport";
import type { Admin } from "../clients/admin_api.ts";
import { Topic } from "../connecting/topics.ts";
import { markedSubscriptionOf, type PulsarOutgoing } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import type { Publisher } from "../publisher.ts";
import { markPrefixOf } from "./tool_support.ts";

/** How long a batch waits for the topic's statistics. */
const STATS_TIMEOUT_MS = 2_000;

interface RedriveSetup {
  readonly admin: Admin;
  readonly publisher: Publisher;
  readonly options: ResolvedOptions;
  readonly clock: Clock;
}

/** Publishes messages from another queue, except those marked for a missing subscription. */
export async function publishRedriven(
  setup: RedriveSetup,
  queue: string,
  messages: readonly PulsarOutgoing[],
  signal: AbortSignal | undefined,
): Promise<readonly PublishOutcome[]> {
  const { publisher, options } = setup;
  const markPrefix = markPrefixOf(queue, options);
  const targets = messages.map((message) => markedSubscriptionOf(message, markPrefix));
  const hasMarks = targets.some((target) => target !== undefined);
  const existing = hasMarks ? await readSubscriptions(setup, queue, signal) : undefined;
  const refusals = targets.map((target) =>
    target === undefined || existing === undefined || existing.includes(target)
      ? undefined
      : refusalOutcome(queue, target)
  );
  return publishUnrefused(
    messages,
    refusals,
    (accepted) => publisher.publish(queue, accepted, signal),
  );
}

/** Lists the subscriptions that a publish would reach. Undefined if the admin API cannot tell. */
async function readSubscriptions(
  { admin, options, clock }: RedriveSetup,
  queue: string,
  signal: AbortSignal | undefined,
): Promise<string[] | undefined> {
  const lookup = raceAbort(admin.subscriptionCounts(Topic.of(queue, options)), signal)
    .catch(() => undefined);
  const counts = await sleep(clock, STATS_TIMEOUT_MS, lookup) ? await lookup : undefined;
  if (counts === undefined) return undefined;
  // A topic without subscriptions keeps its messages for this client's own subscription.
  return counts.size === 0 ? [options.subscription] : [...counts.keys()];
}

function refusalOutcome(queue: string, subscription: string): PublishOutcome {
  const reason = `the message is meant for the subscription '${subscription}', which does not ` +
    "exist, so no worker would handle it. Create that subscription, or redrive the message with " +
    "the option 'everyGroup' (--every-group) to deliver it to every subscription";
  return failedOutcome(`publish to '${queue}'`, new Error(reason));
}
