/**
 * Turns the arguments of a publish into a message that is ready to send. `Publisher` calls it
 * before the plugins, to encode the envelope and to check the data against its schema and its
 * encryption marks, and again after them, to check the message's size, text and headers.
 *
 * @module
 */

import { trimAscii } from "../../core/blank.ts";
import { isBytes } from "../../core/bytes.ts";
import type { Clock } from "../../core/clock.ts";
import { EncodeMemo, encodeNew } from "../../core/encode.ts";
import { BabelQueueError, type PublishResult } from "../../core/errors.ts";
import { sanitizeHeaders } from "../../core/headers.ts";
import { assertWithinLimits, type BodyLimits, publishLimitsOf } from "../../core/limits.ts";
import { copyAsParsed } from "../../core/parsed_copy.ts";
import { checkLoneSurrogates } from "../../core/surrogate_check.ts";
import { asError } from "../../core/thrown.ts";
import { checkOptions, plainName, refuseOption, text } from "../../internal/util/option_checks.ts";
import { assertCanDelay, cancelableUnsupportedError } from "../../transports/kit/rules.ts";
import { callAsPromise } from "../../internal/util/timeouts.ts";
import type { Transport } from "../../transports/kit/transport.ts";
import type { CompanionSlot, Publishable, PublisherLink } from "../delivery/companion_link.ts";
import type { EncodedMessage } from "../api/internals.ts";
import { assertMarksHavePlugin, type FieldKeys, markSupportOf } from "../api/marks.ts";
import { isDefinition, type MessageDefinition, queueOf } from "../api/message.ts";
import type { PayloadCheck, Plugin } from "../api/plugin.ts";
import type { Router } from "../api/router.ts";
import type { PublishDeadline } from "./publish_deadline.ts";
import { rethrowWithIndex } from "./publish_errors.ts";
import {
  assertNoTimestamp,
  type MessageOptions,
  type PublishItem,
  type PublishRawOptions,
  RAW_CHECKS,
  resolveDelayMs,
} from "../api/publish_options.ts";
import {
  checkPayload,
  decodePayload,
  type Encoded,
  type Prepared,
  type PublishMessage,
} from "./publish_plugins.ts";
import { assertKeyAndHeadersFit, assertNameFits } from "./input_limits.ts";
import type { PublishWarnings } from "./publish_warnings.ts";
import { validateData } from "./validate_data.ts";

export interface PreparerEnvironment {
  readonly transport: Transport;
  readonly clock: Clock;
  readonly queue: string;
  /** The client's option `limits`. */
  readonly limits: Required<BodyLimits>;
  readonly companion: CompanionSlot<PublisherLink> | undefined;
  /** The client's handlers, whose definitions may mark fields of a message published by URN. */
  readonly router?: Pick<Router, "definitionOf">;
}

/** Describes a store that receives a message in place of the transport, such as an outbox. */
export interface StoreTraits {
  /**
   * True to warn of a lone surrogate instead of refusing it. Jobs set this, because only this
   * library runs them, and their parts often cut a text into pieces. It has no effect where a
   * lone surrogate makes a body poison, as on Redis's zset layout.
   */
  readonly allowsLoneSurrogate?: boolean;
}

/** Encodes and checks the messages of one client. It sends nothing. */
export class Preparer {
  /** The client's plugins, including those that take no part in a publish. */
  readonly plugins: Plugin[] = [];
  readonly #env: PreparerEnvironment;
  readonly #warnings: PublishWarnings;
  readonly #limits: Required<BodyLimits>;
  readonly #encodeMemo: EncodeMemo = new EncodeMemo();
  /** Replaced rather than mutated, so that a publish in progress keeps its list. */
  #payloadChecks: readonly PayloadCheck[] = [];

  constructor(env: PreparerEnvironment, warnings: PublishWarnings) {
    this.#env = env;
    this.#warnings = warnings;
    this.#limits = publishLimitsOf(env.limits);
  }

  use(plugin: Plugin): void {
    this.plugins.push(plugin);
    if (plugin.check) this.#payloadChecks = [...this.#payloadChecks, plugin.check.bind(plugin)];
  }

  /**
   * Encodes the items synchronously, so that later changes by the caller cannot affect them. Stops
   * at the first item that throws.
   */
  prepareAll(
    items: readonly PublishItem<unknown>[],
    deadline: PublishDeadline,
  ): readonly (Encoded | Promise<Encoded>)[] {
    const prepared: (Encoded | Promise<Encoded>)[] = [];
    for (const item of items) {
      try {
        prepared.push(this.prepare(item.message, item.data, item, deadline));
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

  /**
   * Encodes a new message. Returns a promise only if a schema or a plugin must check its data.
   *
   * @param isStoredOutside True if the message goes to a database instead of the transport.
   */
  prepare(
    message: string | MessageDefinition<unknown, unknown>,
    data: unknown,
    options: MessageOptions,
    deadline: PublishDeadline,
    isStoredOutside?: boolean,
  ): Encoded | Promise<Encoded> {
    const leavesProcess = isStoredOutside || this.#env.companion?.link?.leavesProcess;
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
    const plugins = this.plugins;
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
    const plugins = this.plugins;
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
    const { body, id, traceId, hasBigintMark, hasLoneSurrogate } = encodeNew(urn, data as object, {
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
    return {
      queue,
      outgoing,
      id,
      urn,
      traceId,
      createdAtMs,
      hasBigintMark,
      options,
      mayHaveLoneSurrogate: hasLoneSurrogate,
    };
  }

  /**
   * Returns a new message, or throws if a worker would not accept its body or the broker would not
   * carry its headers. It must run after the plugins, which may change the body or add headers.
   *
   * @param store Set if a store receives the message in place of the transport.
   */
  checkNew(message: Prepared, store?: StoreTraits): Prepared {
    const { queue, outgoing } = message;
    assertWithinLimits(queue, outgoing.body, this.#limits);
    if (message.mayHaveLoneSurrogate) {
      const isAllowed = store?.allowsLoneSurrogate && !this.#env.transport.policy.poisonBeyondData;
      checkLoneSurrogates(outgoing.body, this.#warnings.warnNotPortable, isAllowed);
    }
    this.#checkKeyAndHeaders(queue, outgoing, store !== undefined);
    return message;
  }

  /**
   * Throws if the key or the headers are too large, or if the broker would not carry them. The
   * transport checks the key here only for a message that is sent later, when no caller can see a
   * refusal. A direct send refuses the key itself, which spares the other messages of its batch.
   */
  #checkKeyAndHeaders(queue: string, outgoing: Publishable, isStored: boolean): void {
    assertKeyAndHeadersFit(outgoing);
    const { headers, delayMs, cancelId } = outgoing;
    const isSentLater = isStored || delayMs !== undefined || cancelId !== undefined;
    const key = isSentLater ? outgoing.key : undefined;
    if (headers === undefined && key === undefined) return;
    this.#env.transport.checkHeaders?.(queue, headers ?? {}, key);
  }

  /** Like `checkNew`, but the error names the index of the message. */
  checkAllNew(messages: readonly Prepared[]): readonly Prepared[] {
    return messages.map((message, index) => {
      try {
        return this.checkNew(message);
      } catch (error) {
        return rethrowWithIndex(index)(error);
      }
    });
  }

  /** Checks bytes that are published without an envelope, and returns a copy to send. */
  prepareRaw(queue: string, body: Uint8Array, options: PublishRawOptions): Publishable {
    plainName("queue", queue);
    if (!isBytes(body)) refuseOption("body", body, "a Uint8Array");
    assertNameFits("queue name", queue);
    assertNoTimestamp(options, this.#env.clock);
    const outgoing = this.#createOutgoing(queue, copyBytes(body), options);
    this.#checkKeyAndHeaders(queue, outgoing, false);
    return outgoing;
  }

  /** Returns a message as the plugins have left it, and applies `checkNew` to it. */
  prepareAfterPlugins(message: PublishMessage, store?: StoreTraits): Prepared {
    return this.checkNew(
      message.toPrepared(this.#createOutgoing.bind(this), this.#warnings.warnNotPortable),
      store,
    );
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

  /** Prepares a message that was encoded earlier, such as an outbox row, or returns its failure. */
  prepareStored(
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
}

/** `slice` would not do here, because on Node's `Buffer` it shares the memory. */
function copyBytes(bytes: Uint8Array): Uint8Array {
  return new Uint8Array(bytes);
}
