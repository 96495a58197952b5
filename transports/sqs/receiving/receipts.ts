/**
 * Deletes received messages and changes their SQS visibility timeout, by their receipt handles.
 *
 * @module
 */

import type { Clock, SettleResult } from "@bq/core/transport";
import { Batches, type Entry } from "../publishing/batches.ts";
import type { BatchAction, BatchFields, ReceivedMessage } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import { connectionError, errorKindOf } from "../errors.ts";

/** A received message and its lease. Times are milliseconds of `Clock.elapsed`. */
export interface Receipt {
  readonly native: ReceivedMessage;
  /** The end of the visibility timeout. */
  hiddenUntilMs: number;
  /** The latest possible end: 12 hours after the receive. */
  readonly capMs: number;
  /** The last visibility change. The next one waits for it, so that SQS applies them in order. */
  changing?: Promise<unknown>;
}

/** Settles the messages of one queue. It retries a transient failure until the lease ends. */
export class Receipts {
  readonly #queue: string;
  readonly #clock: Clock;
  readonly #deletes: Batches<"DeleteMessageBatch">;
  readonly #changes: Batches<"ChangeMessageVisibilityBatch">;

  /** @param signal Aborts the requests and ends the retries. */
  constructor(connection: BrokerConnection, queue: string, signal: AbortSignal) {
    this.#queue = queue;
    this.#clock = connection.context.clock;
    const options = { connection, queue, signal, idempotent: true };
    this.#deletes = new Batches({ ...options, action: "DeleteMessageBatch" });
    this.#changes = new Batches({ ...options, action: "ChangeMessageVisibilityBatch" });
  }

  /** Deletes a message. Contract: S20. */
  delete(receipt: Receipt): Promise<SettleResult> {
    const { ReceiptHandle } = receipt.native;
    return this.#send(this.#deletes, { ReceiptHandle }, receipt, "acknowledge");
  }

  /** Makes a message visible after a number of seconds. Contract: S21, S22. */
  changeVisibility(receipt: Receipt, seconds: number): Promise<SettleResult> {
    const fields = { ReceiptHandle: receipt.native.ReceiptHandle, VisibilityTimeout: seconds };
    const change = async (): Promise<SettleResult> => {
      const hiddenUntilMs = this.#clock.elapsed() + seconds * 1_000;
      const result = await this.#send(this.#changes, fields, receipt, "change the visibility of");
      if (result === "settled") receipt.hiddenUntilMs = hiddenUntilMs;
      return result;
    };
    return receipt.changing = receipt.changing?.then(change, change) ?? change();
  }

  async #send<Action extends BatchAction>(
    batches: Batches<Action>,
    fields: BatchFields[Action],
    receipt: Receipt,
    verb: string,
  ): Promise<SettleResult> {
    const leased = (): boolean => this.#clock.elapsed() < receipt.hiddenUntilMs;
    const entry: Entry<Action> = { fields, shouldSend: leased, status: "failed" };
    await batches.add(entry);
    if (entry.status === "confirmed") return "settled";
    const { error = new Error("the subscription is closed") } = entry;
    if (!leased() || errorKindOf(error) === "expired") return "expired";
    throw connectionError(`${verb} a message of '${this.#queue}'`, error);
  }
}
