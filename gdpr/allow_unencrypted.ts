/**
 * The plugin that lets a client use marked messages without encrypting them.
 *
 * @module
 */

import { BabelQueueError } from "../core/errors.ts";
import { describeUrnTypo } from "../features/schema/provider.ts";
import { markRole } from "../runtime/api/marks.ts";
import { isDefinition, type MessageDefinition } from "../runtime/api/message.ts";
import type { Plugin } from "../runtime/api/plugin.ts";

/**
 * Creates a plugin that lets a client publish and handle these messages although their marked
 * fields are not encrypted or decrypted. Use it if you only mask your logs, call `protect`
 * yourself, or consume without the key. A handler then receives each field as it was sent, which
 * may be ciphertext.
 *
 * It also allows fields that the message's schema does not declare. It does not turn encryption
 * off: a `gdpr` plugin still encrypts and decrypts the fields that its own schemas mark.
 *
 * @param messages The definitions or URNs.
 * @returns The plugin. Its position among the client's plugins does not matter.
 * @throws {BabelQueueError} `invalid_option` unless `messages` is a list of definitions and URNs.
 *
 * @example Consume without the key
 * ```ts
 * import { BabelQueue, defineMessage, memory } from "@bq/core";
 * import { allowUnencrypted } from "@bq/core/gdpr";
 * import { z } from "zod";
 *
 * const UserCreated = defineMessage(
 *   "urn:babel:users:created",
 *   z.object({ id: z.int(), email: z.string().meta({ "x-gdpr-sensitive": true }) }),
 * );
 * const bq = new BabelQueue(memory());
 * bq.use(allowUnencrypted([UserCreated]));
 * bq.handle(UserCreated, ({ id }) => console.log(`User ${id} was created`));
 * await bq.consume();
 * await bq.close();
 * ```
 */
export function allowUnencrypted(
  messages: readonly (string | MessageDefinition<unknown, unknown>)[],
): Plugin {
  if (!Array.isArray(messages)) refuse("the argument must be a list of definitions or URNs");
  const urns = Array.from(messages, (message: unknown, index) => {
    if (isDefinition(message)) return message.urn;
    if (typeof message !== "string") refuse(`item ${index} is neither a definition nor a URN`);
    const typo = describeUrnTypo(message);
    return typo === undefined ? message : refuse(typo);
  });
  return { name: "allowUnencrypted", ...markRole({ allowedUrns: new Set(urns) }) };
}

function refuse(why: string): never {
  throw new BabelQueueError("invalid_option", `Cannot create the allowUnencrypted plugin: ${why}`);
}
