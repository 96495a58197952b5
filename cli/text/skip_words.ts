/**
 * Explains to the user why a plan (the preview of a change) skips some messages.
 *
 * @module
 */

/** Maps a skip reason, which is a key of a plan's `skipped` counts, to its explanation. */
type Explanations = Readonly<Record<string, string>>;

const EXPLANATIONS: Explanations = {
  unreadable: "not a valid envelope; export or drop them",
  tooLarge: "their bodies exceed the client's limits; export or drop them",
  poison:
    "a worker rejected them as invalid. To send those whose envelope is complete, select them " +
    "with a filter such as reason:poison",
  noTarget: "they name no usable queue to return to; pass --to",
  delayed: "their delay has not ended",
  inFlight: "a consumer is holding them",
  inCompanion:
    "fair queueing moved them from the broker to the companion store, where they wait their " +
    "turn. If no worker is running, use 'bq timers run' to return them to the broker",
  unseen: "a worker or another operator is holding them, so bq cannot tell whether they match",
  cut:
    "the file's last line is incomplete. If a drop was interrupted while writing this file, that " +
    "line's message was not dropped. If the file was cut short when copied, more messages may be " +
    "missing",
};

/** A job retry has additional reasons, and rewords some: it has no `--to` option, for example. */
const JOB_RETRY_EXPLANATIONS: Explanations = {
  ...EXPLANATIONS,
  waiting: "the job is already waiting",
  running: "the job is running",
  retrying: "the job is waiting for its next attempt",
  done: "the job has since succeeded",
  cancelled: "the job was cancelled",
  older: "the job has since failed again, and only its latest dead letter is retried",
  noRecord:
    "the message is not a job, or the job's record has expired (after 'keepFailedMs', seven " +
    "days by default). To retry a job whose record has expired, specify its id",
  otherJob: "the id now belongs to a job with a different queue, URN or consumer group",
  otherGroup:
    "the job failed in another consumer group or subscription; to retry the job, connect with " +
    "that group or subscription",
  orphan: "a part of a job that was cancelled, was restarted or has expired",
  partsGone: "a parent job whose parts have expired or were replaced; publish the job again",
  partsElsewhere: "a parent job with failed parts outside the allowed queues",
  poison: "the worker could not accept the message; inspect it before you redrive it",
  noTarget: "the job's queue is unknown, or is a destination that cannot be published to, such " +
    "as a Service Bus subscription",
};

/** Returns the skip reason, followed by its explanation in parentheses if there is one. */
export function whySkipped(reason: string, action: string): string {
  const explanations = action === "retry" ? JOB_RETRY_EXPLANATIONS : EXPLANATIONS;
  return reason in explanations ? `${reason} (${explanations[reason]})` : reason;
}
