/**
 * Declares the client's deprecated options, and translates them before the options are validated.
 *
 * @module
 */

import { duration, plainName } from "../util/option_checks.ts";
import { refuseConflictingOptions, respellOptions } from "./respell.ts";

/**
 * The deprecated options of a client.
 *
 * @internal
 */
export interface DeprecatedOptions {
  /**
   * The name of a single dead-letter queue for all queues. A name turns dead-lettering on, even
   * with `deadLetter: false`, and `null` turns it off.
   *
   * @deprecated Use `deadLetter: { queue }`.
   */
  readonly deadLetterQueue?: string | null;
  /**
   * The suffix that is appended to a queue's name to name its dead-letter queue. It does not turn
   * dead-lettering on.
   *
   * @deprecated Use `deadLetter: { suffix }`, which turns dead-lettering on.
   */
  readonly deadLetterSuffix?: string;
}

/**
 * The deprecated retry options.
 *
 * @internal
 */
export interface DeprecatedRetryOptions {
  /**
   * Maximum local delay, which is a wait inside the worker instead of in the broker.
   *
   * @deprecated Use `maxLocalDelayMs`.
   */
  readonly maxHoldMs?: number;
}

/** Translates `maxHoldMs` in the retry options to `maxLocalDelayMs`. */
export function toCurrentRetryOptions<Options>(retry: Options): Options {
  return respellOptions(retry, {
    maxHoldMs(name, maxLocalDelayMs) {
      duration(0)(`retry.${name}`, maxLocalDelayMs);
      return { maxLocalDelayMs };
    },
  });
}

/**
 * Separates the deprecated dead-letter options from the user's other options.
 *
 * They cannot be translated to `deadLetter`, which has no way to name a queue without also turning
 * dead-lettering on. So the caller applies them directly to the resolved options.
 *
 * @returns The other options, and the validated deprecated options.
 * @throws {BabelQueueError} `invalid_option` if a deprecated option is invalid, or is combined with
 *   a `deadLetter` that is not a boolean.
 */
export function splitDeprecatedOptions<Options extends { readonly deadLetter?: unknown }>(
  options: Options,
): [current: Options, resolved: DeprecatedOptions] {
  const deprecated: Record<string, unknown> = {};
  const validateAndExtract = (name: string, value: unknown): object => {
    // Only `deadLetterQueue` may be null. Any other value must pass the check for a queue name.
    if (value !== null || name !== "deadLetterQueue") plainName(name, value);
    if (typeof (options.deadLetter ?? false) !== "boolean") {
      refuseConflictingOptions(name, "deadLetter");
    }
    deprecated[name] = value;
    // Returning no replacement makes `respellOptions` simply remove the option.
    return {};
  };
  return [
    respellOptions(options, {
      deadLetterQueue: validateAndExtract,
      deadLetterSuffix: validateAndExtract,
    }),
    deprecated,
  ];
}
