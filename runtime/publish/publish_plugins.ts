/**
 * Runs the messages of one publish call through the plugins, for `Publisher`.
 *
 * Each message goes through the plugin chain separately, and then waits at a `Barrier`. When all
 * have arrived, they are sent together. If a plugin rejects one before that, none is sent.
 *
 * @module
 */

import { trimAscii } from "../../core/blank.ts";
import { BIGINT_MARK, CORE_META } from "../../core/contract.ts";
import { encodeHead, encodeNew } from "../../core/encode.ts";
import type { JsonObject } from "../../core/envelope.ts";
import { BabelQueueError, type PublishResult } from "../../core/errors.ts";
import { validateBody } from "../../core/reading.ts";
import { encodeUtf8 } from "../../core/text.ts";
import { asError, codeOf, messageOf } from "../../core/thrown.ts";
import { checkOptions } from "../../internal/util/option_checks.ts";
import {
  type PayloadCheck,
  type Plugin,
  type PublishChange,
  type PublishContext,
  runLayers,
} from "../api/plugin.ts";
import type { MessageOrigin } from "../api/marks.ts";
import { acceptAnyValue, type MessageOptions, PUBLISH_CHECKS } from "../api/publish_options.ts";
import { mayHoldLongInteger, parseExactly } from "../../core/numbers.ts";
import type { PortabilityFaultListener } from "../../core/portable.ts";
import type { Publishable } from "../delivery/companion_link.ts";
import { BodyChange, decodeData, type EditableBody } from "./body_change.ts";
import { assertNameFits } from "./input_limits.ts";
import type { Outgoing } from "../../transports/kit/transport.ts";

const CHANGE_CHECKS = {
  queue: PUBLISH_CHECKS.queue,
  traceId: PUBLISH_CHECKS.traceId,
  meta: PUBLISH_CHECKS.meta,
  headers: PUBLISH_CHECKS.headers,
  key: PUBLISH_CHECKS.key,
  delayMs: PUBLISH_CHECKS.delayMs,
  data: acceptAnyValue,
};

export type PublishPlugin = Plugin & Required<Pick<Plugin, "publish">>;

export interface Prepared {
  readonly queue: string;
  readonly outgoing: Publishable;
  readonly id: string;
  /** True if the encoder saw a lone surrogate. A plugin may have encrypted it since. */
  readonly mayHaveLoneSurrogate?: boolean;
}

/** A newly encoded message, with the inputs needed to encode it again. */
export interface Encoded extends Prepared {
  readonly urn: string;
  readonly traceId: string;
  /** `meta.created_at`. */
  readonly createdAtMs: number;
  /** True if the body has `meta.bq_bigint`; see `BIGINT_MARK`. */
  readonly hasBigintMark: boolean;
  readonly options: MessageOptions;
  /** True if a store found that no message was needed. See {@linkcode PublishContext.unsent}. */
  isUnsent?: boolean;
  /** The message's definition and the client's plugins. Set before the plugins run. */
  origin?: MessageOrigin;
}

const NO_HEADERS: Readonly<Record<string, string>> = Object.freeze(Object.create(null));
const NO_META: Readonly<Record<string, unknown>> = Object.freeze({});

/**
 * The parts of a body that have been decoded, each on first use. A message's contexts share them,
 * as a plugin may mutate them.
 */
interface DecodedParts {
  /** The body to decode and send instead of the original one, after a `BodyChange`. */
  readonly editedBody?: Uint8Array;
  data?: JsonObject;
  meta?: Readonly<Record<string, unknown>>;
}

/** The {@linkcode PublishContext} that a plugin sees: a message plus the changes made so far. */
export class PublishMessage implements PublishContext {
  readonly signal: AbortSignal;
  readonly #encoded: Encoded;
  readonly #changes: PublishChange;
  readonly #payloadCache: DecodedParts;

  constructor(
    encoded: Encoded,
    signal: AbortSignal,
    changes: PublishChange = {},
    payloadCache: DecodedParts = {},
  ) {
    this.#encoded = encoded;
    this.signal = signal;
    this.#changes = changes;
    this.#payloadCache = payloadCache;
  }

  get urn(): string {
    return trimAscii(this.#encoded.urn);
  }
  get messageId(): string {
    return this.#encoded.id;
  }
  get queue(): string {
    return this.#changes.queue ?? this.#encoded.queue;
  }
  get traceId(): string {
    return this.#changes.traceId ?? this.#encoded.traceId;
  }
  get meta(): Readonly<Record<string, unknown>> {
    return this.#changes.meta ?? (this.#payloadCache.meta ??= decodeExtensions(this.#encoded));
  }
  get headers(): Readonly<Record<string, string>> {
    return this.#changes.headers ?? this.#encoded.outgoing.headers ?? NO_HEADERS;
  }
  get key(): string | Uint8Array | null | undefined {
    return "key" in this.#changes ? this.#changes.key : this.#encoded.outgoing.key;
  }
  get delayMs(): number {
    return this.#changes.delayMs ?? this.#encoded.outgoing.delayMs ?? 0;
  }
  get unsent(): boolean {
    return this.#encoded.isUnsent === true;
  }
  /** Read by the `gdpr` plugin. Not part of the public context. */
  get "~origin"(): MessageOrigin | undefined {
    return this.#encoded.origin;
  }
  get data(): JsonObject {
    return this.#changes.data ?? (this.#payloadCache.data ??= decodeData(this.#body));
  }
  get #body(): Uint8Array {
    return this.#payloadCache.editedBody ?? this.#encoded.outgoing.body;
  }
  /** True if a plugin changed the body, or read `data` and so may have mutated it. */
  get #mustReencode(): boolean {
    return this.#payloadCache.data !== undefined ||
      BODY_FIELDS.some((name) => this.#changes[name] !== undefined);
  }

  /**
   * Returns the body, unless it may be out of date. Called by the `gdpr` plugin, and not part of the
   * public context.
   *
   * @param context The caller's context. A proxy of this one gets no body, as it may show other data.
   */
  "~editableBody"(context: PublishContext): EditableBody | undefined {
    if (context !== this || !(#encoded in context) || this.#mustReencode) return undefined;
    if ((this.#payloadCache.meta ?? NO_META) !== NO_META) return undefined;
    return { bytes: this.#body, toChange: (editedBytes) => new BodyChange(this, editedBytes) };
  }

  with(changes: PublishChange = {}): PublishMessage {
    const editedBody = changes instanceof BodyChange ? changes.bodyFor(this) : undefined;
    if (editedBody) {
      return new PublishMessage(this.#encoded, this.signal, this.#changes, { editedBody });
    }
    const checkedChanges = checkOptions(changes, CHANGE_CHECKS);
    assertNameFits("queue name", checkedChanges.queue);
    assertNameFits("trace id", checkedChanges.traceId);
    const mergedChanges = { ...this.#changes, ...checkedChanges };
    return new PublishMessage(this.#encoded, this.signal, mergedChanges, this.#payloadCache);
  }

  /**
   * Returns the message as the plugins left it. It is encoded again, with the same ids and time, if
   * a plugin changed the body, or read `data` and so may have mutated it.
   *
   * @param createOutgoing Builds the object that is passed to the transport.
   * @param warnNotPortable Warns of data that another SDK may be unable to read.
   */
  toPrepared(
    createOutgoing: (queue: string, body: Uint8Array, options: MessageOptions) => Outgoing,
    warnNotPortable: PortabilityFaultListener,
  ): Prepared {
    const { key, delayMs, headers, queue, traceId } = this;
    const { id, urn, createdAtMs, hasBigintMark, outgoing: originalOutgoing } = this.#encoded;
    const reusedBody = this.#mustReencode
      ? undefined
      : withTraceId(this.#body, this.#encoded, traceId);
    const reused = reusedBody &&
      { body: reusedBody, hasLoneSurrogate: this.#encoded.mayHaveLoneSurrogate === true };
    const { body, hasLoneSurrogate } = reused ?? encodeNew(urn, this.data, {
      queue,
      nowMs: createdAtMs,
      traceId,
      meta: this.meta,
      messageId: id,
      notPortable: warnNotPortable,
      // Plugins see every long integer as a `bigint`, even one that was published as a number, so
      // `data` cannot tell whether the body needs the mark. Keep the original body's choice. If that
      // body had no long integer, leave it to the encoder, which marks a `bigint` that a plugin added.
      hasBigintMark: mayHoldLongInteger(originalOutgoing.body) ? hasBigintMark : undefined,
    });
    const options = {
      delayMs,
      ...(headers === NO_HEADERS ? {} : { headers }),
      ...(key === undefined ? {} : { key }),
    };
    const { cancelId, dueAtMs } = originalOutgoing;
    // Keep the absolute due time only if no plugin has changed the delay.
    const timerFields = {
      ...(cancelId !== undefined && { cancelId }),
      ...(dueAtMs !== undefined && this.#changes.delayMs === undefined && { dueAtMs }),
    };
    // `canonical` tells the transport that the body has the standard layout.
    return {
      queue,
      id,
      outgoing: { ...createOutgoing(queue, body, options), canonical: true, ...timerFields },
      mayHaveLoneSurrogate: hasLoneSurrogate,
    };
  }
}

/** Decodes a copy of the payload, so that the caller's later changes to its object are not seen. */
export function decodePayload({ outgoing }: Encoded): JsonObject {
  return decodeData(outgoing.body);
}

/** Decodes the extension fields of `meta`, for the same reason. */
function decodeExtensions(
  { outgoing, options, hasBigintMark }: Encoded,
): Readonly<Record<string, unknown>> {
  if (options.meta === undefined) return NO_META;
  // `validateBody` keeps long integers exact only in `data`.
  const { meta } = mayHoldLongInteger(outgoing.body)
    ? parseExactly(new TextDecoder().decode(outgoing.body), !hasBigintMark) as { meta: JsonObject }
    : validateBody(outgoing.body);
  return Object.fromEntries(
    Object.entries(meta).filter(([name]) => name !== BIGINT_MARK && !CORE_META.includes(name)),
  );
}

/** Matches a trace id that has the length of a UUID and needs no escaping in JSON. */
const UUID_LIKE = /^[0-9a-f-]{36}$/;

/**
 * Returns the body with a new trace id, or undefined if it must be encoded again. Tracing replaces
 * the trace id of nearly every message, so this overwrites the bytes without decoding the data.
 * `encodeHead` is the envelope's text up to the trace id.
 */
function withTraceId(
  originalBody: Uint8Array,
  { urn, traceId }: Encoded,
  newTraceId: string,
): Uint8Array | undefined {
  if (newTraceId === traceId) return originalBody;
  if (!UUID_LIKE.test(traceId) || !UUID_LIKE.test(newTraceId)) return undefined;
  const body = originalBody.slice();
  body.set(encodeUtf8(encodeHead(urn) + newTraceId));
  return body;
}

/**
 * Runs the plugins' checks on the payload, as decoded from the body.
 *
 * @param copy The result of `copyAsParsed`, if the body was encoded from that.
 */
export async function checkPayload(
  checks: readonly PayloadCheck[],
  encoded: Encoded,
  copy: JsonObject | undefined,
): Promise<void> {
  const data = copy ?? decodePayload(encoded);
  for (const check of checks) await check(trimAscii(encoded.urn), data);
}

/** The changeable fields that are part of the body, other than the trace id. */
const BODY_FIELDS: readonly (keyof PublishChange)[] = ["data", "meta", "queue"];

/**
 * Publishes messages through plugins.
 *
 * @param plugins The plugins, outermost first.
 * @param prepare Converts a message for sending. Throws if it cannot be sent.
 * @param send Sends the messages that passed the plugins, in their original order, and returns a
 *   result for each. Called at most once.
 * @returns Each message's result, as the plugins reported it.
 * @throws the first error thrown before a message reached the barrier. Nothing is sent then.
 */
export async function publishAll(
  plugins: readonly PublishPlugin[],
  messages: readonly PublishMessage[],
  prepare: (message: PublishMessage) => Prepared,
  send: (batch: readonly Prepared[]) => Promise<readonly PublishResult[]>,
): Promise<readonly PublishResult[]> {
  const layers = plugins.map((plugin) => plugin.publish.bind(plugin));
  const barrier = new Barrier(messages.length, send);
  const pendingResults = messages.map(async (message, index): Promise<PublishResult> => {
    try {
      const id = await runLayers(
        layers,
        message,
        (context, changes: PublishChange) => context.with(changes),
        (context) => barrier.pass(index, prepare(context)),
      );
      // A returned function most likely means that a plugin wrote `next` instead of `next()`.
      if (typeof id === "function" && barrier.awaits(index)) {
        const text = `Cannot publish '${message.urn}': a plugin returned 'next' without calling it`;
        throw new BabelQueueError("invalid_option", text);
      }
      barrier.skip(index);
      return { id: typeof id === "string" ? id : message.messageId, status: "confirmed" };
    } catch (error) {
      barrier.refuse(index, error);
      const status = codeOf(error) === "publish_uncertain" ? "uncertain" : "failed";
      return { id: message.messageId, status, error: asError(error) };
    }
  });
  const results = await Promise.all(pendingResults);
  barrier.throwRefusal();
  return results;
}

/**
 * Holds messages back until each has _arrived_ (passed all plugins) or been _skipped_ (a plugin
 * returned without calling `next`), and then sends the arrivals. If a message is _refused_ (it
 * throws before arriving), nothing is sent. A message is identified by its index in the call.
 */
class Barrier {
  readonly #send: (prepared: readonly Prepared[]) => Promise<readonly PublishResult[]>;
  readonly #arrivalsByIndex: Map<number, Prepared> = new Map();
  readonly #awaitedIndexes: Set<number>;
  readonly #results: PromiseWithResolvers<ReadonlyMap<number, PublishResult>> = Promise
    .withResolvers();
  #isRefused = false;
  #refusalError: unknown;

  constructor(
    count: number,
    send: (prepared: readonly Prepared[]) => Promise<readonly PublishResult[]>,
  ) {
    this.#awaitedIndexes = new Set(Array(count).keys());
    this.#send = send;
    // A refusal rejects this promise even if no message is waiting on it.
    this.#results.promise.catch(() => {});
  }

  /** Waits for the other messages and then for the send. Returns the id, or throws the failure. */
  async pass(index: number, prepared: Prepared): Promise<string> {
    this.#arrivalsByIndex.set(index, prepared);
    this.#stopAwaiting(index);
    const result = (await this.#results.promise).get(index)!;
    if (result.status === "confirmed") return result.id;
    throw result.error;
  }

  awaits(index: number): boolean {
    return this.#awaitedIndexes.has(index);
  }

  /** Stops waiting for a message whose plugins have returned. No effect if it has arrived. */
  skip(index: number): void {
    this.#stopAwaiting(index);
  }

  /** Fails the whole call if this message had not arrived yet. Only the first error is kept. */
  refuse(index: number, error: unknown): void {
    if (!this.#awaitedIndexes.has(index) || this.#isRefused) return;
    this.#isRefused = true;
    this.#refusalError = error;
    this.#results.reject(
      new BabelQueueError(
        "publish_failed",
        `Cannot publish: another message in the same call was rejected: ${messageOf(error)}`,
        { cause: error },
      ),
    );
  }

  throwRefusal(): void {
    if (this.#isRefused) throw this.#refusalError;
  }

  /** Stops waiting for one message, and sends the arrivals if it was the last. */
  #stopAwaiting(index: number): void {
    const wasAwaited = this.#awaitedIndexes.delete(index);
    if (!wasAwaited || this.#awaitedIndexes.size > 0 || this.#isRefused) return;
    const indexes = [...this.#arrivalsByIndex.keys()].sort((a, b) => a - b);
    const batch = indexes.map((i) => this.#arrivalsByIndex.get(i)!);
    const sendResults = batch.length === 0 ? Promise.resolve([]) : this.#send(batch);
    this.#results.resolve(
      sendResults.then((results) => new Map(indexes.map((i, position) => [i, results[position]!]))),
    );
  }
}
