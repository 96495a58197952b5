/**
 * Starts the jobs of outbox rows for a relay, and says why a row could not be started. See
 * `outbox_rows.ts`.
 *
 * A companion that is down must not hold up the table's other rows. So it never counts as an
 * outage of the relay, and while it is known to be down, rows fail without waiting for it.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { asError, codeOf } from "../../core/thrown.ts";
import { sleep } from "../../internal/util/timeouts.ts";
import type { JobRowFailure, JobRowStarter } from "../../runtime/api/internals.ts";
import { decodeRow, type RowColumns } from "./outbox_rows.ts";
import type { JobPublisher } from "./publishing.ts";
import type { Records } from "./record_store.ts";

/** How long batches wait for a read that checks whether the companion is back. */
const PROBE_WAIT_MS = 500;
/** The longest that a row waits before it asks again whether its id is free after a cancel. */
const CANCELLED_RETRY_MS = 2_000;

export class RowStarts {
  readonly #records: Records;
  readonly #publisher: JobPublisher;
  /** Set while the read of `#probe` is in flight. It resolves with it, or after `PROBE_WAIT_MS`. */
  #probeWait: Promise<unknown> | undefined;

  constructor(records: Records, publisher: JobPublisher) {
    this.#records = records;
    this.#publisher = publisher;
  }

  async start(rows: readonly RowColumns[]): ReturnType<JobRowStarter> {
    const { calls } = this.#records.link;
    if (calls.isDown) await (this.#probeWait ??= this.#probe());
    const knownError = calls.isDown ? calls.error : undefined;
    // Writes that pass the same object as their key may be batched into one call of the store.
    const batchKey = {};
    const results = await Promise.allSettled(rows.map(async (stored) => {
      if (knownError !== undefined) throw knownError;
      const { row, message } = decodeRow(stored);
      await this.#publisher.startRow(row, message, batchKey);
    }));
    const isBrokerDown = this.#publisher.checkBrokerDown();
    return results.map((result) =>
      result.status === "rejected" ? toFailure(asError(result.reason), isBrokerDown) : undefined
    );
  }

  /**
   * Reads an arbitrary id to find out whether the companion is back. The relay may be the only user
   * of the companion in its process, and then no other call would notice that.
   */
  #probe(): Promise<unknown> {
    const records = this.#records;
    const reading = records.read("probe").finally(() => this.#probeWait = undefined);
    return sleep(records.clock, PROBE_WAIT_MS, reading);
  }
}

function toFailure(error: Error, isBrokerDown: boolean): JobRowFailure {
  // The id belongs to a job of another URN or was cancelled, or the row is damaged.
  if (codeOf(error) === "invalid_option") return { error, kind: "final" };
  if (codeOf(error) === "job_cancelled") {
    // The original error advises another id, which would run the job twice here.
    const message = "Cannot start a job from the outbox yet: an earlier job with its id was " +
      "cancelled. It starts by itself once a worker has discarded that job's message";
    const waitError = new BabelQueueError("job_cancelled", message);
    return { error: waitError, kind: "later", maxBackoffMs: CANCELLED_RETRY_MS };
  }
  // The companion is often on the broker's own server.
  return { error, kind: isBrokerDown || codeOf(error) === "closed" ? "outage" : "later" };
}
