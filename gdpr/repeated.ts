/**
 * Finds two `gdpr` plugins of a client that protect the same field with the same key. A pair for
 * different fields works, and so do two layers with different keys.
 *
 * @module
 */

import { DecryptError } from "../core/errors.ts";
import { isA } from "../core/thrown.ts";
import { ownMiddleware } from "../runtime/api/plugin.ts";
import type { ReportHarm, Watcher } from "../runtime/api/repeated_plugins.ts";
import type { Cipher } from "./cipher.ts";
import { type MarkedValue, pathOf, valueOf } from "./marks.ts";

/** What one plugin protects. */
export interface GdprSetup {
  readonly cipher: Cipher;
  readonly encrypt: boolean;
  /** Finds the values of a payload that its schemas mark. */
  findMarkedValues(urn: string, data: unknown): Promise<readonly MarkedValue[]>;
}

/** Watches for a second encryption, and for a second decryption that fails. */
export function watchRepeat(
  own: GdprSetup,
  earlier: readonly GdprSetup[],
  report: ReportHarm,
): Watcher {
  const isEncrypted = overlapTest(own, earlier.filter(({ encrypt }) => encrypt));
  const isDecrypted = overlapTest(own, earlier);
  const publish: Watcher["publish"] = async ({ urn, data }, next) => {
    if (await isEncrypted(urn, data)) {
      report(`it encrypts '${urn}' twice, and a worker with one gives its handler ciphertext`);
    }
    return await next();
  };
  const handle = ownMiddleware((ctx, next) =>
    next().catch(async (error) => {
      if (isA(error, DecryptError) && await isDecrypted(ctx.urn, ctx.envelope.data)) {
        report(`'${ctx.urn}' fails at its second decryption`);
      }
      throw error;
    })
  );
  return { ...(own.encrypt && { publish }), handle };
}

/** Makes the test for a field that another plugin marks too, and that this one can decrypt. */
function overlapTest(
  own: GdprSetup,
  others: readonly GdprSetup[],
): (urn: string, data: unknown) => Promise<boolean> {
  // The cipher may be a key service with a quota, so it is asked once for each URN.
  const answers = new Map<string, Promise<boolean>>();
  const test = async (urn: string, data: unknown): Promise<boolean> => {
    const theirs = await Promise.all(others.map((other) => other.findMarkedValues(urn, data)));
    const paths = new Set(theirs.flat().map(pathOf));
    const shared = (await own.findMarkedValues(urn, data)).find((value) =>
      paths.has(pathOf(value))
    );
    const text = shared && valueOf(shared);
    if (typeof text !== "string") return false;
    if (!answers.has(urn)) answers.set(urn, decrypts(own.cipher, text));
    return await answers.get(urn)!;
  };
  // The plugin itself reports a provider that fails.
  return (urn, data) => answers.get(urn) ?? test(urn, data).catch(() => false);
}

async function decrypts(cipher: Cipher, text: string): Promise<boolean> {
  try {
    // A cipher without authentication accepts any key, but then gives no JSON.
    JSON.parse(new TextDecoder().decode(await cipher.decrypt(text)));
    return true;
  } catch {
    return false;
  }
}
