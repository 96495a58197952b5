/**
 * Defines how a job's record holds an encrypted result or progress. `sealing.ts` creates such
 * values, and `opening.ts` decrypts them.
 *
 * In a decoded record, a ciphertext is a `Sealed` in `result`, `progress` or `lastProgress`. In the
 * stored JSON it moves to the member `sealed`, so that no reader can take it for the handler's own
 * value. A reader that does not know that member sees a job whose result was not stored.
 *
 * @module
 */

/** An encrypted result or progress. */
export class Sealed {
  readonly ciphertext: string;

  constructor(ciphertext: string) {
    this.ciphertext = ciphertext;
  }
}

/** The fields of a record that say how a _part_ (a job that its parent waits for) is encrypted. */
export interface EncryptionFields {
  /** For a part that an encrypted job has created on its own queue. See `sealing.ts`. */
  readonly inheritsEncryption?: true | undefined;
  /** For any other part of an encrypted job: what identifies that job's handler. */
  readonly encryptedParent?: { readonly urn: string; readonly queue: string } | undefined;
  /** For a part with an encrypted result: true once no parent needs it. See `toStoredForm`. */
  readonly isJoined?: true;
}

const FIELDS = ["result", "progress", "lastProgress"] as const;

/** The `resultError` beside a stored ciphertext. Stored records contain it, so never change it. */
const SEALED_RESULT_ERROR = "Cannot read the result of a job: it is encrypted; upgrade this client";

type Values = Partial<Record<typeof FIELDS[number], unknown>>;
type Ciphertexts = Partial<Record<typeof FIELDS[number], string>>;

/** A record, or the status in its field `previous`, as it is stored. */
type StoredValues = Values & { readonly sealed?: Ciphertexts };

interface SealableRecord extends Values, EncryptionFields {
  readonly resultError?: string | undefined;
  readonly parentId?: string | undefined;
  readonly expiresAtMs: number;
  readonly previous?: Values | undefined;
}

/** Returns a record as it is stored. A record without ciphertexts is returned unchanged. */
export function toStoredForm(record: SealableRecord): object {
  const { result, parentId, isJoined, expiresAtMs, previous } = record;
  if (!hasSealed(record) && !(previous && hasSealed(previous))) return record;
  const isResultSealed = result instanceof Sealed;
  const isAwaitedByParent = isResultSealed && parentId !== undefined && !isJoined;
  const previousError = { name: "BabelQueueError", message: SEALED_RESULT_ERROR };
  return {
    ...moveCiphertexts(record),
    ...(isResultSealed && { resultError: SEALED_RESULT_ERROR }),
    ...(isAwaitedByParent && { expiresAtMs: toUnreadableTime(expiresAtMs) }),
    previous: previous && {
      ...moveCiphertexts(previous),
      ...(previous.result instanceof Sealed && { error: previousError }),
    },
  };
}

export function fromStoredForm<T extends SealableRecord>(stored: T & StoredValues): T {
  const previous: StoredValues | undefined = stored.previous;
  if (stored.sealed === undefined && previous?.sealed === undefined) return stored;
  const { resultError, expiresAtMs } = stored;
  // Release 0.19.0 erases a result by removing `resultError`, and leaves the ciphertext.
  const hasSealedResult = resultError === SEALED_RESULT_ERROR;
  return {
    ...restoreCiphertexts(stored),
    ...(hasSealedResult ? { resultError: undefined } : { result: stored.result }),
    // The stored time is a number, or the object from `toUnreadableTime`.
    expiresAtMs: Object(expiresAtMs).ms ?? expiresAtMs,
    previous: previous && {
      ...restoreCiphertexts(previous),
      ...(previous.sealed?.result !== undefined && { error: undefined }),
    },
  } as T;
}

/**
 * Stops a parent in a worker of release 0.19.0 or earlier, which would read `undefined` for this
 * part's result. Those releases compare each record's expiry with the time. That throws for this
 * object, and they wait as in an outage, without using an attempt. An unknown state would not stop
 * a handler with `allowFailedParts`, and an unknown format version reads as no record.
 */
function toUnreadableTime(ms: number): object {
  return { toString: null, ms };
}

function hasSealed({ result, progress, lastProgress }: Values): boolean {
  return result instanceof Sealed || progress instanceof Sealed || lastProgress instanceof Sealed;
}

function moveCiphertexts(values: Values): StoredValues {
  const clear = { ...values };
  const sealed: Ciphertexts = {};
  for (const field of FIELDS) {
    const value = values[field];
    if (!(value instanceof Sealed)) continue;
    sealed[field] = value.ciphertext;
    delete clear[field];
  }
  return hasSealed(values) ? { ...clear, sealed } : values;
}

/** A clear value wins, because only an older worker can have written it, and so it is newer. */
function restoreCiphertexts<T extends StoredValues>({ sealed, ...others }: T): Omit<T, "sealed"> {
  const values: Values = others;
  for (const field of FIELDS) {
    const ciphertext = sealed?.[field];
    if (ciphertext !== undefined && values[field] === undefined) {
      values[field] = new Sealed(ciphertext);
    }
  }
  return others;
}
