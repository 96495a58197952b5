/**
 * Parses and validates the names of Service Bus _entities_. An entity is a queue, a topic, a
 * subscription (`<topic>/Subscriptions/<name>`) or a built-in dead-letter _sub-queue_
 * (`<entity>/$deadletterqueue`).
 *
 * @module
 */

import { assertQueueName, BabelQueueError, type CompanionSupport } from "@bq/core/transport";

const SUBSCRIPTION_SEPARATOR = /\/subscriptions\//i;
const SUB_QUEUE_SUFFIX = /\/\$deadletterqueue$/i;
const VALID_NAME = /^[a-z0-9][\w.~-]*(\/[\w~-][\w.~-]*)*$/i;

/** Returns true for the dead-letter sub-queue of a queue or of a subscription. */
export function isSubQueue(entity: string): boolean {
  return SUB_QUEUE_SUFFIX.test(entity);
}

/** Returns true for a queue or a topic, the only entities that can be published to. */
export function acceptsPublishes(entity: string): boolean {
  return !isSubQueue(entity) && !SUBSCRIPTION_SEPARATOR.test(entity);
}

/** Returns the topic of a subscription, and undefined for any other entity. */
function topicOfSubscription(entity: string): string | undefined {
  return SUBSCRIPTION_SEPARATOR.test(entity) && !isSubQueue(entity)
    ? entity.split(SUBSCRIPTION_SEPARATOR)[0]
    : undefined;
}

/** Converts an entity to a queue name: `events/Subscriptions/billing` becomes `events.billing`. */
export function asQueueName(entity: string): string {
  return entity.replace(SUB_QUEUE_SUFFIX, "").replace(SUBSCRIPTION_SEPARATOR, ".");
}

/**
 * Throws if a name is not a valid entity name. The name becomes part of a URL and of a token.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function assertEntity(entity: string): void {
  assertQueueName(entity);
  if (VALID_NAME.test(entity.replace(SUB_QUEUE_SUFFIX, ""))) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use '${entity}' on Service Bus: a name has only ASCII letters, digits, '.', '-', '_' ` +
      "and '/', and begins with a letter or a digit",
  );
}

/**
 * Throws if an entity cannot be published to.
 *
 * @throws {BabelQueueError} `invalid_option` for an invalid name, `unsupported` for a subscription
 *   or a sub-queue.
 */
export function assertPublishTarget(entity: string): void {
  assertEntity(entity);
  if (acceptsPublishes(entity)) return;
  const parent = entity.replace(SUB_QUEUE_SUFFIX, "").split(SUBSCRIPTION_SEPARATOR)[0];
  throw new BabelQueueError(
    "unsupported",
    `Cannot publish to '${entity}': only a queue or a topic accepts messages; publish to '${parent}'`,
  );
}

/**
 * The naming rules for a companion, the store that holds delayed messages and jobs for the broker.
 * Full names are lower case, because the service ignores case.
 */
export const COMPANION_NAMING_RULES: CompanionSupport = {
  checkName: assertPublishTarget,
  fullNameOf(entity) {
    assertEntity(entity);
    return entity.toLowerCase();
  },
  sourceOf: topicOfSubscription,
};
