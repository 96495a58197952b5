/**
 * Lists the kinds of call that a client makes to its companion, and how errors describe them.
 *
 * `StoreCalls` tracks failures by kind. Never rename a kind: `Jobs` and the tools of another
 * release in the same process pass these strings too. To reword an error, change its value in
 * `WORDING`, which nothing else depends on.
 *
 * @module
 */

/** For each kind of call, the words that complete "Cannot … in the companion". */
const WORDING = {
  "add to a fair queue": "add to a fair queue",
  "cancel a timer": "cancel a timer",
  "check a failed timer": "check a failed timer",
  "check retries": "check retries",
  "check the settings": "check the settings",
  "claim due timers": "claim due timers",
  "claim from a fair queue": "claim from a fair queue",
  "claim timers": "claim timers",
  "count crashes": "count crashes",
  "count timers": "count timers",
  "drop timers": "drop timers",
  "end a schedule": "end a schedule",
  "list the queues": "list the queues",
  "list the workers": "list the workers",
  "park timers": "park timers",
  "pause or resume a queue": "pause or resume a queue",
  "postpone timers": "postpone timers",
  "read a fair queue": "read a fair queue",
  "read jobs": "read jobs",
  "read schedules": "read schedules",
  "read shared caps": "read shared caps",
  "read the counts": "read the counts",
  "read the pauses": "read the pauses",
  "read timers": "read timers",
  "record this worker's status": "record this worker's status",
  "remove from a fair queue": "remove from a fair queue",
  "remove jobs": "remove jobs",
  "remove released timers": "remove released timers",
  "store a schedule": "store a schedule",
  "store a timer": "store a timer",
  "store jobs": "store jobs",
  "update a fair queue's totals": "update a fair queue's totals",
  "write shared caps": "write shared caps",
} as const;

/** Identifies a kind of call. It is not shown to users. */
export type CallKind = keyof typeof WORDING;

const TIMER_KINDS: readonly CallKind[] = ["store a timer", "store a schedule", "claim due timers"];

/** Returns the words for an error. A kind that only another release knows is shown as it is. */
export function describeCall(kind: CallKind): string {
  return WORDING[kind] ?? kind;
}

/** Returns true if the call shows that the client uses timers. A read-only tool makes none. */
export function usesTimers(kind: CallKind): boolean {
  return TIMER_KINDS.includes(kind);
}
