/**
 * Names of entities: a queue, a topic, `<topic>/Subscriptions/<name>`, and `<entity>/$deadletterqueue`.
 *
 * @module
 */

import { assertQueueName, BabelQueueError, type CompanionSupport } from "@bq/core/transport";

const SUBSCRIPTION = /\/subscriptions\//i;
const SUB_QUEUE = /\/\$deadletterqueue$/i;
const NAME = /^[a-z0-9][\w.~-]*(\/[\w~-][\w.~-]*)*$/i;

/** Returns true for the dead-letter sub-queue of a queue or of a subscription. */
export function isSubQueue(entity: string): boolean {
  return SUB_QUEUE.test(entity);
}

/** Returns true for a queue or a topic: the service accepts a publish only there. */
export function acceptsPublishes(entity: string): boolean {
  return !isSubQueue(entity) && !SUBSCRIPTION.test(entity);
}

/** Returns the topic of a subscription, and undefined for any other entity. */
function topicOf(entity: string): string | undefined {
  return SUBSCRIPTION.test(entity) && !isSubQueue(entity)
    ? entity.split(SUBSCRIPTION)[0]
    : undefined;
}

/** Returns a valid queue name for any entity: `events/Subscriptions/billing` gives `events.billing`. */
export function asQueueName(entity: string): string {
  return entity.replace(SUB_QUEUE, "").replace(SUBSCRIPTION, ".");
}

/**
 * Refuses a name that no entity can have. The name becomes part of a URL and of a token.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function assertEntity(entity: string): void {
  assertQueueName(entity);
  if (NAME.test(entity.replace(SUB_QUEUE, ""))) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use '${entity}' on Service Bus: a name has only ASCII letters, digits, '.', '-', '_' ` +
      "and '/', and begins with a letter or a digit",
  );
}

/**
 * Refuses an entity that accepts no publish.
 *
 * @throws {BabelQueueError} `invalid_option` for a wrong name, `unsupported` for a subscription or a sub-queue.
 */
export function assertPublishTarget(entity: string): void {
  assertEntity(entity);
  if (acceptsPublishes(entity)) return;
  const parent = entity.replace(SUB_QUEUE, "").split(SUBSCRIPTION)[0];
  throw new BabelQueueError(
    "unsupported",
    `Cannot publish to '${entity}': only a queue or a topic accepts messages; publish to '${parent}'`,
  );
}

/** The names of entities, as a companion needs them. The service ignores their case. */
export const COMPANION_NAMES: CompanionSupport = {
  checkName: assertPublishTarget,
  fullNameOf(entity) {
    assertEntity(entity);
    return entity.toLowerCase();
  },
  sourceOf: topicOf,
};
