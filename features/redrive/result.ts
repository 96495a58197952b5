/**
 * The result of a redrive, and the error that carries the result so far when a redrive fails
 * midway. Contract: C188.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { messageOf } from "../../core/thrown.ts";

/** Why a message stays on the dead-letter queue. */
export type SkipReason =
  /**
   * No worker would dispatch the body: it is not JSON, has no URN, has another schema version, or
   * is a `raw` dead letter.
   */
  | "unreadable"
  /** The dead letter exceeds one of the `limits`. */
  | "tooLarge"
  /** The message was recorded as poison, and no `select` is set or the envelope is incomplete. */
  | "poison"
  /** `select` returned false. */
  | "notSelected"
  /**
   * Neither `toQueue` nor the message names another queue, or the message names a topic, an
   * exchange or a delay queue.
   *
   * The same applies if the message expired in a queue that no longer exists and is not its
   * `meta.queue`. Set `toQueue` to move such messages.
   */
  | "noTarget"
  /** This is a dry run. A real redrive would move the message to `to`. */
  | "dryRun"
  /** The target queue did not confirm the message. */
  | "publishFailed";

/** The outcome for one message. Missing values are empty strings. */
export interface RedriveItem {
  /** The envelope's `meta.id`. */
  readonly messageId: string;
  /** The envelope's `trace_id`. */
  readonly traceId: string;
  /** The URN that names the message's type. */
  readonly urn: string;
  /** Why the message was dead-lettered: `dead_letter.reason`, or else the broker's reason. */
  readonly reason: string;
  /** The dead-letter queue that the message was read from. */
  readonly from: string;
  /** The target queue. Empty if the message was skipped before a target was chosen. */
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
  /** Messages that stay on the dead-letter queue. A dry run skips every message. */
  readonly skipped: number;
  /** Redriven or skipped messages that may exist twice: the acknowledgement failed or was late. */
  readonly unacknowledged: number;
}

/** The result of a redrive. */
export interface RedriveResult extends RedriveCounts {
  /** The first `maxItems` messages, in the order of their arrival. */
  readonly items: readonly RedriveItem[];
}

/**
 * Thrown when a failure stops a redrive early. No message is lost. `cause` is the failure, or an
 * `AggregateError` if there were several.
 */
// The error carries the partial result and every failure. Contract: C188, C195.
export class RedriveError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "RedriveError";

  /** The result up to the failure. */
  readonly result: RedriveResult;

  /**
   * Creates an error whose message gives the counts so far and lists every failure.
   *
   * @param queue The dead-letter queue.
   * @param result The result up to the failure.
   * @param errors The failures, the earliest first.
   */
  constructor(queue: string, result: RedriveResult, errors: readonly unknown[]) {
    const summary = errors.map((error) => messageOf(error)).join("; ");
    super(
      "redrive_failed",
      `Cannot finish the redrive of '${queue}' (${result.redriven} redriven, ${result.skipped} skipped): ${summary}`,
      { cause: errors.length === 1 ? errors[0] : new AggregateError(errors, summary) },
    );
    this.name = "RedriveError";
    this.result = result;
  }
}
