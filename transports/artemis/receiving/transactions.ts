/**
 * A minimal client for AMQP 1.0 transactions, which rhea, the AMQP client, does not implement.
 *
 * When a worker dies, Artemis raises the delivery count of only some of its unsettled messages. But
 * it counts every message that was accepted in a transaction that rolls back. So `Receiver` uses a
 * transaction for each _suspect_, a message that may crash the worker:
 *
 * 1. `begin` sends `declare` to the broker's transaction coordinator, which replies with an id.
 * 2. `accept` acknowledges the message in that transaction, before its handler runs.
 * 3. `finish` sends `discharge`, which commits or rolls back.
 *
 * Without a transaction, the count rises after only about half of all crashes. A message that keeps
 * crashing its worker therefore causes about six crashes before it uses up the default three
 * attempts.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { AmqpDelivery, AmqpSender, AmqpSession, Codec, Typed } from "../client.ts";
import { attachCoordinator, settleWith } from "../internals.ts";

/** Descriptor codes of the AMQP 1.0 types that are encoded by hand here. */
const [ACCEPTED, COORDINATOR, DECLARE, DISCHARGE, DECLARED, TRANSACTIONAL_STATE, VALUE_SECTION] = [
  0x24,
  0x30,
  0x31,
  0x32,
  0x33,
  0x34,
  0x77,
] as const;
/** The AMQP encodings of the booleans. */
const [TRUE, FALSE] = [0x41, 0x42] as const;

/** A link to the broker's transaction coordinator, on the session of one receiver. */
export class Transactions {
  readonly #codec: Codec;
  /** Undefined if this version of rhea does not have the internals that the link needs. */
  readonly #link: AmqpSender | undefined;
  /** Each pending command's resolver, by delivery id. It gets no outcome if the link is gone. */
  readonly #pendingCommands: Map<number, (outcome?: Typed) => void> = new Map();
  #isEnded = false;

  constructor(session: AmqpSession, codec: Codec) {
    this.#codec = codec;
    this.#link = attachCoordinator(session, this.#decode(list(COORDINATOR)), (id, outcome) => {
      this.#pendingCommands.get(id)?.(outcome);
      this.#pendingCommands.delete(id);
    });
    for (const event of ["sender_error", "sender_close"]) this.#link?.on(event, () => this.end());
  }

  /** Begins a transaction and returns its id, or undefined if none could be started. */
  async begin(): Promise<Uint8Array | undefined> {
    const outcome = await this.#sendCommand(list(DECLARE));
    if (outcome?.descriptor?.value !== DECLARED) return undefined;
    return Uint8Array.from((outcome.value as Typed[])[0]!.value as Uint8Array);
  }

  accept(id: Uint8Array, delivery: AmqpDelivery): void {
    settleWith(delivery, this.#decode(list(TRANSACTIONAL_STATE, binary(id), list(ACCEPTED))));
  }

  /** Commits or rolls back. Returns false if the broker did not confirm that. */
  async finish(id: Uint8Array, shouldCommit: boolean): Promise<boolean> {
    // The second field of `discharge` is `fail`, so false commits.
    const outcome = await this.#sendCommand(
      list(DISCHARGE, binary(id), [shouldCommit ? FALSE : TRUE]),
    );
    return outcome?.descriptor?.value === ACCEPTED;
  }

  /** Fails all pending and future commands. Call it when the link or its session is gone. */
  end(): void {
    this.#isEnded = true;
    for (const resolve of this.#pendingCommands.values()) resolve();
    this.#pendingCommands.clear();
  }

  #sendCommand(body: readonly number[]): Promise<Typed | undefined> {
    if (this.#isEnded || this.#link === undefined) return Promise.resolve(undefined);
    // Given a message format (0 is the standard one), rhea sends the bytes unchanged.
    const { id } = this.#link.send(Buffer.from([0x00, 0x53, VALUE_SECTION, ...body]), undefined, 0);
    return new Promise((resolve) => this.#pendingCommands.set(id, resolve));
  }

  /** Converts hand-encoded bytes into the typed value that rhea expects. */
  #decode(bytes: readonly number[]): Typed {
    return new this.#codec.types.Reader(Buffer.from(bytes)).read();
  }
}

/**
 * Encodes a list tagged with a descriptor. Its encoded fields must total less than 255 bytes.
 * `0x00 0x53` introduces a one-byte descriptor, and `0xc0` a list with a one-byte size and count.
 */
function list(descriptor: number, ...fields: readonly (readonly number[])[]): number[] {
  const bytes = fields.flat();
  return [0x00, 0x53, descriptor, 0xc0, bytes.length + 1, fields.length, ...bytes];
}

/** Encodes up to 255 bytes. `0xa0` is the type code of binary data with a one-byte size. */
function binary(bytes: Uint8Array): number[] {
  return [0xa0, bytes.length, ...bytes];
}
