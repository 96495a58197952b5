/**
 * Combines the sends, deletes or visibility changes of one queue into SQS batch requests, and
 * retries those that fail with a transient error. Each such operation is an _entry_ of a request.
 *
 * @module
 */

import { backOffMs, sleep } from "@bq/core/transport";
import type { BatchAction, BatchFields, Progress } from "../client.ts";
import type { RequestSender } from "../connection.ts";
import {
  errorKindOf,
  isSizeRefusal,
  serviceError,
  StaleTokenError,
  statusOf,
  UnsentError,
  WithdrawnError,
} from "../errors.ts";

/** Maximum number of entries in a batch request, and of messages in a receive. */
export const MAX_BATCH_ENTRIES = 10;
const MAX_CONCURRENT_REQUESTS = 16;
const MAX_BACKOFF_MS = 2_000;
/** A partial batch stops waiting for a request this old, as it may have urgent lease extensions. */
const SLOW_REQUEST_MS = 1_000;

/**
 * One operation in a batch request. {@linkcode RequestBatcher} keeps its `status` and `error` up to date,
 * so the caller may stop waiting at any time.
 */
export interface Entry<Action extends BatchAction> {
  readonly fields: BatchFields[Action];
  /** The entry's size, which counts towards `maxBytes`. */
  readonly bytes?: number;
  /** Checked before each attempt. Returns false if the entry must no longer be sent. */
  shouldSend(): boolean;
  /** Starts as `failed`: SQS has not accepted the entry. `uncertain` means that SQS may have. */
  status: "confirmed" | "uncertain" | "failed";
  /** The error of the latest failed attempt. */
  error?: unknown;
}

export interface BatchOptions<Action extends BatchAction> {
  readonly connection: RequestSender;
  readonly queue: string;
  /** Replaces the default URL lookup, for a queue that may belong to another account. */
  url?(): Promise<string>;
  readonly action: Action;
  /** Aborts the requests and stops the retries. */
  readonly signal: AbortSignal;
  /** True if it is safe to resend a request that got no response. */
  readonly idempotent: boolean;
  /** True to send one request at a time. */
  readonly ordered?: boolean;
  /** Maximum size of a request, in bytes. */
  readonly maxBytes?: number;
}

/** An entry that waits to be sent, and its caller. */
interface PendingEntry<Action extends BatchAction> {
  readonly entry: Entry<Action>;
  /** Tells the caller that the entry's status is final. */
  resolve(): void;
  /** Makes the caller send a batch that includes this entry. */
  sendBatch(batch: readonly PendingEntry<Action>[]): void;
}

/**
 * Batches the entries that are added in the same tick. A full batch is sent immediately. A partial
 * batch keeps filling while another request is in flight, because SQS charges for each request.
 */
export class RequestBatcher<Action extends BatchAction> {
  readonly #options: BatchOptions<Action>;
  readonly #pending: PendingEntry<Action>[] = [];
  #requestsInFlight = 0;
  /** The number of requests in flight whose first attempt began within `SLOW_REQUEST_MS`. */
  #recentRequests = 0;

  constructor(options: BatchOptions<Action>) {
    this.#options = options;
  }

  /** Queues an entry for sending. Resolves when its status is final, and never rejects. */
  add(entry: Entry<Action>): Promise<void> {
    return new Promise((resolve) => {
      // workerd cancels a request's I/O when that request ends, and resumes a promise in the request
      // that created it. Through this promise, a batch is sent by a request that still waits for it.
      const assignedBatch = Promise.withResolvers<readonly PendingEntry<Action>[]>();
      void assignedBatch.promise.then((batch) => this.#sendBatch(batch));
      this.#pending.push({ entry, resolve, sendBatch: assignedBatch.resolve });
      // Let more entries arrive first. In the benchmark "worker, 10 handlers" (sqs.bench.ts), this
      // cuts the requests to delete 1,000 messages from about 210 to about 100.
      queueMicrotask(() => this.#flush());
    });
  }

  #flush(): void {
    const { ordered, maxBytes = Infinity } = this.#options;
    const pending = this.#pending;
    while (pending.length > 0 && this.#requestsInFlight < (ordered ? 1 : MAX_CONCURRENT_REQUESTS)) {
      // Count the leading entries that fit in one request. The first is taken even if too large.
      let bytes = 0;
      let batchSize = 0;
      for (const { entry } of pending.slice(0, MAX_BATCH_ENTRIES)) {
        bytes += entry.bytes ?? 0;
        if (bytes <= maxBytes || batchSize === 0) batchSize++;
      }
      const isFull = batchSize === MAX_BATCH_ENTRIES || batchSize < pending.length;
      if (!isFull && this.#recentRequests > 0) return;
      const batch = pending.splice(0, batchSize);
      this.#requestsInFlight++;
      this.#recentRequests++;
      const lastWaiting = batch.findLast(({ entry }) => entry.shouldSend());
      if (lastWaiting === undefined) void this.#sendBatch(batch);
      else lastWaiting.sendBatch(batch);
    }
  }

  /** Sends a batch that `#flush` has counted as a request in flight. Never rejects. */
  async #sendBatch(batch: readonly PendingEntry<Action>[]): Promise<void> {
    const sending = this.#sendWithRetries(batch.map(({ entry }) => entry));
    // Wait until the request finishes or becomes slow, whichever happens first.
    const hasFinished = await sleep(
      this.#options.connection.context.clock,
      SLOW_REQUEST_MS,
      sending,
    );
    this.#recentRequests--;
    if (!hasFinished) {
      // The request is slow, so partial batches no longer wait for it.
      this.#flush();
      await sending;
    }
    for (const { resolve } of batch) resolve();
    this.#requestsInFlight--;
    this.#flush();
  }

  async #sendWithRetries(entries: Entry<Action>[]): Promise<void> {
    const { connection, queue, signal, idempotent } = this.#options;
    const { context } = connection;
    const shouldSend = (entry: Entry<Action>): boolean => !signal.aborted && entry.shouldSend();
    const isRetryable = ({ status, error }: Entry<Action>): boolean => {
      const kind = status === "confirmed" ? undefined : errorKindOf(error);
      // `refused`: SQS rejected this request. `busy`: try again later. `lost`: no response.
      // `StaleTokenError` means an expired session token, which the next attempt may have renewed.
      if (kind === "refused") return idempotent && error instanceof StaleTokenError;
      const attemptHadNoEffect = status === "failed" || error instanceof UnsentError;
      return kind === "busy" || (kind === "lost" && (idempotent || attemptHadNoEffect));
    };
    for (let failures = 1;; failures++) {
      try {
        const url = await (this.#options.url?.() ?? connection.urlOf(queue));
        entries = entries.filter(shouldSend);
        if (entries.length > 0) await this.#sendOnce(url, entries);
      } catch (error) {
        if (entries.length > 1 && isSizeRefusal(error)) {
          // Send the entries one by one, to find out which of them is too large.
          for (const entry of entries) await this.#sendWithRetries([entry]);
          return;
        }
        for (const entry of entries) entry.error = error;
      }
      entries = entries.filter(isRetryable).filter(shouldSend);
      if (entries.length === 0) return;
      const waitMs = backOffMs(failures, context.random(), MAX_BACKOFF_MS);
      await context.clock.sleep(waitMs, signal).catch(() => {});
    }
  }

  /**
   * Sends one request. Its entries are `uncertain` whenever SQS may have received it. If the
   * request is refused or was never sent, they return to their previous status. That is not always
   * `failed`, because an earlier attempt without a response may have succeeded.
   */
  async #sendOnce(QueueUrl: string, entries: readonly Entry<Action>[]): Promise<void> {
    const { connection, action, signal } = this.#options;
    const previousStatuses = entries.map(({ status }) => status);
    const restoreStatuses = (): void =>
      entries.forEach((entry, index) => entry.status = previousStatuses[index]!);
    const markUncertain = (): void => entries.forEach((entry) => entry.status = "uncertain");
    let hasCallSettled = false;
    // The client calls `onPrepare` before it gets credentials, when nothing has been sent yet, and
    // `beforeSend` just before it sends. Either may come late, after the call has timed out.
    const progress: Progress = {
      onPrepare: () => hasCallSettled || restoreStatuses(),
      beforeSend: () => {
        // If a caller gave up while credentials were being fetched, it has reported its entry as
        // failed. Sending the request now would make that report false.
        if (hasCallSettled || !entries.every((entry) => entry.shouldSend())) {
          throw new WithdrawnError("the request was not sent in time");
        }
        markUncertain();
      },
    };
    const Entries = entries.map(({ fields }, index) => ({ Id: String(index), ...fields }));
    // Some clients do not report progress, so assume that the request is sent immediately.
    markUncertain();
    const response = await connection
      .call<BatchAction>(action, { QueueUrl, Entries }, signal, { progress })
      .catch((error) => {
        const isRefused = errorKindOf(error) !== "lost" && statusOf(error) < 500;
        if (isRefused || error instanceof UnsentError) restoreStatuses();
        throw error;
      }).finally(() => hasCallSettled = true);
    entries.forEach((entry, index) => {
      const isThisEntry = ({ Id }: { readonly Id?: string }): boolean => Id === String(index);
      const refusal = response.Failed?.find(isThisEntry);
      if (refusal !== undefined) {
        const { Code = "", Message = "refused", SenderFault } = refusal;
        entry.status = previousStatuses[index]!;
        // An entry has no HTTP status, so supply one: 500 is retryable, and 400 blames the sender.
        entry.error = serviceError(Code, Message, SenderFault === false ? 500 : 400);
      } else if (response.Successful?.some(isThisEntry)) entry.status = "confirmed";
      else entry.error = new Error("the batch response from SQS has no result for this message");
    });
  }
}
