/**
 * The user's program that every host runs. It publishes 100 signups with two encrypted fields
 * concurrently, handles them, retries one, and delays one.
 *
 * It uses only public entry points and web APIs, so that the tests can copy it into any project.
 *
 * @module
 */

import { BabelQueue, type Clock, memory } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";

const SIGNED_UP = "urn:babel:users:signed-up";
const REMINDER = "urn:babel:users:remind";
const SENSITIVE = { type: "string", "x-gdpr-sensitive": true };

/** Their 200 cipher calls exceed the 50 that `gdpr/waves.ts` settles without a pause. */
const SIGNUP_COUNT = 100;
const RETRIED_ID = 7;

/** All clients share the cipher, as the requests of an edge host do. */
const cipher = new AesGcmCipher(new Uint8Array(32).fill(1));

/** A client with its handlers, and a record of what they have done. */
export class Signups {
  readonly bq: BabelQueue;
  readonly #waitMs: number;
  readonly #welcomed = new Set<unknown>();
  readonly #counts = { retried: 0, reminded: 0 };

  /** `waitMs` is both the reminder's delay and the retry's backoff. */
  constructor(waitMs: number, clock?: Clock) {
    this.#waitMs = waitMs;
    this.bq = new BabelQueue(memory(), {
      deadLetter: true,
      retry: { baseMs: waitMs },
      onEvent: (event) => {
        if (event.type === "retried") this.#counts.retried++;
      },
      ...clock && { clock },
    });
    this.bq.use(gdpr({
      schemas: mapProvider({
        [SIGNED_UP]: { type: "object", properties: { email: SENSITIVE, name: SENSITIVE } },
      }),
      cipher,
    }));
    this.bq.handle(SIGNED_UP, ({ id, email, name }, { attempt, envelope }) => {
      if (id === RETRIED_ID && attempt === 1) throw new Error("The mail server is busy");
      const wasEncrypted = envelope.data["email"] !== email && envelope.data["name"] !== name;
      const isIntact = email === `${id}@example.com` && name === `User ${id}`;
      if (wasEncrypted && isIntact) this.#welcomed.add(id);
    });
    this.bq.handle(REMINDER, () => void this.#counts.reminded++);
  }

  /** Publishes the signups and the delayed reminder, and returns the number of distinct ids. */
  async publish(): Promise<number> {
    const ids = await Promise.all(Array.from(
      { length: SIGNUP_COUNT },
      (_, id) => this.bq.publish(SIGNED_UP, { id, email: `${id}@example.com`, name: `User ${id}` }),
    ));
    ids.push(await this.bq.publish(REMINDER, {}, { delayMs: this.#waitMs }));
    return new Set(ids).size;
  }

  /** Describes the work so far. When all is done: "100 welcomed, 1 retried, 1 reminded". */
  summary(): string {
    const { retried, reminded } = this.#counts;
    return `${this.#welcomed.size} welcomed, ${retried} retried, ${reminded} reminded`;
  }
}
