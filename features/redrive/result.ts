/**
 * The result of a redrive, and the error that carries a partial result. Contract: C188.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { messageOf } from "../../core/thrown.ts";

/** Reason why a message stays on the dead-letter queue. */
export type SkipReason =
  /** No worker would dispatch the body: no JSON, no URN, another schema version. */
  | "unreadable"
  /** The record is past one of the `limits`. */
  | "tooLarge"
  /** A worker recorded it as poison, and no `select` chose it or the envelope is incomplete. */
  | "poison"
  /** `select` returned false. */
  | "notSelected"
  /** Neither `toQueue` nor the message names another queue, or the message names a topic, an exchange or a delay queue. */
  | "noTarget"
  /** A real run would move it to `to`. */
  | "dryRun"
  /** The target queue did not confirm it. */
  | "publishFailed";

/** One message of a redrive. Missing values are empty strings. */
export interface RedriveItem {
  /** `meta.id`. */
  readonly messageId: string;
  /** `trace_id`. */
  readonly traceId: string;
  /** The URN. */
  readonly urn: string;
  /** `dead_letter.reason`, else the broker's own reason. */
  readonly reason: string;
  /** The dead-letter queue. */
  readonly from: string;
  /** The target queue. */
  readonly to: string;
  /** True when the target queue confirmed the message. */
  readonly redriven: boolean;
  /** True when the message was published with the replay marker. */
  readonly bypassed: boolean;
  /** Set when the message stays on the dead-letter queue. */
  readonly skipped?: SkipReason;
}

/** The counts of a redrive. */
export interface RedriveCounts {
  /** Messages that a target queue confirmed. */
  readonly redriven: number;
  /** Messages that stay on the dead-letter queue; in a dry run, all. */
  readonly skipped: number;
  /** Messages of both kinds whose acknowledgement failed or came too late: they may exist twice. */
  readonly unacknowledged: number;
}

/** The result of a redrive. */
export interface RedriveResult extends RedriveCounts {
  /** The first `maxItems` messages, in the order of their arrival. */
  readonly items: readonly RedriveItem[];
}

/**
 * A redrive stopped early. No message is lost. `cause` is the failure, or an `AggregateError` of
 * several.
 */
// Contract: C188, C195.
export class RedriveError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "RedriveError";

  /** The result up to the failure. */
  readonly result: RedriveResult;

  /**
   * Creates the error.
   *
   * @param queue The dead-letter queue.
   * @param result The result up to the failure.
   * @param errors The failures, the earliest first.
   */
  constructor(queue: string, result: RedriveResult, errors: readonly unknown[]) {
    const why = errors.map((error) => messageOf(error)).join("; ");
    super(
      "redrive_failed",
      `Cannot finish the redrive of '${queue}' (${result.redriven} redriven, ${result.skipped} skipped): ${why}`,
      { cause: errors.length === 1 ? errors[0] : new AggregateError(errors, why) },
    );
    this.name = "RedriveError";
    this.result = result;
  }
}
