/**
 * The transactions in which suspects run. Artemis counts only some of the deliveries that are unsettled when a worker
 * dies, but each one that is accepted in a transaction which then rolls back.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { AmqpDelivery, AmqpSender, AmqpSession, Codec, Typed } from "../client.ts";
import { attachCoordinator, settleWith } from "../internals.ts";

/** The descriptors of AMQP 1.0 that rhea does not know, and those around them. */
const [ACCEPTED, COORDINATOR, DECLARE, DISCHARGE, DECLARED, TRANSACTIONAL_STATE, VALUE_SECTION] = [
  0x24,
  0x30,
  0x31,
  0x32,
  0x33,
  0x34,
  0x77,
] as const;
const [TRUE, FALSE] = [0x41, 0x42] as const;

/** The link to the broker's coordinator, on the session of one receiver. */
export class Transactions {
  readonly #codec: Codec;
  readonly #link: AmqpSender | undefined;
  /** Those who wait for the outcome of a command, by its delivery id. */
  readonly #waiting: Map<number, (outcome?: Typed) => void> = new Map();
  #ended = false;

  constructor(session: AmqpSession, codec: Codec) {
    this.#codec = codec;
    this.#link = attachCoordinator(session, this.#typed(list(COORDINATOR)), (id, outcome) => {
      this.#waiting.get(id)?.(outcome);
      this.#waiting.delete(id);
    });
    for (const event of ["sender_error", "sender_close"]) this.#link?.on(event, () => this.end());
  }

  /** Begins a transaction, and returns its id; undefined when the broker does not. */
  async begin(): Promise<Uint8Array | undefined> {
    const outcome = await this.#command(list(DECLARE));
    if (outcome?.descriptor?.value !== DECLARED) return undefined;
    return Uint8Array.from((outcome.value as Typed[])[0]!.value as Uint8Array);
  }

  /** Accepts a delivery in a transaction. */
  accept(id: Uint8Array, delivery: AmqpDelivery): void {
    settleWith(delivery, this.#typed(list(TRANSACTIONAL_STATE, binary(id), list(ACCEPTED))));
  }

  /** Commits or rolls back. Returns false when the broker has not confirmed that. */
  async finish(id: Uint8Array, commits: boolean): Promise<boolean> {
    const outcome = await this.#command(list(DISCHARGE, binary(id), [commits ? FALSE : TRUE]));
    return outcome?.descriptor?.value === ACCEPTED;
  }

  /** Answers all that wait, because the session is gone. */
  end(): void {
    this.#ended = true;
    for (const answer of this.#waiting.values()) answer();
    this.#waiting.clear();
  }

  #command(body: readonly number[]): Promise<Typed | undefined> {
    if (this.#ended || this.#link === undefined) return Promise.resolve(undefined);
    const { id } = this.#link.send(Buffer.from([0x00, 0x53, VALUE_SECTION, ...body]), undefined, 0);
    return new Promise((resolve) => this.#waiting.set(id, resolve));
  }

  #typed(bytes: readonly number[]): Typed {
    return new this.#codec.types.Reader(Buffer.from(bytes)).read();
  }
}

/** Encodes a described list of encoded fields, which have less than 255 bytes. */
function list(descriptor: number, ...fields: readonly (readonly number[])[]): number[] {
  const bytes = fields.flat();
  return [0x00, 0x53, descriptor, 0xc0, bytes.length + 1, fields.length, ...bytes];
}

function binary(bytes: Uint8Array): number[] {
  return [0xa0, bytes.length, ...bytes];
}
