/**
 * Publishes the messages of one client. A publish has three stages:
 *
 * 1. _Prepare_: encode the envelope, and validate the data against its schema.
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
import { isBytes } from "../../core/bytes.ts";
import type { Clock } from "../../core/clock.ts";
import { EncodeMemo, encodeNew } from "../../core/encode.ts";
import { BabelQueueError, PublishManyError, type PublishResult } from "../../core/errors.ts";
import { sanitizeHeaders } from "../../core/headers.ts";
import { assertWithinLimits, type BodyLimits, publishLimitsOf } from "../../core/limits.ts";
import { copyAsParsed } from "../../core/parsed_copy.ts";
import { asError, codeOf } from "../../core/thrown.ts";
import { checkOptions, plainName, refuseOption, text } from "../../internal/util/option_checks.ts";
import { assertCanDelay, cancelableUnsupportedError } from "../../transports/kit/rules.ts";
import type { Deadlines } from "../../internal/util/deadlines.ts";
import { callAsPromise, firstOf, sleep } from "../../internal/util/timeouts.ts";
import type { PublishOutcome, Transport } from "../../transports/kit/transport.ts";
import type { Connection } from "../connection/connection.ts";
import type { CompanionSlot, Publishable } from "../delivery/companion_link.ts";
import type { EventHub } from "../api/events.ts";
import type { EncodedMessage } from "../api/internals.ts";
import { assertMarksHavePlugin, type FieldKeys, markSupportOf } from "../api/marks.ts";
import { isDefinition, type MessageDefinition, queueOf } from "../api/message.ts";
import { activePlugins, type PayloadCheck, type Plugin } from "../api/plugin.ts";
import type { Router } from "../api/router.ts";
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
  assertNoTimestamp,
  type MessageOptions,
  PUBLISH_CHECKS,
  type PublishItem,
  type PublishOptions,
  type PublishRawOptions,
  RAW_CHECKS,
  resolveDelayMs,
  SEND_CHECKS,
  type SendOptions,
} from "../api/publish_options.ts";
import {
  checkPayload,
  decodePayload,
  type Encoded,
  type Prepared,
  publishAll,
  PublishMessage,
  type PublishPlugin,
} from "./publish_plugins.ts";
import { assertKeyAndHeadersFit, assertNameFits } from "./input_limits.ts";
import { PublishWarnings } from "./publish_warnings.ts";
import { validateData } from "./validate_data.ts";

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
export interface StoreWrite {
  (message: EncodedMessage): Promise<void | "unsent" | "send">;
  /** True for a write to a database. Marked fields then need encryption even on `memory()`. */
  readonly leavesProcess?: boolean;
}

/** The parts of its client that a publisher uses. */
export interface PublisherEnvironment {
  readonly transport: Transport;
  readonly connection: Connection;
  readonly clock: Clock;
  readonly deadlines: Deadlines;
  readonly queue: string;
  readonly hub: EventHub;
  /** The client's option `limits`. */
  readonly limits: Required<BodyLimits>;
  readonly companion: CompanionSlot | undefined;
  /** The client's handlers, whose definitions may mark fields of a message published by URN. */
  readonly router?: Pick<Router, "definitionOf">;
}

/** Publishes a client's messages, and opens the connection when it is first needed. */
export class Publisher {
  readonly #env: PublisherEnvironment;
  readonly #encodeMemo: EncodeMemo = new EncodeMemo();
  readonly #publishesInProgress: Set<PublishDeadline> = new Set();
  /**
   * Set once the client is closing. `awaited` has the publishes that `finish` waits for. Later
   * publishes are not added, because a busy client could then never close.
   */
  #closeWait: { readonly awaited: Set<PublishDeadline>; resolve(): void } | undefined;
  /** Replaced rather than mutated, so that a publish in progress keeps its list. */
  #publishPlugins: readonly PublishPlugin[] = [];
  /** The plugins' payload checks, replaced in the same way. */
  #payloadChecks: readonly PayloadCheck[] = [];
  /** Includes the plugins that take no part in a publish. */
  readonly #allPlugins: Plugin[] = [];
  readonly #warnings: PublishWarnings;
  readonly #limits: Required<BodyLimits>;

  constructor(env: PublisherEnvironment) {
    this.#env = env;
    this.#warnings = new PublishWarnings(env);
    this.#limits = publishLimitsOf(env.limits);
  }

  /** Adds a plugin as the innermost layer. */
  use(plugin: Plugin): void {
    const { check, publish } = plugin;
    this.#allPlugins.push(plugin);
    if (publish) this.#publishPlugins = [...this.#publishPlugins, plugin as PublishPlugin];
    if (check) this.#payloadChecks = [...this.#payloadChecks, check.bind(plugin)];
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
      const encoding = this.#prepare(message, data, options, deadline, writeToStore);
      // Await only if necessary, or a caller's synchronous transaction would end before the write.
      const encoded = encoding instanceof Promise ? await encoding : encoding;
      if (writeToStore || plugins.length > 0) {
        const [result] = await this.#sendThroughPlugins(plugins, [encoded], deadline, writeToStore);
        if (result!.status !== "confirmed") throw result!.error;
        return result!.id;
      }
      const { queue, outgoing, id } = this.#checkNew(encoded);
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
    plainName("queue", queue);
    if (!isBytes(body)) refuseOption("body", body, "a Uint8Array");
    assertNameFits("queue name", queue);
    assertNoTimestamp(options, this.#env.clock);
    const outgoing = this.#createOutgoing(queue, copyBytes(body), options);
    assertKeyAndHeadersFit(outgoing);
    if (outgoing.headers) this.#env.transport.checkHeaders?.(queue, outgoing.headers);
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
      for (const item of this.#prepareAll(items, deadline)) {
        messages.push(
          item instanceof Promise ? await item.catch(rethrowWithIndex(messages.length)) : item,
        );
      }
      const results = plugins.length > 0
        ? await this.#sendThroughPlugins(plugins, messages, deadline)
        : await this.#sendByQueue(this.#checkAllNew(messages), deadline);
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
      const preparedOrFailed = messages.map((message) => this.#prepareStored(message));
      // Send the valid messages, then merge their results back among the failures, in order.
      const sendable = preparedOrFailed.filter((item) => "outgoing" in item);
      const sendResults = (await this.#sendWithPublicErrors(sendable, deadline)).values();
      return preparedOrFailed.map((item) => "outgoing" in item ? sendResults.next().value! : item);
    } finally {
      this.#endPublish(deadline);
    }
  }

  /** Prepares a message that was encoded earlier, such as an outbox row, or returns its failure. */
  #prepareStored(
    { queue, id, body, record: deadLetterFields, ...options }: EncodedMessage,
  ): Prepared | PublishResult {
    try {
      // The message is already stored, so only check that its queue name is a non-empty string.
      // The queue name of a new message is checked more strictly.
      text("queue", queue);
      const outgoing = this.#createOutgoing(queue, body, checkOptions(options, RAW_CHECKS));
      return {
        queue,
        id,
        outgoing: deadLetterFields === undefined ? outgoing : { ...outgoing, ...deadLetterFields },
      };
    } catch (error) {
      return { id, status: "failed", error: asError(error) };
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
    for (const message of messages) message.origin ??= { plugins: this.#allPlugins };
    const pluginResults = publishAll(
      plugins,
      messages.map((message) => new PublishMessage(message, deadline.calledOff)),
      (message) =>
        this.#checkNew(
          message.toPrepared(this.#createOutgoing.bind(this), this.#warnings.warnNotPortable),
        ),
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
    const { queue, id, outgoing } = prepared;
    const storeResult = await writeToStore({ queue, id, ...outgoing });
    if (storeResult === "send") return await this.#sendWithPublicErrors([prepared], deadline);
    encoded.isUnsent = storeResult === "unsent";
    return [{ id, status: "confirmed" }];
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
    const wakeEarly = firstOf(Promise.race([promise, connection.whenDown]), force, ignoreAbort);
    return sleep(clock, Math.min(MAX_CLOSE_WAIT_MS, remainingMs / 2), wakeEarly);
  }

  /** Aborts every publish in progress. Messages sent but not yet confirmed become uncertain. */
  close(): void {
    for (const deadline of this.#publishesInProgress) deadline.close();
  }

  /**
   * Encodes the items synchronously, so that later changes by the caller cannot affect them. Stops
   * at the first item that throws.
   */
  #prepareAll(
    items: readonly PublishItem<unknown>[],
    deadline: PublishDeadline,
  ): readonly (Encoded | Promise<Encoded>)[] {
    const prepared: (Encoded | Promise<Encoded>)[] = [];
    for (const item of items) {
      try {
        prepared.push(this.#prepare(item.message, item.data, item, deadline));
      } catch (error) {
        // Do not throw yet: an earlier item may still fail its schema, and that error has priority.
        prepared.push(Promise.reject(error));
        break;
      }
    }
    // The caller stops at the first rejection, so later ones would be unhandled.
    for (const item of prepared) if (item instanceof Promise) item.catch(() => {});
    return prepared;
  }

  #prepare(
    message: string | MessageDefinition<unknown, unknown>,
    data: unknown,
    options: MessageOptions,
    deadline: PublishDeadline,
    writeToStore?: StoreWrite,
  ): Encoded | Promise<Encoded> {
    const leavesProcess = writeToStore?.leavesProcess || this.#env.companion?.link?.leavesProcess;
    const transportName = leavesProcess ? undefined : this.#env.transport.name;
    const queue = options.queue ?? queueOf(message) ?? this.#env.queue;
    if (typeof message === "string" && this.#payloadChecks.length === 0) {
      return this.#withHandlerMarks(this.#encode(message, data, queue, options), transportName);
    }
    if (typeof message === "string" || isDefinition(message)) {
      return this.#encodeAndValidate(message, data, queue, options, deadline, transportName);
    }
    throw new BabelQueueError(
      "invalid_envelope",
      `Cannot publish to '${queue}': the message must be a URN or a message definition`,
    );
  }

  /** Applies the marks of a handler's definition to a message that is published by URN. */
  #withHandlerMarks(encoded: Encoded, transportName: string | undefined): Encoded {
    const urn = trimAscii(encoded.urn);
    const definition = this.#env.router?.definitionOf(urn, encoded.queue);
    if (definition === undefined) return encoded;
    const plugins = this.#allPlugins;
    const support = markSupportOf(plugins, urn);
    assertMarksHavePlugin("publish", urn, definition.schema, support, transportName);
    encoded.origin = { definition, plugins };
    return encoded;
  }

  /**
   * Encodes a message, then awaits the schema and the plugins' checks. A schema error has priority
   * over an encoding error.
   */
  async #encodeAndValidate(
    message: string | MessageDefinition<unknown, unknown>,
    data: unknown,
    queue: string,
    options: MessageOptions,
    deadline: PublishDeadline,
    transportName: string | undefined,
  ): Promise<Encoded> {
    const checks = this.#payloadChecks;
    const urn = typeof message === "string" ? message : message.urn;
    // The checks must see exactly what is sent. Encoding a copy saves parsing the body for them.
    const copy = checks.length > 0 ? copyAsParsed(data) : undefined;
    const encoding = callAsPromise(() =>
      Promise.resolve(this.#encode(urn, copy ?? data, queue, options))
    );
    const plugins = this.#allPlugins;
    const isTyped = typeof message !== "string";
    // The body has the URN without surrounding whitespace.
    const sentUrn = trimAscii(urn);
    const definition = isTyped ? message : this.#env.router?.definitionOf(sentUrn, queue);
    let hiddenFields: readonly FieldKeys[] | undefined;
    // The deadline makes this reject if the publish is called off during the validation.
    const validation = deadline.runBeforeSend(async () => {
      let support = markSupportOf(plugins, sentUrn);
      if (isTyped) hiddenFields = await validateData(message, data, encoding, support);
      if (checks.length > 0) {
        await checkPayload(checks, await encoding, copy);
        // The `schema` plugin has just read the URN's schema, which may have a mark.
        support = markSupportOf(plugins, sentUrn);
      }
      assertMarksHavePlugin("publish", sentUrn, definition?.schema, support, transportName);
      const [encryption] = support.encryptions;
      if (encryption && !support.encryptions.some(({ encrypts }) => encrypts)) {
        const payload = decodePayload(await encoding);
        await encryption.checkPublish(sentUrn, payload, { definition, plugins });
      }
    }, queue);
    // Both may reject. Observe both first, then await them in the order of their errors' priority.
    await Promise.allSettled([validation, encoding]);
    await validation;
    const encoded = await encoding;
    encoded.origin = { definition, plugins, hiddenFields };
    return encoded;
  }

  #encode(
    urn: string,
    data: unknown,
    queue: string,
    options: MessageOptions & { readonly createdAtMs?: number },
  ): Encoded {
    assertNameFits("URN", urn);
    assertNameFits("queue name", queue);
    assertNameFits("trace id", options.traceId);
    assertNoTimestamp(options, this.#env.clock);
    const { createdAtMs = this.#env.clock.now() } = options;
    const { body, id, traceId } = encodeNew(urn, data as object, {
      queue,
      nowMs: createdAtMs,
      memo: this.#encodeMemo,
      notPortable: this.#warnings.warnNotPortable,
      messageId: options.messageId,
      traceId: options.traceId,
      meta: options.meta,
    });
    if (options.cancelable && !this.#env.companion) {
      throw cancelableUnsupportedError(queue, this.#env.transport);
    }
    const outgoing: Publishable = {
      ...this.#createOutgoing(queue, body, options),
      // Tells the transport that the body was encoded just now, and so has the standard layout.
      canonical: true,
      ...(options.cancelable && { cancelId: id }),
    };
    return { queue, outgoing, id, urn, traceId, createdAtMs, options };
  }

  /**
   * Returns a new message, or throws if a worker would not accept its body or the broker would not
   * carry its headers. It must run after the plugins, which may shrink the body or add headers.
   */
  #checkNew(message: Prepared): Prepared {
    const { queue, outgoing: { body, headers } } = message;
    assertWithinLimits(queue, body, this.#limits);
    assertKeyAndHeadersFit(message.outgoing);
    if (headers) this.#env.transport.checkHeaders?.(queue, headers);
    return message;
  }

  #checkAllNew(messages: readonly Prepared[]): readonly Prepared[] {
    return messages.map((message, index) => {
      try {
        return this.#checkNew(message);
      } catch (error) {
        return rethrowWithIndex(index)(error);
      }
    });
  }

  /** Builds what is passed to the transport. Throws if the requested delay is not supported. */
  #createOutgoing(queue: string, body: Uint8Array, options: PublishRawOptions): Publishable {
    const { key, headers, at } = options;
    const delayMs = resolveDelayMs(options, this.#env.clock);
    if (delayMs > 0 && !this.#env.companion) {
      assertCanDelay(queue, delayMs, this.#env.transport);
    }
    return {
      body,
      ...(key === undefined ? {} : { key: isBytes(key) ? copyBytes(key) : key }),
      ...(delayMs > 0 ? { delayMs } : {}),
      ...(at && this.#env.companion && { dueAtMs: at.getTime() }),
      ...(headers === undefined ? {} : { headers: sanitizeHeaders(headers) }),
    };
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

/** `slice` would not do here, because on Node's `Buffer` it shares the memory. */
function copyBytes(bytes: Uint8Array): Uint8Array {
  return new Uint8Array(bytes);
}
