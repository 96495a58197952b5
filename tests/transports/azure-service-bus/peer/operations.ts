/**
 * Implements the AMQP `$management` operations of the _peer_, the simulated Service Bus: renewing
 * locks, settling by lock token, and peeking. Marks such as `[sdk]` cite the source of a rule (see
 * README.md).
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import rhea, { type Message } from "rhea";
import { type Entity, ServiceError, type Stored } from "./entity.ts";
import type { Namespace } from "./namespace.ts";

/** [assumed] A peek can return fewer messages than it was asked for. */
const MAX_PEEKED = 100;

/** Runs an operation. It returns the status code and the body of the response. */
export function operate(namespace: Namespace, entity: Entity, request: Message): [number, unknown] {
  const { body, application_properties: { operation } = {} } = request;
  switch (operation) {
    // [operations: Message Renew Lock]
    case "com.microsoft:renew-lock": {
      const expiryTimes = body["lock-tokens"].map((token: Buffer) =>
        entity.renew(token.toString("hex"))
      );
      // 0x83 is the AMQP type code of a timestamp.
      return [200, { expirations: rhea.types.wrap_array(expiryTimes, 0x83, undefined) }];
    }
    // [operations: Session Renew Lock]
    case "com.microsoft:renew-session-lock":
      return [200, { expiration: new Date(entity.renewSession(body["session-id"])) }];
    // [operations: Update Disposition Status]
    case "com.microsoft:update-disposition": {
      const status = body["disposition-status"];
      const outcome = status === "completed" ? "complete" : status === "abandoned" ? "abandon" : {
        DeadLetterReason: body["deadletter-reason"],
        DeadLetterErrorDescription: body["deadletter-description"],
      };
      for (const token of body["lock-tokens"]) entity.settle(token.toString("hex"), outcome);
      return [200, null];
    }
    // [operations: Peek Message] [browsing] A peek includes locked and scheduled messages, but does
    // not show locks.
    case "com.microsoft:peek-message": {
      namespace.throttle(entity);
      const messages = entity.messages.values()
        .filter(({ sequence }) =>
          entity.settings.repeatsPeeks || sequence >= body["from-sequence-number"]
        )
        .take(Math.min(body["message-count"], MAX_PEEKED))
        .map((stored) => ({ message: rhea.message.encode(annotated(stored)) })).toArray();
      return [messages.length > 0 ? 200 : 204, { messages }];
    }
    default:
      throw new ServiceError(501, "amqp:not-implemented", `The peer has no ${operation}.`);
  }
}

/**
 * Returns a stored message as a client sees it. [guide: Message annotations] [count] The header
 * counts earlier deliveries. [sdk] State 2 is scheduled.
 */
export function annotated(stored: Stored, lockedUntilMs?: number): Message {
  // [state] A message can keep the state "scheduled" after it has become due.
  const scheduled = stored.message.message_annotations?.["x-opt-scheduled-enqueue-time"];
  return {
    ...stored.message,
    delivery_count: stored.count,
    message_annotations: {
      ...stored.message.message_annotations,
      "x-opt-sequence-number": rhea.types.wrap_long(stored.sequence),
      "x-opt-enqueued-time": new Date(stored.enqueuedAtMs),
      "x-opt-message-state": rhea.types.wrap_int(scheduled ? 2 : 0),
      ...(lockedUntilMs === undefined ? {} : { "x-opt-locked-until": new Date(lockedUntilMs) }),
    },
  };
}
