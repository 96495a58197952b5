/**
 * Validates queue names, because some characters and names have a special meaning to Artemis.
 *
 * @module
 */

import { assertQueueName, BabelQueueError } from "@bq/core/transport";

/** Patterns that Artemis does not treat as a plain queue name. Tested on Artemis 2.55. */
const FORBIDDEN_NAMES: readonly { readonly matches: RegExp; readonly why: string }[] = [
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
 * Checks that Artemis would treat `queue` as the name of an ordinary queue.
 *
 * @throws {BabelQueueError} `invalid_option`, with the rule that the name breaks.
 */
export function assertAddress(queue: string): void {
  assertQueueName(queue);
  const brokenRule = FORBIDDEN_NAMES.find(({ matches }) => matches.test(queue));
  if (brokenRule === undefined) return;
  throw new BabelQueueError("invalid_option", `Cannot use queue '${queue}': ${brokenRule.why}`);
}
