/**
 * Chooses the target of a publish by its purpose, and checks that target before sending.
 *
 * @module
 */

import {
  BabelQueueError,
  type Outgoing,
  type PublishOutcome,
  purposeOf,
  raceAbort,
} from "@bq/core/transport";
import { toMessage } from "../message.ts";
import { toUnconfirmedOutcome } from "../publisher.ts";
import type { CopyTarget } from "../receiving/copy_targets.ts";
import { checkPutBack } from "../receiving/filters.ts";
import { fromNative } from "../receiving/original.ts";
import type { SourceSetup } from "../subscription.ts";
import { decodeProperties } from "../wire/timer_properties.ts";

/** Publishes all messages by the same route, and returns an outcome for each. */
export function publish(
  setup: SourceSetup,
  queue: string,
  messages: readonly Outgoing[],
  signal: AbortSignal | undefined,
): Promise<readonly PublishOutcome[]> {
  const { publishWindow, context, connection, topics, copyTargets, nativeMessages } = setup;
  const nowMs = context.clock.now();
  // New messages take the route of any other message in their batch.
  const leader = messages.find((message) => purposeOf(queue, message) !== "new");
  const purpose = leader === undefined ? "new" : purposeOf(queue, leader);
  // For a message that returns to where it was, the record of why it was moved there is still true.
  const isReturning = purpose === "putBack" || purpose === "import";
  const options = { keepsMoveCause: isReturning };
  // A republished message inherits properties from its original. They come from a timer, from
  // an export file (`native`), or from the delivery in `from`.
  const amqpMessages = messages.map((message) => {
    const { timer, native, from } = message;
    if (timer?.properties) {
      return toMessage(message, nowMs, decodeProperties(timer.properties, connection.codec));
    }
    const imported = native === undefined ? undefined : fromNative(native, connection.codec);
    return toMessage(message, nowMs, imported ?? (from && nativeMessages.get(from)), options);
  });
  const send = (target: string): Promise<readonly PublishOutcome[]> =>
    publishWindow.publish(target, amqpMessages, signal);
  const failAll = (error: Error): PublishOutcome[] =>
    messages.map(() => ({ status: "failed", error }));

  switch (purpose) {
    case "new":
    case "deadLetter": {
      setup.firstPublishes.announce(queue);
      if (!setup.refusesDelays) return send(queue);
      const messagesOrErrors = messages.map(({ delayMs = 0 }, index) =>
        delayMs > 0 ? noSchedulerError(queue) : amqpMessages[index]!
      );
      return publishWindow.publish(queue, messagesOrErrors, signal);
    }
    case "timer":
    case "putBack":
    case "import":
      // These must reach exactly this queue, so the target may be `address::queue`.
      return raceAbort(copyTargets.targetFor(queue), signal).then(
        (target) => {
          if (!isReturning && mayBeTopic(target)) setup.firstPublishes.announce(target.name);
          const error = isReturning ? checkPutBack(target, amqpMessages) : undefined;
          return error === undefined ? send(target.name) : failAll(error);
        },
        // The lookup failed or was aborted, so nothing has been sent (`wasSent` is false).
        (error) => messages.map(() => toUnconfirmedOutcome(`publish to '${queue}'`, error, false)),
      );
    case "move":
      if (!connection.up) return send(queue);
      // Refuse a target that would lose the messages.
      return topics.checkMove(leader!.from!.queue, queue).then((error) =>
        error === undefined ? send(queue) : failAll(error)
      );
  }
}

/** Returns true if the target's lookup has finished, and found no anycast queue. */
function mayBeTopic({ settings, isAssumed }: CopyTarget): boolean {
  return settings?.["routingType"] !== "ANYCAST" && !isAssumed;
}

function noSchedulerError(queue: string): Error {
  return new BabelQueueError(
    "unsupported",
    `Cannot publish to '${queue}' with a delay: the broker does not advertise support for delayed ` +
      "messages, so it may deliver the message immediately. If it does hold them, as Qpid does " +
      "with holdOnPublishEnabled, set the option 'scheduler: true'. Otherwise set " +
      "'scheduler: false', and use a companion",
  );
}
