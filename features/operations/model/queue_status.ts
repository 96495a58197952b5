/**
 * The types of a queue's status, which both queue statistics and plans report.
 *
 * @module
 */

/**
 * The states of a queue. If several apply, the first in this list is reported. `silent` means that
 * workers stopped reporting without a clean shutdown, and `timersOverdue` that a delayed message is
 * a minute late. docs/reference/status.md defines each state.
 */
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
  /** The machine-readable state. */
  readonly state: QueueState;
  /**
   * A problem in addition to the state. If set, `label`, `reason` and `cure` describe this problem.
   * `failing` covers handlers that throw, workers that crash repeatedly, and a URN that no worker
   * handles or that is only ever deferred. `keyBacklog` means that one key fills a worker's buffer.
   */
  readonly condition?: "failing" | "keyBacklog" | "scheduleLate";
  /**
   * True if the state is intentional and not an outage: a pause by an operator or by the program
   * itself, a `rateLimit`, a full cap in `concurrency.shared`, or the backlog that these cause.
   */
  readonly planned?: true;
  /** For a pause after HTTP 429: when the first paused worker resumes, in Unix milliseconds. */
  readonly pausedUntilMs?: number;
  /**
   * For an operator's pause: whether it applies to this queue alone, or to all queues.
   *
   * @internal
   */
  readonly pauseOf?: "queue" | "all";
  /** The state in words, such as `workers stalled`. */
  readonly label: string;
  /** Why the queue is in this state, in plain sentences. */
  readonly reason: string;
  /** What an operator should do next. Set only if the state needs action. */
  readonly cure?: string;
}
