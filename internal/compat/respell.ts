/**
 * Translates deprecated options to their current names, before the options are validated.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { isObject } from "../../core/fold.ts";

/**
 * Replaces the deprecated options of a client or a transport with their current equivalents. If two
 * deprecated options each set part of the same object-valued option, the parts are merged.
 *
 * @param options The user's options, which are not modified.
 * @param mappers For each deprecated option, a function that validates its value and returns
 *   the equivalent current options.
 * @returns A translated copy, or `options` itself if it has no deprecated options.
 * @throws {BabelQueueError} `invalid_option` if two options set the same thing.
 * @internal Exported for the packages of this library.
 */
export function respellOptions<Options>(
  options: Options,
  mappers: { readonly [name: string]: (name: string, value: unknown) => object },
): Options {
  if (!isObject(options) || !Object.keys(mappers).some((name) => name in options)) return options;
  const translated: Record<string, unknown> = { ...options };
  // Maps each current option (a _target_) to the deprecated option that has set it.
  const deprecatedNameByTarget = new Map<string, string>();
  for (const [name, mapOption] of Object.entries(mappers)) {
    delete translated[name];
    if (options[name] === undefined) continue;
    for (const [target, value] of Object.entries(mapOption(name, options[name]))) {
      const existing = deprecatedNameByTarget.has(target) ? translated[target] : options[target];
      if (existing === undefined) translated[target] = value;
      else if (deprecatedNameByTarget.has(target) && isObject(existing) && isObject(value)) {
        translated[target] = { ...existing, ...value };
      } else refuseConflictingOptions(name, deprecatedNameByTarget.get(target) ?? target);
      deprecatedNameByTarget.set(target, name);
    }
  }
  // The user's options may be inherited, and the spread above copied only own properties.
  return Object.setPrototypeOf(translated, Object.getPrototypeOf(options));
}

/** Throws because a deprecated option is combined with another option that sets the same thing. */
export function refuseConflictingOptions(name: string, otherName: string): never {
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use the options '${name}' and '${otherName}' together: they set the same thing`,
  );
}
