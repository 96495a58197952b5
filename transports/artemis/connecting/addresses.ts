/**
 * Refuses the names that mean something else to Artemis.
 *
 * @module
 */

import { assertQueueName, BabelQueueError } from "@bq/core/transport";

/** Names that Artemis does not take for a queue, with the reason. Measured on 2.55. */
const NAME_RULES: readonly { readonly matches: RegExp; readonly why: string }[] = [
  { matches: /[*#]/, why: "'*' and '#' are wildcards for the broker" },
  { matches: /\?/, why: "'?' begins parameters for the broker, which are not part of a name" },
  { matches: /[\n\r\u0085\u2028\u2029]/, why: "the broker's own rules match no line break" },
  {
    matches: /^activemq\.(management|notifications)$/,
    why: "it is an internal address of the broker",
  },
  {
    matches: /^::|::$|::.*::/s,
    why: "'::' separates an address from a queue, as in 'address::queue'",
  },
];

/**
 * Refuses a queue that the broker would take for something else.
 *
 * @param queue The name.
 * @throws {BabelQueueError} `invalid_option`, naming the rule.
 */
export function assertAddress(queue: string): void {
  assertQueueName(queue);
  const broken = NAME_RULES.find(({ matches }) => matches.test(queue));
  if (broken === undefined) return;
  throw new BabelQueueError("invalid_option", `Cannot use queue '${queue}': ${broken.why}`);
}
