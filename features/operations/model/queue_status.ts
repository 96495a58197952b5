/**
 * The form of a status, which the counts of a queue and plans share.
 *
 * @module
 */

/** The states of a queue. Where several apply, the first of this list is its status. */
export type QueueState =
  | "paused"
  | "silent"
  | "noWorker"
  | "stalled"
  | "timersOverdue"
  | "fallingBehind"
  | "unknown"
  | "working"
  | "idle";

/** A state of a queue, with its reason. */
export interface QueueStatus {
  /** The state, for programs. */
  readonly state: QueueState;
  /**
   * A problem beside the state. The label, the reason and the cure then describe this problem. `failing` stands
   * for handlers that throw, workers that crash again and again, and a URN that no worker handles
   * or that is only deferred.
   */
  readonly condition?: "failing" | "scheduleLate";
  /** True for the pause of an operator or of the program itself, for a `rateLimit`, and for their backlog. None is an outage. */
  readonly planned?: true;
  /** For a pause after a 429: when the first of the paused workers goes on, in Unix milliseconds. */
  readonly pausedUntilMs?: number;
  /** The state in words, such as `workers stalled`. */
  readonly label: string;
  /** The reason, in plain sentences. */
  readonly reason: string;
  /** The next step for an operator. Only a state that needs one has it. */
  readonly cure?: string;
}
