/**
 * Joins the sends, deletes or visibility changes of one queue into SQS batch requests, and repeats the
 * entries that fail with a transient error.
 *
 * @module
 */

import { backOffMs, sleep } from "@bq/core/transport";
import type { BatchAction, BatchFields, Progress } from "../client.ts";
import type { Requests } from "../connection.ts";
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
export const MAX_ENTRIES = 10;
const MAX_REQUESTS = 16;
const MAX_BACK_OFF_MS = 2_000;
/** After this time a request no longer delays a small batch, which may extend a lease. */
const SLOW_REQUEST_MS = 1_000;

/** One entry. {@linkcode Batches} keeps its state current, so the caller may stop waiting at any time. */
export interface Entry<Action extends BatchAction> {
  readonly fields: BatchFields[Action];
  /** Its share of `maxBytes`. */
  readonly bytes?: number;
  /** Returns false when the entry must not be sent any more. */
  shouldSend(): boolean;
  /** `uncertain`: SQS may have accepted the entry. `failed`: it has not, so far. */
  status: "confirmed" | "uncertain" | "failed";
  /** The error of the last try. */
  error?: unknown;
}

/** Options of {@linkcode Batches}. */
export interface BatchOptions<Action extends BatchAction> {
  readonly connection: Requests;
  readonly queue: string;
  /** Finds the URL of a queue that may belong to another account. */
  url?(): Promise<string>;
  readonly action: Action;
  /** Aborts the requests and ends the retries. */
  readonly signal: AbortSignal;
  /** True when a request without an answer may be repeated. */
  readonly idempotent: boolean;
  /** True to send one request at a time. */
  readonly ordered?: boolean;
  /** Maximum size of a request, in bytes. */
  readonly maxBytes?: number;
}

/**
 * Collects the entries of one tick. A full batch goes out at once. A smaller one waits while another
 * request is open and fills up meanwhile, because SQS charges for each request.
 */
export class Batches<Action extends BatchAction> {
  readonly #options: BatchOptions<Action>;
  readonly #waiting: { readonly entry: Entry<Action>; readonly resolve: () => void }[] = [];
  #requests = 0;
  /** Open requests that are not slow yet. */
  #recent = 0;

  constructor(options: BatchOptions<Action>) {
    this.#options = options;
  }

  /** Sends an entry. Resolves when its state is final; never rejects. */
  add(entry: Entry<Action>): Promise<void> {
    return new Promise((resolve) => {
      this.#waiting.push({ entry, resolve });
      // "worker, 10 handlers" of bench/sqs/sqs.bench.ts deletes 1,000 messages in about 100 requests with this
      // wait, and in about 210 without it.
      queueMicrotask(() => this.#flush());
    });
  }

  #flush(): void {
    const { connection, ordered, maxBytes = Infinity } = this.#options;
    const waiting = this.#waiting;
    while (waiting.length > 0 && this.#requests < (ordered ? 1 : MAX_REQUESTS)) {
      let bytes = 0;
      const count = waiting.slice(0, MAX_ENTRIES)
        .filter(({ entry }, index) => (bytes += entry.bytes ?? 0) <= maxBytes || index === 0)
        .length;
      const full = count === MAX_ENTRIES || count < waiting.length;
      if (!full && this.#recent > 0) return;
      const batch = waiting.splice(0, count);
      this.#requests++;
      this.#recent++;
      const sending = this.#send(batch.map(({ entry }) => entry));
      void sleep(connection.context.clock, SLOW_REQUEST_MS, sending).then(
        async (inTime) => {
          this.#recent--;
          if (!inTime) {
            this.#flush();
            await sending;
          }
          for (const { resolve } of batch) resolve();
          this.#requests--;
          this.#flush();
        },
      );
    }
  }

  async #send(entries: Entry<Action>[]): Promise<void> {
    const { connection, queue, signal, idempotent } = this.#options;
    const { context } = connection;
    const shouldSend = (entry: Entry<Action>): boolean => !signal.aborted && entry.shouldSend();
    const transient = ({ status, error }: Entry<Action>): boolean => {
      const kind = status === "confirmed" ? undefined : errorKindOf(error);
      if (kind === "refused") return idempotent && error instanceof StaleTokenError;
      const unsent = status === "failed" || error instanceof UnsentError;
      return kind === "busy" || (kind === "lost" && (idempotent || unsent));
    };
    for (let failures = 1;; failures++) {
      try {
        const url = await (this.#options.url?.() ?? connection.urlOf(queue));
        entries = entries.filter(shouldSend);
        if (entries.length > 0) await this.#request(url, entries);
      } catch (error) {
        if (entries.length > 1 && isSizeRefusal(error)) {
          // Single requests show which entry is too large.
          for (const entry of entries) await this.#send([entry]);
          return;
        }
        for (const entry of entries) entry.error = error;
      }
      entries = entries.filter(transient).filter(shouldSend);
      if (entries.length === 0) return;
      const waitMs = backOffMs(failures, context.random(), MAX_BACK_OFF_MS);
      await context.clock.sleep(waitMs, signal).catch(() => {});
    }
  }

  async #request(QueueUrl: string, entries: readonly Entry<Action>[]): Promise<void> {
    const { connection, action, signal } = this.#options;
    // A refusal restores the status: it says nothing about an earlier try without an answer.
    const before = entries.map(({ status }) => status);
    const restore = (): void => entries.forEach((entry, index) => entry.status = before[index]!);
    const leave = (): void => entries.forEach((entry) => entry.status = "uncertain");
    let over = false;
    const progress: Progress = {
      preparing: () => over || restore(),
      leaving: () => {
        // A caller that stopped waiting for the credentials has reported its entry as failed.
        if (over || !entries.every((entry) => entry.shouldSend())) {
          throw new WithdrawnError("the request was not sent in time");
        }
        leave();
      },
    };
    const Entries = entries.map(({ fields }, index) => ({ Id: String(index), ...fields }));
    leave();
    const answer = await connection
      .call<BatchAction>(action, { QueueUrl, Entries }, signal, { progress })
      .catch((error) => {
        const refused = errorKindOf(error) !== "lost" && statusOf(error) < 500;
        if (refused || error instanceof UnsentError) restore();
        throw error;
      }).finally(() => over = true);
    entries.forEach((entry, index) => {
      const own = ({ Id }: { readonly Id?: string }): boolean => Id === String(index);
      const refusal = answer.Failed?.find(own);
      if (refusal !== undefined) {
        const { Code = "", Message = "refused", SenderFault } = refusal;
        entry.status = before[index]!;
        entry.error = serviceError(Code, Message, SenderFault === false ? 500 : 400);
      } else if (answer.Successful?.some(own)) entry.status = "confirmed";
      else entry.error = new Error("the answer does not list the message");
    });
  }
}
