/**
 * The way of messages through the plugins to the broker: each message passes on its own, and nothing is
 * sent before every message of the call has passed.
 *
 * @module
 */

import { trimAscii } from "../../core/blank.ts";
import { encodeNew, headOf } from "../../core/encode.ts";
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
  type PublishOrigin,
  runLayers,
} from "../api/plugin.ts";
import { anything, type MessageOptions, PUBLISH_CHECKS } from "../api/publish_options.ts";
import type { NotPortable } from "../../core/portable.ts";
import type { Publishable } from "../delivery/companion_link.ts";
import type { Outgoing } from "../../transports/kit/transport.ts";

/** One check for each member that a plugin may change. */
const CHANGE_CHECKS = {
  queue: PUBLISH_CHECKS.queue,
  traceId: PUBLISH_CHECKS.traceId,
  meta: PUBLISH_CHECKS.meta,
  headers: PUBLISH_CHECKS.headers,
  key: PUBLISH_CHECKS.key,
  delayMs: PUBLISH_CHECKS.delayMs,
  data: anything,
};

/** A plugin that stands around publishes. */
export type PublishPlugin = Plugin & Required<Pick<Plugin, "publish">>;

/** A message that is ready to be sent. */
export interface Prepared {
  readonly queue: string;
  readonly outgoing: Publishable;
  readonly id: string;
}

/** A message as it was encoded in the call that publishes it. */
export interface Encoded extends Prepared {
  readonly urn: string;
  readonly traceId: string;
  /** `meta.created_at`. */
  readonly createdAtMs: number;
  readonly options: MessageOptions;
  /** As {@linkcode PublishContext.unsent}. */
  isUnsent?: boolean;
  /** Absent for a message that is published by its URN. */
  origin?: PublishOrigin;
}

const NO_HEADERS: Readonly<Record<string, string>> = Object.freeze(Object.create(null));
const NO_META: Readonly<Record<string, unknown>> = Object.freeze({});

/** The {@linkcode PublishContext} of one message. */
export class PublishMessage implements PublishContext {
  readonly signal: AbortSignal;
  readonly #encoded: Encoded;
  readonly #changed: PublishChange;
  /** Shared by all contexts of the message, since a plugin may have changed it in place. */
  readonly #own: { data?: JsonObject };

  constructor(
    encoded: Encoded,
    signal: AbortSignal,
    changed: PublishChange = {},
    own: { data?: JsonObject } = {},
  ) {
    this.#encoded = encoded;
    this.signal = signal;
    this.#changed = changed;
    this.#own = own;
  }

  get urn(): string {
    return trimAscii(this.#encoded.urn);
  }
  get messageId(): string {
    return this.#encoded.id;
  }
  get queue(): string {
    return this.#changed.queue ?? this.#encoded.queue;
  }
  get traceId(): string {
    return this.#changed.traceId ?? this.#encoded.traceId;
  }
  get meta(): Readonly<Record<string, unknown>> {
    return this.#changed.meta ?? this.#encoded.options.meta ?? NO_META;
  }
  get headers(): Readonly<Record<string, string>> {
    return this.#changed.headers ?? this.#encoded.outgoing.headers ?? NO_HEADERS;
  }
  get key(): string | Uint8Array | null | undefined {
    return "key" in this.#changed ? this.#changed.key : this.#encoded.outgoing.key;
  }
  get delayMs(): number {
    return this.#changed.delayMs ?? this.#encoded.outgoing.delayMs ?? 0;
  }
  get unsent(): boolean {
    return this.#encoded.isUnsent === true;
  }
  /** For `gdpr`, and not part of the public context. */
  get "~origin"(): PublishOrigin | undefined {
    return this.#encoded.origin;
  }
  get data(): JsonObject {
    return this.#changed.data ?? (this.#own.data ??= payloadOf(this.#encoded));
  }

  /** The same message with changes. */
  with(changed: PublishChange = {}): PublishMessage {
    const checked = checkOptions(changed, CHANGE_CHECKS);
    const all = { ...this.#changed, ...checked };
    return new PublishMessage(this.#encoded, this.signal, all, this.#own);
  }

  /**
   * The message as the plugins left it. It is encoded again, with the same ids and time, when one of them
   * changed the body, or has looked at the data and may have changed it in place.
   *
   * @param outgoing Makes what a transport is given.
   */
  toPrepared(
    outgoing: (queue: string, body: Uint8Array, options: MessageOptions) => Outgoing,
    notPortable: NotPortable,
  ): Prepared {
    const { key, delayMs, headers, meta, queue, traceId } = this;
    const { id, urn, createdAtMs, outgoing: first } = this.#encoded;
    const { data } = this.#own;
    const changed = data !== undefined ||
      BODY.some((name) => (this.#changed as Record<string, unknown>)[name] !== undefined);
    const kept = changed ? undefined : withTraceId(this.#encoded, traceId);
    const body = kept ?? encodeNew(urn, this.data, {
      queue,
      nowMs: createdAtMs,
      traceId,
      meta,
      messageId: id,
      notPortable,
    }).body;
    const options = {
      delayMs,
      ...(headers === NO_HEADERS ? {} : { headers }),
      ...(key === undefined ? {} : { key }),
    };
    const { cancelId, dueAtMs } = first;
    const timed = {
      ...(cancelId !== undefined && { cancelId }),
      ...(dueAtMs !== undefined && this.#changed.delayMs === undefined && { dueAtMs }),
    };
    return {
      queue,
      id,
      outgoing: { ...outgoing(queue, body, options), canonical: true, ...timed },
    };
  }
}

/** A copy of the payload, from the bytes: whatever the caller changes meanwhile stays outside. */
function payloadOf({ outgoing }: Encoded): JsonObject {
  return validateBody(outgoing.body, { bigint: true }).data as JsonObject;
}

/** A trace id that JSON writes as it is, with the length of a UUID. */
const PLAIN_ID = /^[0-9a-f-]{36}$/;

/**
 * The body with a trace id; undefined when it must be encoded again. Tracing replaces the UUID of nearly every
 * message, which needs no look at the data.
 */
function withTraceId({ outgoing, urn, traceId }: Encoded, next: string): Uint8Array | undefined {
  if (next === traceId) return outgoing.body;
  if (!PLAIN_ID.test(traceId) || !PLAIN_ID.test(next)) return undefined;
  const body = outgoing.body.slice();
  body.set(encodeUtf8(headOf(urn) + next));
  return body;
}

/** Shows a payload to every check, as it was encoded. */
export async function checkPayload(
  checks: readonly PayloadCheck[],
  encoded: Encoded,
): Promise<void> {
  const data = payloadOf(encoded);
  for (const check of checks) await check(trimAscii(encoded.urn), data);
}

/** The members of a change that stand in the body, beside the trace id. */
const BODY: readonly (keyof PublishChange)[] = ["data", "meta", "queue"];

/**
 * Publishes messages through plugins.
 *
 * @param plugins The plugins, the first one outermost.
 * @param messages The messages.
 * @param prepare Makes of a message what is sent; throws when it cannot be sent.
 * @param send Sends all that arrived, in their order, and says what became of each. Called once, or never.
 * @returns What became of each message, by the plugins' word.
 * @throws what the first plugin threw before its message could be sent; nothing was sent then.
 */
export async function publishAll(
  plugins: readonly PublishPlugin[],
  messages: readonly PublishMessage[],
  prepare: (message: PublishMessage) => Prepared,
  send: (prepared: readonly Prepared[]) => Promise<readonly PublishResult[]>,
): Promise<readonly PublishResult[]> {
  const layers = plugins.map((plugin) => plugin.publish.bind(plugin));
  const barrier = new Barrier(messages.length, send);
  const ways = messages.map(async (message, index): Promise<PublishResult> => {
    try {
      const id = await runLayers(
        layers,
        message,
        (at, changed: PublishChange) => at.with(changed),
        (last) => barrier.pass(index, prepare(last)),
      );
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
  const results = await Promise.all(ways);
  barrier.throwRefusal();
  return results;
}

/** Lets messages through when all have come, or none when one is refused. */
class Barrier {
  readonly #send: (prepared: readonly Prepared[]) => Promise<readonly PublishResult[]>;
  readonly #arrived: Map<number, Prepared> = new Map();
  readonly #open: Set<number>;
  readonly #sent: PromiseWithResolvers<ReadonlyMap<number, PublishResult>> = Promise
    .withResolvers();
  #refused = false;
  #refusal: unknown;

  constructor(
    count: number,
    send: (prepared: readonly Prepared[]) => Promise<readonly PublishResult[]>,
  ) {
    this.#open = new Set(Array(count).keys());
    this.#send = send;
    this.#sent.promise.catch(() => {});
  }

  /** Waits for the others and for the broker. */
  async pass(index: number, prepared: Prepared): Promise<string> {
    this.#arrived.set(index, prepared);
    this.#close(index);
    const result = (await this.#sent.promise).get(index)!;
    if (result.status === "confirmed") return result.id;
    throw result.error;
  }

  /** Returns true until a message has arrived or was skipped. */
  awaits(index: number): boolean {
    return this.#open.has(index);
  }

  /** A plugin ended without going on: its message is not sent. */
  skip(index: number): void {
    this.#close(index);
  }

  /** A message failed. When nothing is sent yet, nothing will be. */
  refuse(index: number, error: unknown): void {
    if (!this.#open.has(index) || this.#refused) return;
    this.#refused = true;
    this.#refusal = error;
    this.#sent.reject(
      new BabelQueueError(
        "publish_failed",
        `Cannot publish: another message of the same call was refused: ${messageOf(error)}`,
        { cause: error },
      ),
    );
  }

  throwRefusal(): void {
    if (this.#refused) throw this.#refusal;
  }

  #close(index: number): void {
    if (!this.#open.delete(index) || this.#open.size > 0 || this.#refused) return;
    const indexes = [...this.#arrived.keys()].sort((a, b) => a - b);
    const all = indexes.map((at) => this.#arrived.get(at)!);
    const sending = all.length === 0 ? Promise.resolve([]) : this.#send(all);
    this.#sent.resolve(
      sending.then((results) => new Map(indexes.map((at, place) => [at, results[place]!]))),
    );
  }
}
