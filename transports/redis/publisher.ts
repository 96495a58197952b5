/**
 * Publishes to Redis, over TCP or HTTP.
 *
 * 1. A `PublishWindow` collects the messages published to a queue in one tick into a _batch_. Each
 *    message is _pending_ until it gets an outcome, at the latest at its deadline: confirmed,
 *    failed (not stored) or uncertain (possibly stored).
 * 2. `selectNextGroup` picks a _group_: as many of the pending messages as fit in one command.
 * 3. The _layout_ builds that command. It knows how a queue is stored in Redis keys: as Laravel
 *    does it (`zset`), or in plain lists (`legacy`).
 * 4. `sendGroup` sends the command. After a temporary refusal, its messages stay pending, and
 *    step 2 picks them up again.
 *
 * @module
 */

import {
  ConnectionError,
  failedOutcome,
  markRefusal,
  messageOf,
  type Outgoing,
  type PendingPublish,
  type PublishFunction,
  type PublishOutcome,
  PublishWindow,
  tooLargeOutcome,
  type TransportContext,
  uncertainOutcome,
} from "@bq/core/transport";
import type { Command } from "./client.ts";
import {
  connectionError,
  errorKindOf,
  isServerReply,
  isTemporaryRefusal,
  isTooLarge,
  wasResentByClient,
  withAdvice,
} from "./errors.ts";
import { isDelayed, type PublishCommand, type PublishLayout } from "./layouts/layout.ts";
import { PublishWarnings } from "./publishing/warnings.ts";

/** The delay before retrying a command that was temporarily refused. */
const RETRY_INTERVAL_MS = 50;
/** Maximum number of messages in one command. Lua cannot unpack many more. */
const MAX_GROUP_MESSAGES = 1_000;
/** Maximum total size of the bodies in one command, unless it has only one message. */
const MAX_GROUP_BYTES = 1_048_576;

const CONFIRMED: PublishOutcome = Object.freeze({ status: "confirmed" });

type Batch = readonly PendingPublish<Outgoing>[];

/** `sent` is true if the server may have the messages. `error` is its last temporary refusal. */
type SendState = { readonly sent: boolean; readonly error?: Error };
const SENT: SendState = { sent: true };
const UNSENT: SendState = { sent: false };

/** What follows a failed command: a pause before the retry, a different command, or nothing. */
type AfterFailure =
  | { readonly step: "wait" }
  | { readonly step: "resend"; readonly group: Batch; readonly command: PublishCommand }
  | { readonly step: "done" };

/** What publishing needs from a connection. The TCP and HTTP transports both implement it. */
export interface PublishConnection {
  /** True if a command can be sent now. */
  readonly up: boolean;
  /** Counts the disconnects of a user's client, which may then resend commands by itself. */
  readonly interruptions?: number;
  /** Sends a publish command, and resolves when the write is confirmed. */
  store(command: Command): Promise<unknown>;
  unavailableError(): ConnectionError;
  /** Resolves when `up` may have changed, or when the signal aborts. */
  ready(signal: AbortSignal): Promise<void>;
}

/**
 * Creates a transport's publish function. In the benchmark "publish, 50 in flight", batching makes
 * it three to four times as fast as sending one command per message.
 *
 * @param closedSignal Aborted when the transport closes.
 */
export function createPublisher(
  layout: PublishLayout,
  connection: PublishConnection,
  context: TransportContext,
  closedSignal: AbortSignal,
): PublishFunction {
  const { clock } = context;

  /** Messages that an earlier attempt may have stored. They are never reported as failed. */
  const possiblyStored = new WeakSet<PendingPublish<Outgoing>>();
  const warnings = new PublishWarnings(layout, context);

  /** Sets the outcome if the messages time out: uncertain if `sent`, else failed with `error`. */
  function setSendState(batch: Batch, { sent, error }: SendState): void {
    for (const pending of batch) {
      pending.sent = sent || possiblyStored.has(pending);
      pending.error = error;
    }
  }

  /** The messages of a group all go to the same place, so the first one decides. */
  function buildCommand(queue: string, messages: readonly Outgoing[]): PublishCommand {
    const { publish, publishToHead } = layout.queue(queue);
    return publishToHead && placeOf(messages[0]!) === "head"
      ? publishToHead(messages)
      : publish(messages, clock.now());
  }

  /**
   * Sends a group as one command. After a temporary refusal, its messages stay pending.
   *
   * @param fallbackCommand Replaces the usual command after an out-of-memory server has refused it.
   */
  async function sendGroup(
    queue: string,
    group: Batch,
    fallbackCommand?: PublishCommand,
  ): Promise<void> {
    const { interruptions: interruptionsBeforeSend } = connection;
    setSendState(group, SENT);
    try {
      const messages = group.map(({ message }) => message);
      const command = fallbackCommand ?? buildCommand(queue, messages);
      warnings.checkCommand(queue, command);
      await connection.store(command);
      for (const pending of group) pending.end(CONFIRMED);
    } catch (error) {
      // Some clients resend a command by themselves, and report only the last attempt's error.
      const mayHaveRun = wasResentByClient(error) ||
        interruptionsBeforeSend !== connection.interruptions;
      if (mayHaveRun) {
        for (const pending of group) possiblyStored.add(pending);
      }

      const next = handleFailure(queue, group, error, fallbackCommand);
      if (next.step === "wait") await clock.sleep(RETRY_INTERVAL_MS, closedSignal);
      else if (next.step === "resend") await sendGroup(queue, next.group, next.command);
    }
  }

  /** Gives an outcome to the messages that an error ends, and returns what to do with the rest. */
  function handleFailure(
    queue: string,
    group: Batch,
    error: unknown,
    fallbackCommand: PublishCommand | undefined,
  ): AfterFailure {
    const action = `publish to '${queue}'`;
    if (isTemporaryRefusal(error)) {
      setSendState(group, { sent: false, error: connectionError(action, error) });
      return { step: "wait" };
    }

    const outcome = classifyFailure(action, error);
    // A message with `timer` is not new: it has waited in the _companion_, the library's store
    // for scheduled messages. Once due, it must reach the workers even if the server is out of
    // memory. `publishDue` builds a script that such a server still accepts.
    const { publishDue } = layout.queue(queue);
    const canBypassOom = publishDue && !fallbackCommand && errorKindOf(error) === "full";
    const { due: dueMessages = [], refused: refusedMessages = [] } = Object.groupBy(
      group,
      ({ message }) => canBypassOom && message.timer && !isDelayed(message) ? "due" : "refused",
    );
    for (const pending of refusedMessages) {
      pending.end(possiblyStored.has(pending) ? uncertainOutcome(action, error) : outcome);
    }
    const dueToSend = dueMessages.filter(({ ended }) => !ended);
    if (dueToSend.length === 0) return { step: "done" };
    const command = publishDue!(dueToSend.map(({ message }) => message));
    return { step: "resend", group: dueToSend, command };
  }

  /** Waits until the connection is back, or until every message in the batch has an outcome. */
  async function awaitConnection(batch: Batch, allEnded: Promise<void>): Promise<void> {
    const error = connection.unavailableError();
    if (error.fatal) throw error;
    // Clear any earlier refusal, so that a timeout reports the lost connection instead.
    setSendState(batch, UNSENT);
    const stopWaiting = new AbortController();
    void allEnded.then(() => stopWaiting.abort());
    await connection.ready(stopWaiting.signal);
  }

  const window = new PublishWindow<Outgoing>({
    closed: closedSignal,
    // Without limits, the window never splits the messages of one publish call. `send` sends their
    // groups one after the other, so a later group cannot overtake one that is retried.
    limits: { maxItems: Infinity, maxOpen: Infinity },
    // The whole queue is one ordering unit. If a message is not confirmed, the messages from the
    // same publish call that have not been sent yet fail too.
    unitOf: () => "the whole queue",
    async send(queue, batch, allEnded) {
      for (
        let remaining = batch;
        remaining.length > 0;
        remaining = remaining.filter((pending) => !pending.ended)
      ) {
        await (connection.up
          ? sendGroup(queue, selectNextGroup(remaining))
          : awaitConnection(remaining, allEnded));
      }
    },
    // Explains why a message that timed out was never sent.
    obstacleOf: () => connection.up ? undefined : connection.unavailableError(),
    outcomeOf(action, error, sent) {
      if (sent) return uncertainOutcome(action, error);
      if (error instanceof ConnectionError) return { status: "failed", error };
      return failedOutcome(action, error);
    },
  });
  return (queue, messages, signal) => {
    warnings.checkMessages(queue, messages);
    return window.publish(queue, messages, signal);
  };
}

function placeOf(message: Outgoing): "head" | "tail" | "delayed" {
  if (isDelayed(message)) return "delayed";
  return message.timer?.toHead ? "head" : "tail";
}

/** Selects the messages for the next command. Delayed ones go only after all immediate ones. */
function selectNextGroup(remaining: Batch): Batch {
  const place = placeOf(
    (remaining.find(({ message }) => !isDelayed(message)) ?? remaining[0]!).message,
  );
  const candidates = remaining.filter(({ message }) => placeOf(message) === place);
  let groupBytes = 0;
  const firstExcludedIndex = candidates.findIndex(({ message }, index) => {
    groupBytes += message.body.length;
    return index > 0 && (index === MAX_GROUP_MESSAGES || groupBytes > MAX_GROUP_BYTES);
  });
  return firstExcludedIndex < 0 ? candidates : candidates.slice(0, firstExcludedIndex);
}

/** Returns the outcome of a failed command. If no reply arrived, the server may have run it. */
function classifyFailure(action: string, cause: unknown): PublishOutcome {
  if (!isServerReply(cause)) return uncertainOutcome(action, cause);
  if (isTooLarge(cause)) return tooLargeOutcome(action, messageOf(cause), cause);
  const error = connectionError(action, cause);
  if (error.fatal) return { status: "failed", error };
  const kind = errorKindOf(cause);
  if (kind === "full" || kind === "later") markRefusal(cause, "later");
  return failedOutcome(action, cause, withAdvice(messageOf(cause)));
}
