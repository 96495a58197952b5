/**
 * Publishes the messages of one client. A publish has three stages:
 *
 * 1. _Prepare_: encode the envelope, and validate the data against its schema (`preparer.ts`).
 * 2. Run the plugins, which may change the message, and then check its size and headers.
 * 3. _Send_: connect if necessary, call the transport, and await the broker's confirmation. A
 *    client with a _companion_, a store for delayed and cancelable messages, sends through that.
 *
 * Three types represent a message. A `Publishable` is what is sent: the body, key, headers and
 * delay. `Prepared` adds the queue and the id. `Encoded` further adds what is needed to encode the
 * message again after a plugin's change.
 *
 * Each call has one deadline for all stages, a `PublishDeadline`. The publish is _called off_ when time
 * is nearly up, when the client closes, or when the caller _cancels_ it with a signal. Nothing is
 * sent after that. A message ends as confirmed, failed, or _uncertain_ (the broker may have it).
 *
 * @module
 */

import { trimAscii } from "../../core/blank.ts";
import { PublishManyError, type PublishResult } from "../../core/errors.ts";
import { asError, codeOf } from "../../core/thrown.ts";
import { checkOptions, refuseOption } from "../../internal/util/option_checks.ts";
import type { Deadlines } from "../../internal/util/deadlines.ts";
import { raceAbort, sleep } from "../../internal/util/timeouts.ts";
import type { PublishOutcome } from "../../transports/kit/transport.ts";
import type { Connection } from "../connection/connection.ts";
import type { Publishable } from "../delivery/companion_link.ts";
import type { EventHub } from "../api/events.ts";
import type { EncodedMessage, NewMessage } from "../api/internals.ts";
import { type MessageDefinition, queueOf } from "../api/message.ts";
import { activePlugins, type Plugin } from "../api/plugin.ts";
import { Preparer, type PreparerEnvironment, type StoreTraits } from "./preparer.ts";
import { PublishDeadline } from "./publish_deadline.ts";
import {
  asPublishError,
  reportFailures,
  reportThrown,
  rethrowWithIndex,
  throwUnlessConfirmed,
  unconfirmedError,
} from "./publish_errors.ts";
import {
  acceptAnyValue,
  PUBLISH_CHECKS,
  type PublishItem,
  type PublishOptions,
  type PublishRawOptions,
  RAW_CHECKS,
  SEND_CHECKS,
  type SendOptions,
} from "../api/publish_options.ts";
import {
  type Encoded,
  type Prepared,
  publishAll,
  PublishMessage,
  type PublishPlugin,
} from "./publish_plugins.ts";
import { PublishWarnings } from "./publish_warnings.ts";

const ITEM_CHECKS = {
  ...PUBLISH_CHECKS,
  message: acceptAnyValue,
  data: acceptAnyValue,
  signal: refuseOnItem,
  timeoutMs: refuseOnItem,
};

function refuseOnItem(name: string, value: unknown): never {
  refuseOption(name, value, "in the second argument, because the items are sent together");
}

const DEFAULT_TIMEOUT_MS = 30_000;

/** How long a closing client waits, at most, for the publishes in progress. */
const MAX_CLOSE_WAIT_MS = 5_000;

/**
 * Stores a message instead of sending it, as an outbox does. It resolves to:
 *
 * - nothing, when it has stored the message;
 * - "send", to have the message sent to the broker as usual;
 * - "unsent", when no message is needed, as for a job that exists already. The caller still gets a
 *   success, and plugins can see that nothing went out.
 */
export interface StoreWrite extends StoreTraits {
  (message: NewMessage): Promise<void | "unsent" | "send">;
  /** True for a write to a database. Marked fields then need encryption even on `memory()`. */
  readonly leavesProcess?: boolean;
}

export interface PublisherEnvironment extends PreparerEnvironment {
  readonly connection: Connection;
  readonly deadlines: Deadlines;
  readonly hub: EventHub;
}

/** Publishes a client's messages, and opens the connection when it is first needed. */
export class Publisher {
  readonly #env: PublisherEnvironment;
  readonly #publishesInProgress: Set<PublishDeadline> = new Set();
  /**
   * Set once the client is closing. `awaited` has the publishes that `finish` waits for. Later
   * publishes are not added, because a busy client could then never close.
   */
  #closeWait: { readonly awaited: Set<PublishDeadline>; resolve(): void } | undefined;
  /** Replaced rather than mutated, so that a publish in progress keeps its list. */
  #publishPlugins: readonly PublishPlugin[] = [];
  readonly #warnings: PublishWarnings;
  readonly #preparer: Preparer;

  constructor(env: PublisherEnvironment) {
    this.#env = env;
    this.#warnings = new PublishWarnings(env);
    this.#preparer = new Preparer(env, this.#warnings);
  }

  /** Adds a plugin as the innermost layer. */
  use(plugin: Plugin): void {
    this.#preparer.use(plugin);
    if (plugin.publish) this.#publishPlugins = [...this.#publishPlugins, plugin as PublishPlugin];
  }

  /**
   * Publishes one message, and returns its `meta.id`.
   *
   * @param writeToStore If set, receives the message in place of the transport.
   * @param createdAtMs Overrides `meta.created_at`.
   */
  async publish(
    message: string | MessageDefinition<unknown, unknown>,
    data: unknown,
    rawOptions: PublishOptions = {},
    writeToStore?: StoreWrite,
    createdAtMs?: number,
  ): Promise<string> {
    const checkedOptions = checkOptions(rawOptions, PUBLISH_CHECKS);
    const options = createdAtMs === undefined ? checkedOptions : { ...checkedOptions, createdAtMs };
    if (writeToStore && options.cancelable) {
      refuseOption(
        "cancelable",
        true,
        "false for a message that is stored before it is sent, as in an outbox",
      );
    }
    const deadline = this.#beginPublish(options);
    try {
      const plugins = activePlugins(this.#publishPlugins);
      const isStoredOutside = writeToStore?.leavesProcess;
      const encoding = this.#preparer.prepare(message, data, options, deadline, isStoredOutside);
      // Await only if necessary, or a caller's synchronous transaction would end before the write.
      const encoded = encoding instanceof Promise ? await encoding : encoding;
      if (plugins.length > 0) {
        const [result] = await this.#sendThroughPlugins(plugins, [encoded], deadline, writeToStore);
        if (result!.status !== "confirmed") throw result!.error;
        return result!.id;
      }
      const { queue, outgoing, id } = this.#preparer.checkNew(encoded, writeToStore);
      if (writeToStore && await store(writeToStore, encoded, encoded) !== "send") return id;
      const outcomes = await this.#send(queue, [outgoing], deadline);
      throwUnlessConfirmed(outcomes[0]!, queue);
      return id;
    } catch (error) {
      this.#reportFailureBeforeSend([{ ...options, message }], error, deadline);
      throw error;
    } finally {
      this.#endPublish(deadline);
    }
  }

  /** Publishes bytes as they are, without an envelope, a schema or plugins. */
  async publishRaw(
    queue: string,
    body: Uint8Array,
    rawOptions: PublishRawOptions = {},
  ): Promise<void> {
    const options = checkOptions(rawOptions, RAW_CHECKS);
    const outgoing = this.#preparer.prepareRaw(queue, body, options);
    const deadline = this.#beginPublish(options);
    try {
      const outcomes = await this.#send(queue, [outgoing], deadline);
      throwUnlessConfirmed(outcomes[0]!, queue);
    } finally {
      this.#endPublish(deadline);
    }
  }

  /** Publishes messages, in order within each queue. Nothing is sent unless every one is valid. */
  async publishMany(
    rawItems: readonly PublishItem<unknown>[],
    rawOptions: SendOptions = {},
  ): Promise<string[]> {
    const options = checkOptions(rawOptions, SEND_CHECKS);
    if (!Array.isArray(rawItems)) refuseOption("items", rawItems, "an array");
    const items = Array.from(
      rawItems as readonly PublishItem<unknown>[],
      (item, index) => checkOptions(item, ITEM_CHECKS, `items[${index}].`),
    );
    const deadline = this.#beginPublish(options);
    try {
      const plugins = activePlugins(this.#publishPlugins);
      const messages: Encoded[] = [];
      for (const item of this.#preparer.prepareAll(items, deadline)) {
        messages.push(
          item instanceof Promise ? await item.catch(rethrowWithIndex(messages.length)) : item,
        );
      }
      const results = plugins.length > 0
        ? await this.#sendThroughPlugins(plugins, messages, deadline)
        : await this.#sendByQueue(this.#preparer.checkAllNew(messages), deadline);
      if (results.some((result) => result.status !== "confirmed")) {
        throw new PublishManyError(results);
      }
      return results.map((result) => result.id);
    } catch (error) {
      this.#reportFailureBeforeSend(items, error, deadline);
      throw error;
    } finally {
      this.#endPublish(deadline);
    }
  }

  /**
   * Sends messages that are already encoded, and returns a result for each. A message that cannot
   * be sent does not stop the others.
   */
  async sendEncoded(
    messages: readonly EncodedMessage[],
    rawOptions: SendOptions = {},
  ): Promise<readonly PublishResult[]> {
    const deadline = this.#beginPublish(checkOptions(rawOptions, SEND_CHECKS));
    try {
      const preparedOrFailed = messages.map((message) => this.#preparer.prepareStored(message));
      // Send the valid messages, then merge their results back among the failures, in order.
      const sendable = preparedOrFailed.filter((item) => "outgoing" in item);
      const sendResults = (await this.#sendWithPublicErrors(sendable, deadline)).values();
      return preparedOrFailed.map((item) => "outgoing" in item ? sendResults.next().value! : item);
    } finally {
      this.#endPublish(deadline);
    }
  }

  /**
   * Runs the plugins, with the send or `writeToStore` innermost. A plugin may hang, so a publish
   * that is called off stops waiting for the plugins. It then returns the result of the send if
   * that has begun, and otherwise fails as not sent.
   */
  #sendThroughPlugins(
    plugins: readonly PublishPlugin[],
    messages: readonly Encoded[],
    deadline: PublishDeadline,
    writeToStore?: StoreWrite,
  ): Promise<readonly PublishResult[]> {
    let sendResults: Promise<readonly PublishResult[]> | undefined;
    for (const message of messages) message.origin ??= { plugins: this.#preparer.plugins };
    const pluginResults = publishAll(
      plugins,
      messages.map((message) => new PublishMessage(message, deadline.calledOff)),
      (message) => this.#preparer.prepareAfterPlugins(message, writeToStore),
      (batch) => {
        // If `sendResults` is set, the publish was called off while a plugin held it up. The caller
        // already has its error, and may have rolled back the transaction that the store uses.
        if (writeToStore && sendResults) return sendResults;
        sendResults = writeToStore
          ? this.#storeOrSend(batch[0]!, messages[0]!, writeToStore, deadline)
          : this.#sendWithPublicErrors(batch, deadline);
        return sendResults;
      },
    );
    const resultAfterCallOff = (): Promise<readonly PublishResult[]> =>
      sendResults ??= Promise.reject(deadline.notSentError(messages[0]?.queue ?? this.#env.queue));
    return new Promise((resolve, reject) => {
      pluginResults.then(resolve, reject);
      deadline.whenCalledOff(() => void resultAfterCallOff().then(resolve, reject));
    });
  }

  async #storeOrSend(
    prepared: Prepared,
    encoded: Encoded,
    writeToStore: StoreWrite,
    deadline: PublishDeadline,
  ): Promise<readonly PublishResult[]> {
    const storeResult = await store(writeToStore, prepared, encoded);
    if (storeResult === "send") return await this.#sendWithPublicErrors([prepared], deadline);
    encoded.isUnsent = storeResult === "unsent";
    return [{ id: prepared.id, status: "confirmed" }];
  }

  /** Sends messages, and converts each failure to the error that `publish` would throw. */
  async #sendWithPublicErrors(
    prepared: readonly Prepared[],
    deadline: PublishDeadline,
  ): Promise<readonly PublishResult[]> {
    const results = await this.#sendByQueue(prepared, deadline);
    return results.map((result, index) => {
      if (result.status === "confirmed") return result;
      return { ...result, error: unconfirmedError(result, prepared[index]!.queue) };
    });
  }

  /** Sends one batch to each queue, concurrently. The results are in the order of `prepared`. */
  async #sendByQueue(
    prepared: readonly Prepared[],
    deadline: PublishDeadline,
  ): Promise<readonly PublishResult[]> {
    const indexesByQueue = Map.groupBy(prepared.keys(), (index) => prepared[index]!.queue);
    const results: PublishResult[] = new Array(prepared.length);
    await Promise.all([...indexesByQueue].map(async ([queue, indexes]) => {
      const outcomes = await this.#send(queue, indexes.map((i) => prepared[i]!.outgoing), deadline);
      indexes.forEach((index, position) => {
        results[index] = { id: prepared[index]!.id, ...outcomes[position]! };
      });
    }));
    return results;
  }

  /**
   * Waits for the publishes in progress when the client closes, unless the broker is known to be
   * down. Their plugins may start further publishes meanwhile.
   *
   * @param remainingMs The time left for closing the client. Half is reserved for disconnecting.
   * @param force Ends the wait early.
   * @returns Undefined when there is nothing to wait for.
   */
  finish(remainingMs: number, force?: AbortSignal): Promise<unknown> | undefined {
    const { clock, connection } = this.#env;
    const { promise, resolve } = Promise.withResolvers<void>();
    this.#closeWait = { awaited: new Set(this.#publishesInProgress), resolve };
    if (this.#publishesInProgress.size === 0 || remainingMs <= 0) return undefined;
    const ignoreAbort = (): void => {};
    const wakeEarly = raceAbort(Promise.race([promise, connection.whenDown]), force, ignoreAbort);
    return sleep(clock, Math.min(MAX_CLOSE_WAIT_MS, remainingMs / 2), wakeEarly);
  }

  /** Aborts every publish in progress. Messages sent but not yet confirmed become uncertain. */
  close(): void {
    for (const deadline of this.#publishesInProgress) deadline.close();
  }

  /** Sends messages to one queue. Never rejects: failures are returned as outcomes. */
  async #send(
    queue: string,
    messages: readonly Publishable[],
    deadline: PublishDeadline,
  ): Promise<readonly PublishOutcome[]> {
    const { connection, transport, hub } = this.#env;
    const signal = deadline.calledOff;
    deadline.hasReachedSending = true;
    let hasSendBegun = false;
    let outcomes: readonly PublishOutcome[];
    try {
      if (signal.aborted) throw deadline.notSentError(queue);
      if (!connection.opened) await connection.ready(signal);
      // The companion loads asynchronously. `link` is set once `ready` has resolved.
      const companion = this.#env.companion &&
        (this.#env.companion.link ?? await this.#env.companion.ready);
      connection.throwIfClosed();
      if (signal.aborted) throw deadline.notSentError(queue);
      if (!transport.capabilities.keys) this.#warnings.warnOfDroppedKey(queue, messages);
      hasSendBegun = true;
      outcomes = await deadline.runSend(
        () =>
          companion?.publish(queue, messages, signal) ??
            transport.publish(queue, messages, { signal }),
        queue,
      );
    } catch (error) {
      const outcome: PublishOutcome = hasSendBegun && codeOf(error) === "publish_uncertain"
        ? { status: "uncertain", error: asError(error) }
        : { status: "failed", error: asPublishError(error, queue) };
      outcomes = messages.map(() => outcome);
    }
    // The caller's own cancellation needs no event. Nor does a publish that ended while a plugin
    // held it up, because that failure has already been reported.
    if (!deadline.isCancelled && this.#publishesInProgress.has(deadline)) {
      reportFailures(hub, queue, outcomes);
    }
    // A disconnected transport may fail without any I/O. A caller that retries in a loop would then
    // starve the reconnect timer, so yield to the event loop now and then.
    if (outcomes[0]?.status === "failed") await connection.yieldAfterFailure.ifOverdue();
    return outcomes;
  }

  /** Reports a failure that came before the send stage, as from a plugin or a `StoreWrite`. */
  #reportFailureBeforeSend(
    items: readonly Pick<PublishItem<unknown>, "message" | "queue">[],
    error: unknown,
    deadline: PublishDeadline,
  ): void {
    if (deadline.hasReachedSending || deadline.isCancelled) return;
    const { hub, queue: defaultQueue } = this.#env;
    const itemsByQueue = Map.groupBy(
      items,
      (item) => item.queue ?? queueOf(item.message) ?? defaultQueue,
    );
    for (const [queue, { length }] of itemsByQueue) reportThrown(hub, queue, error, length);
  }

  #beginPublish({ timeoutMs = DEFAULT_TIMEOUT_MS, signal }: SendOptions): PublishDeadline {
    // While a close waits for publishes, their plugins may start new ones. Once the last awaited
    // publish has ended, treat the connection as closed.
    const isAboutToClose = this.#closeWait?.awaited.size === 0;
    this.#env.connection.throwIfClosed(isAboutToClose);
    const deadline = new PublishDeadline(this.#env.clock, this.#env.deadlines, timeoutMs, signal);
    this.#publishesInProgress.add(deadline);
    return deadline;
  }

  #endPublish(deadline: PublishDeadline): void {
    this.#publishesInProgress.delete(deadline);
    deadline.end();
    const closeWait = this.#closeWait;
    if (!closeWait) return;
    const wasAwaited = closeWait.awaited.delete(deadline);
    if (wasAwaited && closeWait.awaited.size === 0) closeWait.resolve();
  }
}

/** Starts a store's write synchronously, for the caller's transaction. It rejects with an `Error`. */
async function store(
  write: StoreWrite,
  { queue, id, outgoing }: Prepared,
  { urn }: Encoded,
): ReturnType<StoreWrite> {
  try {
    return await write({ queue, id, urn: trimAscii(urn), ...outgoing });
  } catch (thrown) {
    throw asError(thrown);
  }
}
