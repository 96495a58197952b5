/**
 * Encrypts and decrypts message data with `gdpr` plugins, without a broker. Numbers keep their
 * literals (see `text/exact_numbers.ts`).
 *
 * A plugin may be wrapped to select a customer's key, so its `Encryption` role is reached through
 * its hooks, with a `ToolContext`.
 *
 * @module
 */

import type { HandlerContext, JsonObject, Plugin, PublishContext } from "@bq/core";
import { type Encryption, markSupportOf, type ToolContext } from "@bq/core/gdpr";
import { restoreLiterals, withParsedNumbers } from "../text/exact_numbers.ts";

export interface Decrypted {
  /** The data with parsed numbers. It is the stored object itself if the URN has no marks. */
  readonly data: JsonObject;
  /** The same data, with the literals that the ciphertexts contain. */
  readonly exact: JsonObject;
  /** The roles of the plugins that were asked to decrypt it. */
  readonly encryptions: readonly Encryption[];
}

/** Returns true for an active `gdpr` plugin, even if a wrapper has renamed it. */
export function isGdprPlugin(plugin: Plugin): boolean {
  return markSupportOf([plugin], "").encryptions.length > 0;
}

/**
 * Calls `use` with the decrypted data. If it rejects, the decrypted values are removed from the
 * error, because validators quote the values that they refuse.
 */
export async function withDecrypted<T>(
  plugins: readonly Plugin[],
  urn: string,
  data: JsonObject,
  use: (decrypted: Decrypted) => T | Promise<T>,
): Promise<T> {
  const encryptions: Encryption[] = [];
  const results: NonNullable<Awaited<ReturnType<Encryption["decrypt"]>>>[] = [];
  const tool: ToolContext<JsonObject | undefined> = {
    async "~tool"(encryption, message): Promise<JsonObject | undefined> {
      encryptions.push(encryption);
      const result = await encryption.decrypt(message.urn, message.data);
      if (result !== undefined) results.push(result);
      return withParsedNumbers(result?.exact);
    },
  };
  try {
    for (const plugin of plugins) {
      await plugin.handle?.({ urn, data, ...tool } as HandlerContext, (decrypted) => {
        data = decrypted as JsonObject | undefined ?? data;
        return Promise.resolve();
      });
    }
    const exact = results.reduce((value, { exact }) => restoreLiterals(value, exact), data);
    return await use({ data, exact, encryptions });
  } catch (error) {
    throw results.reduce((redacted, { redact }) => redact(redacted), error);
  }
}

/** Returns `data`, the parsed form of `exact`, with its marked fields encrypted. */
export async function encrypt(
  plugins: readonly Plugin[],
  urn: string,
  data: JsonObject,
  exact: JsonObject,
): Promise<JsonObject> {
  for (const plugin of plugins) {
    await plugin.publish?.(keepLiterals({ urn, data } as PublishContext, exact), (change) => {
      data = change?.data ?? data;
      return Promise.resolve("");
    });
  }
  return data;
}

/** Makes the `gdpr` plugin that receives `message` encrypt the literals of `exact`. */
export function keepLiterals(message: PublishContext, exact: JsonObject): PublishContext {
  const tool: ToolContext<unknown> = {
    "~tool": (encryption, inner) => encryption.encrypt(inner, restoreLiterals(inner.data, exact)),
  };
  return Object.assign(message, tool);
}
