/**
 * Normalises message keys, which group messages for ordering and for per-key limits. A key comes
 * either from the broker or from a user's key function, such as `concurrency.key`.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { decodeUtf8 } from "../../core/text.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { KeyedMessage } from "./flow_options.ts";

/** Returns the key that a message was published with. Valid UTF-8 bytes become a string. */
export function keyOfDelivery({ key }: Delivery): string | Uint8Array | undefined {
  return isBytes(key) ? decodeUtf8(key) ?? key : key ?? undefined;
}

/**
 * Converts the result of a user's key function to a string, or to undefined if there is no key.
 *
 * @param optionName The option that holds the key function, for the error message.
 * @throws {BabelQueueError} `invalid_option` if the result is not a valid key.
 */
export function normalizeComputedKey(
  key: unknown,
  message: KeyedMessage,
  optionName: string,
): string | undefined {
  if (key === undefined || key === null) return undefined;
  // Bytes that are not valid UTF-8 become a list of numbers, such as "255,0".
  if (isBytes(key)) return decodeUtf8(key) ?? key.join();
  if (typeof key !== "object" && typeof key !== "function") return String(key);
  // An async key function is a mistake, but must not also cause an unhandled rejection.
  if (key instanceof Promise) key.catch(() => {});
  throw new BabelQueueError(
    "invalid_option",
    `Cannot take the key of a message of '${message.urn}': '${optionName}' returned ` +
      `${Object.prototype.toString.call(key)}, and a key is a string, a number or bytes`,
  );
}
