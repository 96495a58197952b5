/**
 * Takes the keys of a message.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { decodeUtf8 } from "../../core/text.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { KeyedMessage } from "./flow_options.ts";

/** The key that a message was published with. Bytes become text where they are UTF-8. */
export function keyOfDelivery({ key }: Delivery): string | Uint8Array | undefined {
  return isBytes(key) ? decodeUtf8(key) ?? key : key ?? undefined;
}

/**
 * Returns the key that a function of the user has taken from a message, as text.
 *
 * @param option The name of the option, for the error.
 * @throws {BabelQueueError} `invalid_option` for a value that is not a key.
 */
export function keyTakenBy(
  key: unknown,
  message: KeyedMessage,
  option: string,
): string | undefined {
  if (key === undefined || key === null) return undefined;
  if (isBytes(key)) return decodeUtf8(key) ?? key.join();
  if (typeof key !== "object" && typeof key !== "function") return String(key);
  if (key instanceof Promise) key.catch(() => {});
  throw new BabelQueueError(
    "invalid_option",
    `Cannot take the key of a message of '${message.urn}': '${option}' returned ` +
      `${Object.prototype.toString.call(key)}, and a key is a string, a number or bytes`,
  );
}
