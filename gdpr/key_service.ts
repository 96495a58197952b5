/**
 * Tells an outage of the key service behind a cipher from a value that the cipher refuses. A cipher of the user
 * throws errors of any kind for both, so after an error it is tried on a value that is known to be good.
 *
 * @module
 */

import { codeOf, messageOf, orUndefined, typeNameOf } from "../core/thrown.ts";
import { forWorker, isInstruction, outage } from "../runtime/delivery/outage.ts";
import type { Cipher } from "./cipher.ts";
import { redact } from "./redact.ts";

const DOING = "use the key service";

/** Codes, names, statuses and texts with which clients report a service that is away or busy. */
const UNREACHABLE =
  /\b(ECONN\w+|ETIMEDOUT|ENOTFOUND|EAI_AGAIN|E\w+UNREACH|EPIPE|TimeoutError|ThrottlingException|fetch failed|error sending request)\b|^(429|503)$/m;

/** Errors that are looked at behind an error. */
const MAX_CAUSES = 8;

/** A cipher whose outages cost a message no attempt. */
export class OutageAwareCipher {
  readonly #cipher: Cipher;
  /** The last ciphertext that was read. With it, a worker that may only decrypt can try its cipher. */
  #known: string | undefined;

  constructor(cipher: Cipher) {
    this.#cipher = cipher;
  }

  /**
   * Returns the cipher for one message. Its members fail together, and share one trial. Another message needs its own,
   * because the cipher may choose its key by the async context.
   */
  forMessage(): Cipher {
    let trial: Promise<boolean> | undefined;
    const works = (): Promise<boolean> => trial ??= this.#works().finally(() => trial = undefined);
    return {
      encrypt: (plaintext) => this.#encrypt(plaintext),
      decrypt: (ciphertext) => this.#decrypt(ciphertext, works),
    };
  }

  /** Rejects with the cipher's own error, without the clear value, and notes an outage. */
  async #encrypt(plaintext: Uint8Array<ArrayBuffer>): Promise<string> {
    try {
      return await this.#cipher.encrypt(plaintext);
    } catch (thrown) {
      const error = redact(thrown, [
        orUndefined(() => JSON.parse(new TextDecoder().decode(plaintext))),
      ]);
      const down = isUnreachable(thrown) || !await succeeds(() => this.#cipher.encrypt(probe()));
      throw down ? outage(error, DOING) : error;
    }
  }

  /** Rejects with a `DependencyError` during an outage. */
  async #decrypt(ciphertext: string, works: () => Promise<boolean>): Promise<Uint8Array> {
    for (let first = true;; first = false) {
      try {
        const plaintext = await this.#cipher.decrypt(ciphertext);
        this.#known = ciphertext;
        return plaintext;
      } catch (error) {
        if (codeOf(error) === "decrypt_failed" || isInstruction(error)) throw error;
        if (isUnreachable(error) || (first && !await works())) {
          throw forWorker(outage(error, DOING));
        }
        // The service may have come back between the error and the trial, so the value gets a second try.
        if (!first) throw error;
      }
    }
  }

  async #works(): Promise<boolean> {
    const [cipher, known] = [this.#cipher, this.#known];
    return (known !== undefined && await succeeds(() => cipher.decrypt(known))) ||
      await succeeds(async () => await cipher.decrypt(await cipher.encrypt(probe())));
  }
}

function probe(): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode('"probe"');
}

async function succeeds(call: () => unknown): Promise<boolean> {
  try {
    await call();
    return true;
  } catch {
    return false;
  }
}

/** A cipher that caches keys passes the trial while its service is away, so these errors need none. */
function isUnreachable(error: unknown): boolean {
  let at = error as { cause?: unknown; status?: unknown; statusCode?: unknown } | undefined;
  for (let looked = 0; at && looked < MAX_CAUSES; looked++, at = at.cause as typeof at) {
    const signs = [codeOf(at), typeNameOf(at), messageOf(at), at.status ?? at.statusCode];
    if (signs.some((sign) => UNREACHABLE.test(String(sign)))) return true;
  }
  return false;
}
