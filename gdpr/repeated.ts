/**
 * Detects two `gdpr` plugins on one client that protect the same field with the same key. Two
 * plugins are fine if they protect different fields, or add two layers with different keys.
 *
 * @module
 */

import { BabelQueueError, DecryptError } from "../core/errors.ts";
import { codeOf, isInstanceOf } from "../core/thrown.ts";
import { markBuiltInMiddleware } from "../runtime/api/plugin.ts";
import type { ReportHarm, Watcher } from "../runtime/api/repeated_plugins.ts";
import type { Cipher } from "./cipher.ts";
import { type MarkedValue, pathOf, readField } from "./marked_values.ts";

/** What one plugin protects, for comparison with the client's other `gdpr` plugins. */
export interface GdprSetup {
  readonly cipher: Cipher;
  readonly encrypt: boolean;
  /** Returns the values in a payload that this plugin's schemas mark. */
  findMarkedValues(urn: string, data: unknown): Promise<readonly MarkedValue[]>;
}

/** Returns hooks that refuse a second encryption, and call `report` if a second decryption fails. */
export function watchRepeat(
  setup: GdprSetup,
  earlier: readonly GdprSetup[],
  report: ReportHarm,
): Watcher {
  const isAlreadyEncrypted = createOverlapTest(setup, earlier.filter(({ encrypt }) => encrypt));
  const isAlreadyDecrypted = createOverlapTest(setup, earlier);
  const publish: Watcher["publish"] = async ({ urn, data }, next) => {
    if (await isAlreadyEncrypted(urn, data)) {
      throw new BabelQueueError(
        "invalid_option",
        `Cannot publish '${urn}': gdpr() was added to this client twice, so a field would be ` +
          "encrypted twice with one key. This can happen when Next.js or hot reloading runs a " +
          "module more than once. Add the plugin only once, in the function that creates the client",
      );
    }
    return await next();
  };
  const handle = markBuiltInMiddleware((ctx, next) =>
    next().catch(async (error) => {
      const isRepeat = isInstanceOf(error, DecryptError) &&
        await isAlreadyDecrypted(ctx.urn, ctx.envelope.data).catch(() => false);
      if (isRepeat) report(`the second decryption of '${ctx.urn}' failed`);
      throw error;
    })
  );
  return { ...(setup.encrypt && { publish }), handle };
}

/**
 * Creates a predicate that is true if `setup` and one of `others` mark the same field of a
 * payload, and `setup` can decrypt that field. That shows that the two plugins use the same key.
 */
function createOverlapTest(
  setup: GdprSetup,
  others: readonly GdprSetup[],
): (urn: string, data: unknown) => Promise<boolean> {
  // The cipher may call a key service that has a quota, so it is tried only once for each URN.
  const resultsByUrn = new Map<string, Promise<boolean>>();
  return async (urn, data) => {
    if (others.length === 0 || await resultsByUrn.get(urn) === false) return false;
    const otherValues = await Promise.all(others.map((other) => other.findMarkedValues(urn, data)));
    const otherPaths = new Set(otherValues.flat().map(pathOf));
    const sharedValue = (await setup.findMarkedValues(urn, data)).find((value) =>
      otherPaths.has(pathOf(value))
    );
    const ciphertext = sharedValue && readField(sharedValue);
    if (typeof ciphertext !== "string") return false;
    if (!resultsByUrn.has(urn)) {
      const result = canDecrypt(setup.cipher, ciphertext);
      resultsByUrn.set(urn, result);
      result.catch(() => resultsByUrn.delete(urn));
    }
    return await resultsByUrn.get(urn)!;
  };
}

/** Rejects during an outage of the key service, which says nothing about the key. */
async function canDecrypt(cipher: Cipher, ciphertext: string): Promise<boolean> {
  try {
    // A cipher without authentication accepts a wrong key, but its output is then not valid JSON.
    JSON.parse(new TextDecoder().decode(await cipher.decrypt(ciphertext)));
    return true;
  } catch (error) {
    if (codeOf(error) === "dependency") throw error;
    return false;
  }
}
