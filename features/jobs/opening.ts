/**
 * Decrypts the encrypted result and progress of a job's status, with the client's `gdpr` plugins.
 * A value is _locked_ if none of them can decrypt it. See `sealing.ts`.
 *
 * @module
 */

import { DecryptError } from "../../core/errors.ts";
import { codeOf } from "../../core/thrown.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import { type Encryption, markSupportOf } from "../../runtime/api/marks.ts";
import { parseStored } from "./record_json.ts";
import { Sealed } from "./sealed.ts";
import type { JobStatus } from "./types.ts";

/** A cipher may call a key service, so this many statuses are opened at a time. */
const MAX_CONCURRENT_OPENS = 32;

/** The `error` of a status whose result is locked. */
const LOCKED_RESULT = {
  name: DecryptError.bqName,
  message: "The result is encrypted, and this client cannot decrypt it. Add gdpr() with the " +
    "key of the job's worker, and with permission to decrypt. With several keys, the ciphertext " +
    "must name its own",
} as const;

export function hasLockedResult({ error }: JobStatus): boolean {
  return error?.name === LOCKED_RESULT.name && error.message === LOCKED_RESULT.message;
}

/** Called for each value that is decrypted. */
type OnOpened = (encryption: Encryption, value: unknown) => void;

/** Opens values for one reader. Its methods reject with `DependencyError` in a key service's outage. */
export class Opener {
  readonly #client: ClientInternals;
  readonly #onOpened: OnOpened | undefined;

  /** @param onOpened Set if the reader is a job's handler. */
  constructor(client: ClientInternals, onOpened?: OnOpened) {
    this.#client = client;
    this.#onOpened = onOpened;
  }

  /** Returns a status without ciphertexts. It lacks a locked progress, and explains a locked result. */
  async openStatus(status: JobStatus): Promise<JobStatus> {
    if (!isSealedStatus(status)) return status;
    const { result: storedResult, progress: storedProgress, ...others } = status;
    const [result, progress] = await Promise.all([
      this.open(storedResult),
      this.open(storedProgress),
    ]);
    return {
      ...others,
      ...(progress !== undefined && { progress }),
      ...(result !== undefined && { result }),
      ...(result === undefined && storedResult !== undefined && { error: { ...LOCKED_RESULT } }),
    };
  }

  async openStatuses(statuses: JobStatus[]): Promise<JobStatus[]> {
    if (!statuses.some(isSealedStatus)) return statuses;
    const opened: JobStatus[] = [];
    while (opened.length < statuses.length) {
      const batch = statuses.slice(opened.length, opened.length + MAX_CONCURRENT_OPENS);
      opened.push(...await Promise.all(batch.map((status) => this.openStatus(status))));
    }
    return opened;
  }

  /** Returns a result or progress in clear, or undefined if it is locked. */
  async open(value: unknown): Promise<unknown> {
    if (!(value instanceof Sealed)) return value;
    const isForHandler = this.#onOpened !== undefined;
    // A record does not say which of several plugins has encrypted it.
    let outage: unknown;
    for (const encryption of markSupportOf(this.#client.plugins(), "").encryptions) {
      try {
        const opened = parseStored(await encryption.decryptText(value.ciphertext, isForHandler));
        this.#onOpened?.(encryption, opened);
        return opened;
      } catch (error) {
        if (codeOf(error) === "dependency") outage = error;
      }
    }
    if (outage !== undefined) throw outage;
    return undefined;
  }
}

function isSealedStatus({ result, progress }: JobStatus): boolean {
  return result instanceof Sealed || progress instanceof Sealed;
}
