/**
 * Lists the kinds of call that a client makes to its companion.
 *
 * `StoreCalls` tracks failures by kind. Never rename a kind: `Jobs` and the tools of another
 * release in the same process pass these strings too. To reword an error, translate the kind
 * where `StoreCalls` builds the message.
 *
 * @module
 */

/** Identifies a kind of call, and completes the error "Cannot … in the companion". */
export type CallKind =
  | "add to a fair queue"
  | "cancel a timer"
  | "check a failed timer"
  | "check retries"
  | "check the settings"
  | "claim due timers"
  | "claim from a fair queue"
  | "claim timers"
  | "count crashes"
  | "count timers"
  | "drop timers"
  | "end a schedule"
  | "list the queues"
  | "list the workers"
  | "park timers"
  | "pause or resume a queue"
  | "postpone timers"
  | "read a fair queue"
  | "read jobs"
  | "read schedules"
  | "read shared caps"
  | "read the counts"
  | "read the pauses"
  | "read timers"
  | "record this worker's status"
  | "remove from a fair queue"
  | "remove jobs"
  | "remove released timers"
  | "store a schedule"
  | "store a timer"
  | "store jobs"
  | "update a fair queue's totals"
  | "write shared caps";

const TIMER_KINDS: readonly CallKind[] = ["store a timer", "store a schedule", "claim due timers"];

/** Returns true if the call shows that the client uses timers. A read-only tool makes none. */
export function usesTimers(kind: CallKind): boolean {
  return TIMER_KINDS.includes(kind);
}
