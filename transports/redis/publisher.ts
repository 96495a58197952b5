/**
 * Publishes to Redis, over TCP or HTTP.
 *
 * 1. A `PublishWindow` joins the publishes of one tick to a queue into a _batch_. A message is
 *    _open_ until it _ends_ with an outcome, at the latest at its deadline: confirmed, failed (not
 *    stored) or uncertain (perhaps stored).
 * 2. `nextGroup` takes a _group_ from the batch: as many open messages as fit in one command.
 * 3. The _layout_ builds that command. It knows how a queue is stored in Redis keys: as Laravel
 *    does it (`zset`), or in plain lists (`legacy`).
 * 4. `sendGroup` sends it. After a temporary refusal its messages stay open, and are taken again.
 *
 * @module
 */

import {
  ConnectionError,
  countFaultOf,
  failedOutcome,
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
  isAnswer,
  isTemporaryRefusal,
  isTooLarge,
  wasRepeated,
  withAdvice,
} from "./errors.ts";
import {
  hasHeaders,
  isDelayed,
  type PublishCommand,
  type PublishLayout,
} from "./layouts/layout.ts";
import { endsInCount } from "./message.ts";

/** Interval between the tries of a publish that wrote nothing, in milliseconds. */
const RETRY_INTERVAL_MS = 50;
/** Maximum number of messages in one command. Lua cannot unpack many more. */
const MAX_MESSAGES = 1_000;
/** Maximum size of one command, unless it has only one message. */
const MAX_BYTES = 1_048_576;

const CONFIRMED: PublishOutcome = Object.freeze({ status: "confirmed" });

type Batch = readonly PendingPublish<Outgoing>[];

type SendState = { readonly sent: boolean; readonly error?: Error };
const SENT: SendState = { sent: true };
const UNSENT: SendState = { sent: false };

/** The way to the server: TCP or HTTP. */
export interface PublishConnection {
  /** True when a command can be sent. */
  readonly up: boolean;
  /** Counts the lost connections of a client that may repeat their commands by itself. */
  readonly interruptions?: number;
  /** Sends a publish, and resolves when it is confirmed. */
  store(command: Command): Promise<unknown>;
  /** Returns the reason why no command can be sent. */
  unavailableError(): ConnectionError;
  /** Resolves when `up` may have changed, or when the signal aborts. */
  ready(signal: AbortSignal): Promise<void>;
}

/**
 * Makes the publish function of a transport. Batching makes it three to four times as fast as one
 * command for each message, in the benchmark "publish, 50 in flight".
 *
 * @param closed Aborted when the transport closes.
 */
export function publisherOf(
  layout: PublishLayout,
  connection: PublishConnection,
  context: TransportContext,
  closed: AbortSignal,
): PublishFunction {
  const { clock } = context;

  /** The messages that an earlier try may have stored. Whatever a later try says, they never count as failed. */
  const possiblyStored = new WeakSet<PendingPublish<Outgoing>>();
  let hasWarnedOfHeaders = false;

  /** Tells the window what to report at a deadline: uncertain if `sent`, else failed, and why. */
  function setSendState(batch: Batch, { sent, error }: SendState): void {
    for (const pending of batch) {
      pending.sent = sent || possiblyStored.has(pending);
      pending.error = error;
    }
  }

  function warnOfHeaders(queue: string, why: string): void {
    if (hasWarnedOfHeaders) return;
    hasWarnedOfHeaders = true;
    const message = `headers of a message to '${queue}' were dropped, ${why}`;
    context.emit({ type: "warning", code: "headersDropped", message });
  }

  const queuesWarnedOfUncountable = new Set<string>();

  /**
   * On `zset`, a worker's script raises `attempts` inside the JSON body. This warns, once for each
   * queue, of an _uncountable_ body: one in which the script cannot do that.
   */
  function warnOfUncountable(queue: string, { body }: Outgoing): void {
    // Bodies that this library encodes end in `,"attempts":N}`, which saves parsing them.
    if (endsInCount(body) || queuesWarnedOfUncountable.has(queue)) return;
    const fault = countFaultOf(body, queue);
    if (fault === undefined) return;
    queuesWarnedOfUncountable.add(queue);
    const message = `a message to '${queue}' ${fault.problem}, so a worker of Laravel can lose ` +
      `it without a trace, and ours dead-letters it; send valid JSON with "attempts":0`;
    context.emit({ type: "warning", code: "uncountable", message });
  }

  /**
   * Sends one command. When it was refused and can work later, its messages stay open.
   *
   * @param fallbackCommand Replaces the usual command, which a server out of memory has refused.
   */
  async function sendGroup(
    queue: string,
    group: Batch,
    fallbackCommand?: PublishCommand,
  ): Promise<void> {
    const { interruptions } = connection;
    setSendState(group, SENT);
    try {
      const messages = group.map(({ message }) => message);
      const command = fallbackCommand ?? layout.queue(queue).publish(messages, clock.now());
      if (command.dropsHeaders) {
        // `legacy` stores headers by wrapping them and the body in one value, a _frame_.
        warnOfHeaders(queue, "because the body is not UTF-8, and their frame holds only text");
      }
      await connection.store(command);
      for (const pending of group) pending.end(CONFIRMED);
    } catch (error) {
      const doing = `publish to '${queue}'`;
      // Some clients resend a command by themselves, and report only the error of the last try.
      const mayHaveRun = wasRepeated(error) || interruptions !== connection.interruptions;
      if (mayHaveRun) {
        for (const pending of group) possiblyStored.add(pending);
      }

      if (isTemporaryRefusal(error)) {
        setSendState(group, { sent: false, error: connectionError(doing, error) });
        return await clock.sleep(RETRY_INTERVAL_MS, closed);
      }

      const outcome = rejectedOutcome(doing, error);
      // A message with `timer` is not new: it has waited in the _companion_, the library's store
      // for scheduled messages. Once due, it must reach the workers even if the server is out of
      // memory. `publishDue` builds a script that such a server still accepts.
      const { publishDue } = layout.queue(queue);
      const mayBypassFull = publishDue && !fallbackCommand && errorKindOf(error) === "full";
      const { due = [], refused = [] } = Object.groupBy(
        group,
        ({ message }) => mayBypassFull && message.timer && !isDelayed(message) ? "due" : "refused",
      );
      for (const pending of refused) {
        pending.end(possiblyStored.has(pending) ? uncertainOutcome(doing, error) : outcome);
      }
      const open = due.filter(({ ended }) => !ended);
      if (open.length === 0) return;
      await sendGroup(queue, open, publishDue!(open.map(({ message }) => message)));
    }
  }

  /** Waits for the connection, at most until every message of the batch has its outcome. */
  async function awaitConnection(batch: Batch, ended: Promise<void>): Promise<void> {
    const error = connection.unavailableError();
    if (error.fatal) throw error;
    // Forget an earlier refusal, so that a timeout names the lost connection (`obstacleOf`).
    setSendState(batch, UNSENT);
    const batchEnded = new AbortController();
    void ended.then(() => batchEnded.abort());
    await connection.ready(batchEnded.signal);
  }

  const window = new PublishWindow<Outgoing>({
    closed,
    // Without limits, the window never splits the messages of one publish call. `send` sends their
    // groups one after the other, so a later group cannot overtake one that is retried.
    limits: { maxItems: Infinity, maxOpen: Infinity },
    // All messages share one order: when one is not confirmed, the unsent rest of its call fails.
    unitOf: () => "the whole queue",
    async send(queue, batch, ended) {
      for (let open = batch; open.length > 0; open = open.filter((pending) => !pending.ended)) {
        await (connection.up ? sendGroup(queue, nextGroup(open)) : awaitConnection(open, ended));
      }
    },
    obstacleOf: () => connection.up ? undefined : connection.unavailableError(),
    outcomeOf(doing, error, sent) {
      if (sent) return uncertainOutcome(doing, error);
      if (error instanceof ConnectionError) return { status: "failed", error };
      return failedOutcome(doing, error);
    },
  });
  return (queue, messages, signal) => {
    // Headers that cannot be stored do not fail the publish. Contract: R5
    // (`docs/contract/redis.md`).
    if (!layout.capabilities.headers && !hasWarnedOfHeaders && messages.some(hasHeaders)) {
      warnOfHeaders(queue, "because the zset layout never stores headers");
    }
    // "poison" means that a worker cannot run a body without `attempts`.
    if (layout.policy.missingAttempts === "poison") {
      for (const message of messages) warnOfUncountable(queue, message);
    }
    return window.publish(queue, messages, signal);
  };
}

/** Returns the messages of the next command. The immediate ones go first, and then the delayed ones. */
function nextGroup(open: Batch): Batch {
  const immediate = open.filter(({ message }) => !isDelayed(message));
  const alike = immediate.length > 0 ? immediate : open;
  let bytes = 0;
  const end = alike.findIndex(({ message }, at) => {
    bytes += message.body.length;
    return at > 0 && (at === MAX_MESSAGES || bytes > MAX_BYTES);
  });
  return end < 0 ? alike : alike.slice(0, end);
}

/** Returns the outcome of a command that rejected. Without a reply the server may have run it. */
function rejectedOutcome(doing: string, cause: unknown): PublishOutcome {
  if (!isAnswer(cause)) return uncertainOutcome(doing, cause);
  if (isTooLarge(cause)) return tooLargeOutcome(doing, messageOf(cause), cause);
  const error = connectionError(doing, cause);
  if (error.fatal) return { status: "failed", error };
  return failedOutcome(doing, cause, withAdvice(messageOf(cause)));
}
