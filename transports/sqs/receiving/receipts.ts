/**
 * Deletes received messages and changes their visibility timeout, in batches, for `SqsSource`. A
 * message's _lease_ is the time for which its visibility timeout hides it from other workers.
 *
 * @module
 */

import type { Clock, SettleResult } from "@bq/core/transport";
import { type Entry, RequestBatcher } from "../publishing/batches.ts";
import type { BatchAction, BatchFields, ReceivedMessage } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import { connectionError, errorKindOf } from "../errors.ts";

/** A received message and its lease. Times are by `Clock.elapsed`. */
export interface Receipt {
  /** The message as SQS returned it, including its receipt handle. */
  readonly native: ReceivedMessage;
  /** When the lease ends. Each confirmed visibility change updates it. */
  hiddenUntilMs: number;
  /** When the message was received, or its latest confirmed visibility change began. */
  renewedAtMs: number;
  /** True if the latest request about this message is still in flight, or has failed. */
  hasUnconfirmedRequest?: boolean;
  /** The latest end of the lease that SQS allows: 12 hours after the receive. */
  readonly maxHiddenUntilMs: number;
  /** The latest visibility change. The next change waits for it, so SQS applies them in order. */
  changing?: Promise<unknown>;
}

/** Settles the messages of one queue. Transient failures are retried until the lease expires. */
export class Receipts {
  readonly #queue: string;
  readonly #clock: Clock;
  readonly #deletes: RequestBatcher<"DeleteMessageBatch">;
  readonly #visibilityChanges: RequestBatcher<"ChangeMessageVisibilityBatch">;

  /** @param signal Aborts the requests and stops the retries. */
  constructor(connection: BrokerConnection, queue: string, signal: AbortSignal) {
    this.#queue = queue;
    this.#clock = connection.context.clock;
    const options = { connection, queue, signal, idempotent: true };
    this.#deletes = new RequestBatcher({ ...options, action: "DeleteMessageBatch" });
    this.#visibilityChanges = new RequestBatcher({
      ...options,
      action: "ChangeMessageVisibilityBatch",
    });
  }

  /** Deletes a message. Contract: S20. */
  delete(receipt: Receipt): Promise<SettleResult> {
    const { ReceiptHandle } = receipt.native;
    return this.#send(this.#deletes, { ReceiptHandle }, receipt, "acknowledge");
  }

  /** Makes a message visible after a number of seconds. Contract: S21, S22. */
  changeVisibility(receipt: Receipt, seconds: number): Promise<SettleResult> {
    const fields = { ReceiptHandle: receipt.native.ReceiptHandle, VisibilityTimeout: seconds };
    const applyChange = async (): Promise<SettleResult> => {
      const startedAtMs = this.#clock.elapsed();
      const result = await this.#send(
        this.#visibilityChanges,
        fields,
        receipt,
        "change the visibility of",
      );
      if (result === "settled") {
        receipt.renewedAtMs = startedAtMs;
        receipt.hiddenUntilMs = startedAtMs + seconds * 1_000;
      }
      return result;
    };
    // Start after the previous change, whether that succeeds or fails.
    const change = receipt.changing?.then(applyChange, applyChange) ?? applyChange();
    receipt.changing = change;
    return change;
  }

  /** Returns "expired" if the lease ran out first. `verb` names the action in an error message. */
  async #send<Action extends BatchAction>(
    batches: RequestBatcher<Action>,
    fields: BatchFields[Action],
    receipt: Receipt,
    verb: string,
  ): Promise<SettleResult> {
    const isLeased = (): boolean => this.#clock.elapsed() < receipt.hiddenUntilMs;
    const entry: Entry<Action> = { fields, shouldSend: isLeased, status: "failed" };
    receipt.hasUnconfirmedRequest = true;
    await batches.add(entry);
    receipt.hasUnconfirmedRequest = entry.status !== "confirmed";
    if (entry.status === "confirmed") return "settled";
    // An entry with no error was never sent: either its lease expired or the signal aborted.
    const { error = new Error("the subscription is closed") } = entry;
    if (!isLeased() || errorKindOf(error) === "expired") return "expired";
    throw connectionError(`${verb} a message from '${this.#queue}'`, error);
  }
}
