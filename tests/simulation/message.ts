/**
 * Tracks what happens to each message in a simulation, and builds and inspects message bodies.
 * Every body contains its message's _serial_ number, which identifies copies and dead letters too.
 *
 * @module
 */

import { bytes, text } from "../fixtures/bytes.ts";

/**
 * - `good`: valid, and published by this library.
 * - `foreign`: valid, but from another SDK and with its own attempt count.
 * - `bare`: has no attempt count, which makes it poison under `strict` and some policies.
 * - `unknown`: has `UNKNOWN_URN`.
 * - `poison`: not a valid envelope.
 * - `gated`: has an unsupported schema version in the broker's metadata.
 */
export type MessageKind = "good" | "foreign" | "bare" | "unknown" | "poison" | "gated";

/** The URNs that workers have handlers for. The `patient` handler has its own timeout. */
export const KNOWN_URNS: readonly string[] = ["urn:sim:plain", "urn:sim:patient"];
/** Only the worker that empties the queues at the end has a handler for this URN. */
export const UNKNOWN_URN = "urn:sim:unknown";

/** The simulation's record of one published message. */
export interface Message {
  readonly serial: number;
  readonly kind: MessageKind;
  readonly queue: string;
  /** The result that the publisher saw. `refused` means a definite failure. */
  published: "pending" | "confirmed" | "uncertain" | "refused";
  /** How often a handler returned for it, even after a timeout. */
  handled: number;
  /** How often it was dead-lettered. */
  deadLetterCount: number;
  /** How often it was acknowledged without being handled, as the policy and options may allow. */
  dropped: number;
  /** Counts the duplicates that faults create, so that they can be limited. */
  duplicateCount: number;
  /** True if it kills every process that handles it, until the faults are turned off. */
  deadly: boolean;
}

/** All the messages of one simulation, indexed by serial number. */
export class Messages {
  readonly #all: Message[] = [];

  /** Registers a new message with the next serial number. */
  make(kind: MessageKind, queue: string): Message {
    const message: Message = {
      serial: this.#all.length,
      kind,
      queue,
      published: "pending",
      handled: 0,
      deadLetterCount: 0,
      dropped: 0,
      duplicateCount: 0,
      deadly: false,
    };
    this.#all.push(message);
    return message;
  }

  get(serial: number): Message | undefined {
    return this.#all[serial];
  }

  get all(): readonly Message[] {
    return this.#all;
  }
}

/** Returns the serial number in a body or a dead letter, or -1 if there is none. */
export function serialOf(body: Uint8Array): number {
  const bodyText = text(body);
  const match = /serial\W*(\d+)/.exec(bodyText) ?? /serial\W*(\d+)/.exec(decodeRawBody(bodyText));
  return match ? Number(match[1]) : -1;
}

/** Decodes the base64 in which a dead letter stores a body that is not text, or returns `""`. */
function decodeRawBody(deadLetterText: string): string {
  const match = /^\{"raw":"([A-Za-z0-9+/=]*)","raw_encoding":"base64"/.exec(deadLetterText);
  return match ? atob(match[1]!) : "";
}

/** Returns a body's `attempts`, or null if it is missing or the body is not JSON. */
export function attemptsOf(body: Uint8Array): number | null {
  try {
    const { attempts } = JSON.parse(text(body)) as { attempts?: unknown };
    return typeof attempts === "number" ? attempts : null;
  } catch {
    return null;
  }
}

/**
 * Returns the body with `attempts` one higher, as the Redis layout `zset` rewrites it when it
 * reserves a message. A body without a count is returned unchanged.
 */
export function incrementAttempts(body: Uint8Array): Uint8Array {
  const attempts = attemptsOf(body);
  if (attempts === null) return body;
  const envelope = JSON.parse(text(body)) as object;
  return bytes(JSON.stringify({ ...envelope, attempts: attempts + 1 }));
}

/** Returns `attempts` from a dead letter's `dead_letter` block, or null if there is none. */
export function recordedAttemptsOf(record: Uint8Array): number | null {
  try {
    const { dead_letter } = JSON.parse(text(record)) as {
      dead_letter?: { attempts?: number };
    };
    return dead_letter?.attempts ?? null;
  } catch {
    return null;
  }
}

/** Builds a body that this library would not publish. `variant` picks its URN, count or defect. */
export function foreignBody(message: Message, variant: number, queue: string): Uint8Array {
  const { serial, kind } = message;
  const envelope = {
    job: kind === "unknown" ? UNKNOWN_URN : KNOWN_URNS[variant % KNOWN_URNS.length],
    trace_id: `trace-${serial}`,
    data: { serial },
    meta: { id: `id-${serial}`, queue, lang: "php", schema_version: 1, created_at: 1 },
    attempts: kind === "foreign" || kind === "unknown" ? variant % 3 : 0,
  };
  if (kind === "bare") return bytes(JSON.stringify({ ...envelope, attempts: undefined }));
  if (kind !== "poison") return bytes(JSON.stringify(envelope));
  switch (variant % 5) {
    case 0:
      return bytes(`serial ${serial}, no JSON`);
    case 1:
      return new Uint8Array([0xff, 0xfe, ...bytes(`serial ${serial}`)]);
    case 2:
      return bytes(JSON.stringify({ ...envelope, job: " " }));
    case 3:
      return bytes(JSON.stringify({ ...envelope, data: [serial], serial }));
    default:
      return bytes(
        JSON.stringify({ ...envelope, meta: { ...envelope.meta, schema_version: 2 } }),
      );
  }
}
