/**
 * Explains to the user why a plan (the preview of a change) skips some messages.
 *
 * @module
 */

/** Maps a skip reason, which is a key of a plan's `skipped` counts, to its explanation. */
type Explanations = Readonly<Record<string, string>>;

const EXPLANATIONS: Explanations = {
  unreadable: "not a valid envelope; export or drop them",
  tooLarge: "over the limits for a body; export or drop them",
  poison: "a complete one is sent only if a filter selects it, such as reason:poison",
  noTarget: "they have no other queue to go to; pass --to",
  delayed: "their delay has not ended",
  inFlight: "a consumer holds them",
  inCompanion:
    "the backlog of a fair queue; 'bq timers run' sends it back to the broker while no worker runs",
  unseen: "a worker or another operator holds them, so it is unknown whether they match",
  cut:
    "the last line of the file is incomplete; a drop has not removed that message, but if the file is a copy, more may be missing",
};

/** A job retry has additional reasons, and rewords some: it has no `--to` option, for example. */
const JOB_RETRY_EXPLANATIONS: Explanations = {
  ...EXPLANATIONS,
  waiting: "the job is already waiting",
  running: "the job is running",
  retrying: "the job is waiting for its next attempt",
  done: "the job has succeeded since",
  cancelled: "the job was cancelled",
  older: "the job has failed again since, and only its latest dead letter runs",
  noRecord:
    "not a job, or its record has expired; such a job can be retried by its id, and 'keepFailedMs' of Jobs keeps failed records longer",
  otherJob: "the id now belongs to a job of another queue or URN",
  otherGroup: "it failed in another group or subscription; connect as that one",
  orphan: "a part whose parent was cancelled, was restarted or has expired",
  partsElsewhere: "a parent with failed parts outside the allowed queues",
  poison: "the worker could not accept the message; inspect it before you redrive it",
  noTarget: "its queue is unknown or cannot be published to, such as a Service Bus subscription",
};

/** Returns the skip reason, followed by its explanation in parentheses if there is one. */
export function whySkipped(reason: string, action: string): string {
  const explanations = action === "retry" ? JOB_RETRY_EXPLANATIONS : EXPLANATIONS;
  return reason in explanations ? `${reason} (${explanations[reason]})` : reason;
}
