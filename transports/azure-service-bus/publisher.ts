/**
 * The Service Bus publisher. Messages that wait together are sent as batches, in order for each key.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import {
  failedOutcome,
  type PublishOutcome,
  reconnectDelayMs,
  tooLargeOutcome,
  type TransportContext,
  uncertainOutcome,
  unlessAborted,
} from "@bq/core/transport";
import type { Batch, NativeMessage, Sender } from "./client.ts";
import {
  ANSWER_TIMEOUT_MS,
  type BrokerConnection,
  type Connection,
  linkController,
} from "./connection.ts";
import { connectionError, explain, isSizeRefusal, kindOf } from "./errors.ts";
import { encodedSize, onSenderDetached } from "./sdk_internals.ts";

/** The premium tier accepts a larger message, but no larger batch. */
const MAX_BATCH_BYTES = 1_048_576;
/** The limit of the service for the messages of one transaction, which a batch is. */
const MAX_BATCH_MESSAGES = 100;
/** Most transfers that wait for their confirmation. */
const MAX_TRANSFERS = 64;
const CONFIRMED: PublishOutcome = { status: "confirmed" };

/** One message, until it has an outcome. */
interface PendingPublish {
  readonly message: NativeMessage;
  state: "waiting" | "sent" | "done";
  /** True after the service refused its batch. */
  alone: boolean;
  finish(outcome: PublishOutcome): void;
}

/** An attached sender. */
interface SenderLink {
  readonly connection: Connection;
  readonly sender: Sender;
  readonly ending: AbortController;
  /** The size limit that the service announced on the link, in bytes. */
  readonly maxBytes: number;
  /** An empty batch, for {@linkcode encodedSize}. */
  readonly empty: Batch;
}

/** Publishes to one queue or topic. */
export class Publisher {
  readonly #queue: string;
  readonly #doing: string;
  readonly #connection: BrokerConnection;
  readonly #context: TransportContext;
  readonly #closing: AbortController = new AbortController();
  /** In the order of the calls. */
  readonly #pending: Set<PendingPublish> = new Set();
  #link: SenderLink | undefined;
  #attaching: Promise<SenderLink> | undefined;
  #running = false;
  /** The reason why messages wait for another try. */
  #obstacle: unknown;

  constructor(queue: string, connection: BrokerConnection, context: TransportContext) {
    this.#queue = queue;
    this.#doing = `publish to '${queue}'`;
    this.#connection = connection;
    this.#context = context;
  }

  /** Returns one outcome for each message. An error in the place of a message is its outcome. */
  async publish(
    messages: readonly (NativeMessage | Error)[],
    signal: AbortSignal | undefined,
  ): Promise<PublishOutcome[]> {
    const own: PendingPublish[] = [];
    const outcomes = Promise.all(
      messages.map((message) =>
        new Promise<PublishOutcome>((resolve) => {
          if (message instanceof Error) return resolve({ status: "failed", error: message });
          const { buffer, byteOffset, length } = message.body;
          const pending: PendingPublish = {
            message: { ...message, body: Buffer.from(buffer, byteOffset, length) },
            state: "waiting",
            alone: false,
            finish: (outcome) => {
              pending.state = "done";
              this.#pending.delete(pending);
              resolve(outcome);
            },
          };
          own.push(pending);
          this.#pending.add(pending);
        })
      ),
    );
    const cancel = (): void => this.#cancel(own, new Error("its time is over"));
    signal?.addEventListener("abort", cancel);
    if (signal?.aborted) cancel();
    if (!this.#running) void this.#run();
    return await outcomes.finally(() => signal?.removeEventListener("abort", cancel));
  }

  /** Returns true when the service says that the entity does not exist. It sends no message. */
  isMissing(): Promise<boolean> {
    return this.#attach().then(() => false, (error) => kindOf(error) === "notFound");
  }

  /** Ends every pending publish. */
  close(): void {
    this.#closing.abort();
    this.#cancel(this.#pending, new Error("the transport is closed"));
  }

  #cancel(publishes: Iterable<PendingPublish>, cause: Error): void {
    for (const { state, finish } of publishes) {
      if (state === "sent") finish(uncertainOutcome(this.#doing, cause));
      if (state === "waiting") finish(failedOutcome(this.#doing, this.#obstacle ?? cause));
    }
  }

  /** Sends round after round. It repeats only what the service certainly did not store. */
  async #run(): Promise<void> {
    const { clock, random } = this.#context;
    this.#running = true;
    for (let failures = 0; this.#pending.size > 0;) {
      try {
        const link = await this.#attach();
        this.#obstacle = undefined;
        await Promise.all(this.#nextRound().map((group) => this.#send(link, group)));
      } catch (cause) {
        const error = this.#obstacle = connectionError(this.#doing, cause);
        if (error.fatal || kindOf(cause) === "refused") {
          for (const { finish } of this.#pending) finish({ status: "failed", error });
          break;
        }
      }
      if (this.#obstacle === undefined) failures = 0;
      else await clock.sleep(reconnectDelayMs(failures++, random()), this.#closing.signal);
    }
    this.#running = false;
  }

  /** Groups the first messages. A partitioned entity accepts a batch only when it has one key. */
  #nextRound(): PendingPublish[][] {
    const groups: PendingPublish[][] = [];
    const open = new Map<string | undefined, PendingPublish[]>();
    for (const pending of this.#pending) {
      const key = pending.message.partitionKey;
      const group = open.get(key);
      if (group && group.length < MAX_BATCH_MESSAGES && !group[0]!.alone) {
        group.push(pending);
        continue;
      }
      // A key has one transfer a round. A second one could overtake a throttled first one.
      if (groups.length === MAX_TRANSFERS || (group && key !== undefined)) break;
      groups.push([pending]);
      open.set(key, groups.at(-1)!);
    }
    return groups;
  }

  /** Sends as many messages of a group as fit into one transfer. The others wait for the next round. */
  async #send(link: SenderLink, group: readonly PendingPublish[]): Promise<void> {
    const { sender, maxBytes, ending: { signal: abortSignal } } = link;
    const first = group[0]!;
    const sent: PendingPublish[] = [];
    try {
      let batch: Batch | undefined;
      if (group.length > 1) {
        const maxSizeInBytes = Math.min(maxBytes, MAX_BATCH_BYTES);
        batch = await sender.createMessageBatch({ abortSignal, maxSizeInBytes });
      }
      if (group.some(({ state }) => state === "done")) return;
      for (const pending of group) {
        if (!batch?.tryAddMessage(pending.message)) break;
        sent.push(pending);
      }
      if (sent.length === 0) {
        const refusal = this.#refusalOf(link, first.message);
        if (refusal !== undefined) return first.finish(refusal);
        sent.push(first);
      }
      for (const pending of sent) pending.state = "sent";
      await sender.sendMessages(sent.length > 1 ? batch! : first.message, { abortSignal });
      for (const { finish } of sent) finish(CONFIRMED);
    } catch (error) {
      if (first.state !== "waiting") this.#failed(link, sent, abortSignal.reason ?? error);
      // The batch could not be made. Single transfers show which message is the reason.
      else for (const pending of group) pending.alone = true;
    }
  }

  /** The service closes the link at an oversize transfer, which leaves all open transfers uncertain. */
  #refusalOf({ empty, maxBytes }: SenderLink, message: NativeMessage): PublishOutcome | undefined {
    try {
      const bytes = encodedSize(empty, message);
      if (bytes <= maxBytes) return undefined;
      const why = `the message has ${bytes} bytes with its properties, limit ${maxBytes}`;
      return tooLargeOutcome(this.#doing, why);
    } catch (error) {
      return failedOutcome(this.#doing, error);
    }
  }

  #failed(link: SenderLink, sent: readonly PendingPublish[], cause: unknown): void {
    const kind = kindOf(cause);
    // A detach says nothing about the transfers that were open.
    const uncertain = link.ending.signal.aborted || kind === "timeout" || kind === "unknown";
    const split = sent.length > 1 && (kind === "notAllowed" || kind === "refused");
    for (const pending of sent.filter(({ state }) => state === "sent")) {
      if (uncertain) pending.finish(uncertainOutcome(this.#doing, cause, explain(cause)));
      else if (kind === "throttled" || split) {
        pending.state = "waiting";
        pending.alone ||= split;
      } else if (isSizeRefusal(cause)) {
        pending.finish(tooLargeOutcome(this.#doing, explain(cause), cause));
      } else pending.finish(failedOutcome(this.#doing, cause, explain(cause)));
    }
    if (kind === "throttled") this.#obstacle = cause;
    if (kind === "unauthorized") link.ending.abort(cause);
    if (kind === "timeout") link.connection.suspect(connectionError(this.#doing, cause));
  }

  #attach(): Promise<SenderLink> {
    return this.#attaching ??= this.#attachOnce().finally(() => this.#attaching = undefined);
  }

  async #attachOnce(): Promise<SenderLink> {
    if (this.#link?.ending.signal.aborted === false) return this.#link;
    const connection = await this.#connection.open();
    connection.ended.throwIfAborted();
    const sender = connection.client.createSender(this.#queue);
    const ending = linkController(connection.ended);
    const { signal: abortSignal } = ending;
    abortSignal.addEventListener("abort", () => void sender.close().catch(() => {}));
    onSenderDetached(sender, (cause) => ending.abort(cause));
    try {
      const empty = await unlessAborted(sender.createMessageBatch({ abortSignal }), abortSignal);
      const { maxSizeInBytes: maxBytes } = empty;
      if (maxBytes) return this.#link = { connection, sender, ending, maxBytes, empty };
      // A refused link has no size limit. A detach with the error follows.
      await this.#context.clock.sleep(ANSWER_TIMEOUT_MS, abortSignal);
      throw new Error("the link has no size limit");
    } catch (error) {
      ending.abort(error);
      throw abortSignal.reason;
    }
  }
}
