/**
 * Publishes to Redis through the kit's window, over TCP or HTTP.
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
  isTooLarge,
  publishesLater,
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

/** The way to the server: TCP or HTTP. */
export interface PublishConnection {
  /** True when a command can be sent. */
  readonly up: boolean;
  /** Counts the lost connections of a client that may repeat their commands by itself. */
  readonly interruptions?: number;
  /** Sends a publish, and resolves when it is confirmed. */
  store(command: Command): Promise<unknown>;
  /** Returns the reason why no command can be sent. */
  unsent(): ConnectionError;
  /** Resolves when `up` may have changed, or when the signal aborts. */
  ready(signal: AbortSignal): Promise<void>;
}

/**
 * Makes the publish function of a transport. The publishes of one tick to a queue are one batch, and usually one
 * command. Bench: "publish, 50 in flight" is three to four times as fast as with one command for each.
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
  const doubted = new WeakSet<PendingPublish<Outgoing>>();
  let warned = false;

  function mark(batch: Batch, sent: boolean, error?: Error): void {
    for (const pending of batch) {
      pending.sent = sent || doubted.has(pending);
      pending.error = error;
    }
  }

  function warnOfHeaders(queue: string, why: string): void {
    if (warned) return;
    warned = true;
    const message = `headers of a message to '${queue}' were dropped, ${why}`;
    context.emit({ type: "warning", code: "headersDropped", message });
  }

  const uncountable = new Set<string>();

  /** Warns once for each queue. A body that ends as an envelope does is not parsed. */
  function warnOfUncountable(queue: string, { body }: Outgoing): void {
    if (endsInCount(body) || uncountable.has(queue)) return;
    const fault = countFaultOf(body, queue);
    if (fault === undefined) return;
    uncountable.add(queue);
    const message = `a message to '${queue}' ${fault.problem}, so a worker of Laravel can lose ` +
      `it without a trace, and ours dead-letters it; send valid JSON with "attempts":0`;
    context.emit({ type: "warning", code: "uncountable", message });
  }

  /**
   * Sends one command. When it was refused and can work later, its messages stay open.
   *
   * @param instead Takes the place of the usual command.
   */
  async function send(queue: string, group: Batch, instead?: PublishCommand): Promise<void> {
    const { interruptions } = connection;
    mark(group, true);
    try {
      const messages = group.map(({ message }) => message);
      const command = instead ?? layout.queue(queue).publish(messages, clock.now());
      if (command.dropsHeaders) {
        warnOfHeaders(queue, "because the body is not UTF-8, and their frame holds only text");
      }
      await connection.store(command);
      for (const pending of group) pending.end(CONFIRMED);
    } catch (error) {
      const doing = `publish to '${queue}'`;
      if (wasRepeated(error) || interruptions !== connection.interruptions) {
        for (const pending of group) doubted.add(pending);
      }
      if (publishesLater(error)) {
        mark(group, false, connectionError(doing, error));
        return await clock.sleep(RETRY_INTERVAL_MS, closed);
      }
      const outcome = rejectedOutcome(doing, error);
      // A full server refuses new messages, but those of a companion must get to their workers.
      const { publishDue } = layout.queue(queue);
      const mayPass = publishDue && !instead && errorKindOf(error) === "full";
      const { due = [], refused = [] } = Object.groupBy(
        group,
        ({ message }) => mayPass && message.timer && !isDelayed(message) ? "due" : "refused",
      );
      for (const pending of refused) {
        pending.end(doubted.has(pending) ? uncertainOutcome(doing, error) : outcome);
      }
      const open = due.filter(({ ended }) => !ended);
      if (open.length > 0) await send(queue, open, publishDue!(open.map(({ message }) => message)));
    }
  }

  /** Waits for the connection, at most until every message of the batch has its outcome. */
  async function awaitConnection(batch: Batch, ended: Promise<void>): Promise<void> {
    const error = connection.unsent();
    if (error.fatal) throw error;
    // At a deadline the state of the connection says more than an earlier refusal.
    mark(batch, false);
    const over = new AbortController();
    void ended.then(() => over.abort());
    await connection.ready(over.signal);
  }

  const window = new PublishWindow<Outgoing>({
    closed,
    // A call stays in one batch, whose commands wait for each other. So a repeated command is not overtaken.
    limits: { maxItems: Infinity, maxOpen: Infinity },
    unitOf: () => "the whole queue",
    async send(queue, batch, ended) {
      for (let open = batch; open.length > 0; open = open.filter((pending) => !pending.ended)) {
        await (connection.up ? send(queue, nextGroup(open)) : awaitConnection(open, ended));
      }
    },
    obstacleOf: () => connection.up ? undefined : connection.unsent(),
    outcomeOf(doing, error, sent) {
      if (sent) return uncertainOutcome(doing, error);
      if (error instanceof ConnectionError) return { status: "failed", error };
      return failedOutcome(doing, error);
    },
  });
  return (queue, messages, signal) => {
    // Contract: R5.
    if (!layout.capabilities.headers && !warned && messages.some(hasHeaders)) {
      warnOfHeaders(queue, "because the zset layout never stores headers");
    }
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
