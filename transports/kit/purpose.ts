/**
 * Says why a message is published, so that no transport has to infer it from the message's fields.
 *
 * @module
 */

import type { Outgoing, PublishOutcome } from "./transport.ts";

/**
 * Why a message is published.
 *
 * - `new`: a program publishes it.
 * - `timer`: it has waited in the companion, and is now due.
 * - `deadLetter`: it records a message that has failed.
 * - `putBack`: it is a copy of a delivery, for the queue that the delivery came from.
 * - `move`: it is a copy of a delivery from another queue, as in a redrive.
 * - `import`: it was exported earlier, perhaps from another broker.
 *
 * @internal Exported for the packages of this library.
 */
export type Purpose = "new" | "timer" | "deadLetter" | "putBack" | "move" | "import";

/**
 * Returns why `message` is published to `queue`.
 *
 * @internal Exported for the packages of this library.
 */
export function purposeOf(queue: string, message: Outgoing): Purpose {
  if (message.imported) return "import";
  if (message.recordOf !== undefined) return "deadLetter";
  if (message.from !== undefined) return message.from.queue === queue ? "putBack" : "move";
  return message.timer === undefined ? "new" : "timer";
}

/**
 * Returns true if the message stands for one that a broker has already accepted.
 *
 * @internal Exported for the packages of this library.
 */
export function isRepublished(purpose: Purpose): boolean {
  switch (purpose) {
    case "new":
    case "timer":
      return false;
    case "deadLetter":
    case "putBack":
    case "move":
    case "import":
      return true;
  }
}

/**
 * Returns true if the message may be addressed to a group of readers that was deleted while the
 * message was away from its queue. Nobody would run it, so the transport must check the group.
 *
 * @internal Exported for the packages of this library.
 */
export function mayOutliveGroup(purpose: Purpose): boolean {
  switch (purpose) {
    case "move":
    case "import":
      return true;
    case "new":
    case "timer":
    case "deadLetter":
    case "putBack":
      return false;
  }
}

/**
 * Publishes the messages that have no entry in `refusals`, and returns an outcome for every message.
 *
 * @internal Exported for the packages of this library.
 */
export async function publishUnrefused<Message>(
  messages: readonly Message[],
  refusals: readonly (PublishOutcome | undefined)[],
  publish: (accepted: readonly Message[]) => Promise<readonly PublishOutcome[]>,
): Promise<readonly PublishOutcome[]> {
  const outcomes = (await publish(messages.filter((_, index) => !refusals[index]))).values();
  return messages.map((_, index) => refusals[index] ?? outcomes.next().value!);
}
