/**
 * Warns when a client has two `gdpr` plugins that protect the same field with the same key. Two
 * plugins are fine if they protect different fields, or add two layers with different keys.
 *
 * @module
 */

import { DecryptError } from "../core/errors.ts";
import { isInstanceOf } from "../core/thrown.ts";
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

/** Returns hooks that call `report` on a second encryption, or when a second decryption fails. */
export function watchRepeat(
  setup: GdprSetup,
  earlier: readonly GdprSetup[],
  report: ReportHarm,
): Watcher {
  const isAlreadyEncrypted = createOverlapTest(setup, earlier.filter(({ encrypt }) => encrypt));
  const isAlreadyDecrypted = createOverlapTest(setup, earlier);
  const publish: Watcher["publish"] = async ({ urn, data }, next) => {
    if (await isAlreadyEncrypted(urn, data)) {
      report(
        `'${urn}' is encrypted twice. A worker with only one gdpr() plugin decrypts it once, ` +
          "and passes ciphertext to the handler",
      );
    }
    return await next();
  };
  const handle = markBuiltInMiddleware((ctx, next) =>
    next().catch(async (error) => {
      if (
        isInstanceOf(error, DecryptError) && await isAlreadyDecrypted(ctx.urn, ctx.envelope.data)
      ) {
        report(`the second decryption of '${ctx.urn}' failed`);
      }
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
  const checkOverlap = async (urn: string, data: unknown): Promise<boolean> => {
    const otherValues = await Promise.all(others.map((other) => other.findMarkedValues(urn, data)));
    const otherPaths = new Set(otherValues.flat().map(pathOf));
    const sharedValue = (await setup.findMarkedValues(urn, data)).find((value) =>
      otherPaths.has(pathOf(value))
    );
    const ciphertext = sharedValue && readField(sharedValue);
    if (typeof ciphertext !== "string") return false;
    if (!resultsByUrn.has(urn)) resultsByUrn.set(urn, canDecrypt(setup.cipher, ciphertext));
    return await resultsByUrn.get(urn)!;
  };
  // Ignore a failing schema provider here, because the plugin itself reports it.
  return (urn, data) => resultsByUrn.get(urn) ?? checkOverlap(urn, data).catch(() => false);
}

async function canDecrypt(cipher: Cipher, ciphertext: string): Promise<boolean> {
  try {
    // A cipher without authentication accepts a wrong key, but its output is then not valid JSON.
    JSON.parse(new TextDecoder().decode(await cipher.decrypt(ciphertext)));
    return true;
  } catch {
    return false;
  }
}
