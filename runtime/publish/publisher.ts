/**
 * The way of a message to the broker: validate, make, encode, publish, wait for the confirmation.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import type { Clock } from "../../core/clock.ts";
import { EncodeMemo, encodeNew } from "../../core/encode.ts";
import { BabelQueueError, PublishManyError, type PublishResult } from "../../core/errors.ts";
import { sanitizeHeaders } from "../../core/headers.ts";
import { type NotPortable, warnOnceEach } from "../../core/portable.ts";
import { asError, codeOf } from "../../core/thrown.ts";
import { checkOptions, plainName, refuseOption, text } from "../../internal/util/option_checks.ts";
import { assertCanDelay, cancelableRefusal } from "../../transports/kit/rules.ts";
import type { Deadlines } from "../../internal/util/deadlines.ts";
import { firstOf, promiseOf, sleep } from "../../internal/util/time_outs.ts";
import type { Outgoing, PublishOutcome, Transport } from "../../transports/kit/transport.ts";
import type { Connection } from "../connection/connection.ts";
import type { CompanionSlot, Publishable } from "../delivery/companion_link.ts";
import type { EventHub } from "../api/events.ts";
import type { EncodedMessage } from "../api/internals.ts";
import { isDefinition, type MessageDefinition, queueOf, validate } from "../api/message.ts";
import { activeOf, type PayloadCheck, type Plugin } from "../api/plugin.ts";
import { PublishWait } from "./publish_deadline.ts";
import {
  asPublishError,
  namingItem,
  reportFailures,
  reportThrown,
  throwUnlessConfirmed,
  unconfirmedError,
} from "./publish_errors.ts";
import {
  anything,
  delayOf,
  type MessageOptions,
  PUBLISH_CHECKS,
  type PublishItem,
  type PublishOptions,
  type PublishRawOptions,
  RAW_CHECKS,
  SEND_CHECKS,
  type SendOptions,
} from "../api/publish_options.ts";
import {
  checkPayload,
  type Encoded,
  type Prepared,
  publishAll,
  PublishMessage,
  type PublishPlugin,
} from "./publish_plugins.ts";
import { survivesJson, validateJsonForm } from "./json_form.ts";

const ITEM_CHECKS = { ...PUBLISH_CHECKS, message: anything, data: anything };

const DEFAULT_TIMEOUT_MS = 30_000;

/** The longest wait of a close for the publishes under way, in milliseconds. */
const MAX_FINISH_MS = 5_000;

type Write = (message: EncodedMessage) => Promise<void | "unsent" | "send">;

/** The parts of its client that a publisher uses. */
export interface PublisherEnvironment {
  readonly transport: Transport;
  readonly connection: Connection;
  readonly clock: Clock;
  readonly deadlines: Deadlines;
  readonly queue: string;
  readonly hub: EventHub;
  readonly companion: CompanionSlot | undefined;
}

/** Publishes, within a deadline, on a connection that it opens when needed. */
export class Publisher {
  readonly #env: PublisherEnvironment;
  readonly #memo: EncodeMemo = new EncodeMemo();
  /** The end of the wait of each publish under way. */
  readonly #underWay: Set<PublishWait> = new Set();
  /** Those for which `finish` waits. Later ones do not count, or a busy publisher would never let it end. */
  #finishing: { readonly awaited: Set<PublishWait>; resolve(): void } | undefined;
  /** Replaced as a whole when one is added. */
  #plugins: readonly PublishPlugin[] = [];
  /** Replaced as a whole when one is added. */
  #checks: readonly PayloadCheck[] = [];
  /** Includes those that take no part in a publish. */
  readonly #allPlugins: Plugin[] = [];
  readonly #notPortable: NotPortable = warnOnceEach((message) =>
    this.#env.hub.emit({ level: "warn", type: "warning", code: "notPortable", message })
  );
  #warnedOfKey = false;
  #warnedOfItem = false;

  constructor(env: PublisherEnvironment) {
    this.#env = env;
  }

  /** Adds a plug-in, inside of those that are there. */
  use(plugin: Plugin): void {
    const { check, publish } = plugin;
    this.#allPlugins.push(plugin);
    if (publish) this.#plugins = [...this.#plugins, plugin as PublishPlugin];
    if (check) this.#checks = [...this.#checks, check.bind(plugin)];
  }

  /**
   * One message; the result is its `meta.id`.
   *
   * @param write Takes the place of the transport.
   */
  async publish(
    message: string | MessageDefinition<unknown, unknown>,
    data: unknown,
    given: PublishOptions = {},
    write?: Write,
    createdAtMs?: number,
  ): Promise<string> {
    const checked = checkOptions(given, PUBLISH_CHECKS);
    const options = createdAtMs === undefined ? checked : { ...checked, createdAtMs };
    if (write && options.cancelable) {
      refuseOption("cancelable", true, "false for a message that is stored first, as in an outbox");
    }
    const wait = this.#begin(options);
    try {
      const plugins = activeOf(this.#plugins);
      const prepared = this.#prepare(message, data, options, wait);
      // Without a needless wait, `write` runs inside a caller's synchronous transaction.
      const encoded = prepared instanceof Promise ? await prepared : prepared;
      if (write || plugins.length > 0) {
        const [result] = await this.#through(plugins, [encoded], wait, write);
        if (result!.status !== "confirmed") throw result!.error;
        return result!.id;
      }
      const { queue, outgoing, id } = encoded;
      const outcomes = await this.#send(queue, [outgoing], wait);
      throwUnlessConfirmed(outcomes[0]!, queue);
      return id;
    } catch (error) {
      this.#failedEarly([{ ...options, message }], error, wait);
      throw error;
    } finally {
      this.#end(wait);
    }
  }

  /** Any bytes, as they are. */
  async publishRaw(
    queue: string,
    body: Uint8Array,
    given: PublishRawOptions = {},
  ): Promise<void> {
    const options = checkOptions(given, RAW_CHECKS);
    plainName("queue", queue);
    if (!isBytes(body)) refuseOption("body", body, "a Uint8Array");
    const outgoing = this.#outgoing(queue, copied(body), options);
    const wait = this.#begin(options);
    try {
      const outcomes = await this.#send(queue, [outgoing], wait);
      throwUnlessConfirmed(outcomes[0]!, queue);
    } finally {
      this.#end(wait);
    }
  }

  /** Many messages; nothing is sent unless every one is valid. In order within a queue. */
  async publishMany(
    given: readonly PublishItem<unknown>[],
    givenOptions: SendOptions = {},
  ): Promise<string[]> {
    const options = checkOptions(givenOptions, SEND_CHECKS);
    if (!Array.isArray(given)) refuseOption("items", given, "an array");
    const items = Array.from(
      given as readonly PublishItem<unknown>[],
      (item, index) => checkOptions(item, ITEM_CHECKS, `items[${index}].`),
    );
    this.#warnOfItems(items, options);
    const wait = this.#begin(options);
    try {
      const plugins = activeOf(this.#plugins);
      const prepared: Encoded[] = [];
      for (const one of this.#prepareAll(items, wait)) {
        prepared.push(one instanceof Promise ? await one.catch(namingItem(prepared.length)) : one);
      }
      const results = plugins.length > 0
        ? await this.#through(plugins, prepared, wait)
        : await this.#sendAll(prepared, wait);
      if (results.some((result) => result.status !== "confirmed")) {
        throw new PublishManyError(results);
      }
      return results.map((result) => result.id);
    } catch (error) {
      this.#failedEarly(items, error, wait);
      throw error;
    } finally {
      this.#end(wait);
    }
  }

  /** Publishes encoded messages and returns the outcome of each, also of one that cannot be sent. */
  async sendEncoded(
    messages: readonly EncodedMessage[],
    given: SendOptions = {},
  ): Promise<readonly PublishResult[]> {
    const wait = this.#begin(checkOptions(given, SEND_CHECKS));
    try {
      const prepared = messages.map((message) => this.#ready(message));
      const sendable = prepared.filter((one) => "outgoing" in one);
      const sent = (await this.#sendChecked(sendable, wait)).values();
      return prepared.map((one) => "outgoing" in one ? sent.next().value! : one);
    } finally {
      this.#end(wait);
    }
  }

  #ready({ queue, id, body, record, ...options }: EncodedMessage): Prepared | PublishResult {
    try {
      // A stored message goes to its queue, whatever the name is.
      text("queue", queue);
      const outgoing = this.#outgoing(queue, body, checkOptions(options, RAW_CHECKS));
      return { queue, id, outgoing: record === undefined ? outgoing : { ...outgoing, ...record } };
    } catch (error) {
      return { id, status: "failed", error: asError(error) };
    }
  }

  /**
   * Runs the plug-ins until the publish is aborted. After that only the result of the sending counts.
   */
  #through(
    plugins: readonly PublishPlugin[],
    encoded: readonly Encoded[],
    wait: PublishWait,
    write?: Write,
  ): Promise<readonly PublishResult[]> {
    let sending: Promise<readonly PublishResult[]> | undefined;
    const whole = publishAll(
      plugins,
      encoded.map((one) => new PublishMessage(one, wait.calledOff)),
      (message) => message.ready(this.#outgoing.bind(this), this.#notPortable),
      (ready) =>
        sending = write
          ? this.#written(ready[0]!, encoded[0]!, write, wait)
          : this.#sendChecked(ready, wait),
    );
    const late = (): Promise<readonly PublishResult[]> =>
      sending ?? Promise.reject(wait.notSent(encoded[0]?.queue ?? this.#env.queue));
    return new Promise((resolve, reject) => {
      whole.then(resolve, reject);
      wait.whenCalledOff(() => void late().then(resolve, reject));
    });
  }

  async #written(
    prepared: Prepared,
    encoded: Encoded,
    write: Write,
    wait: PublishWait,
  ): Promise<readonly PublishResult[]> {
    const { queue, id, outgoing } = prepared;
    const answer = await write({ queue, id, ...outgoing });
    if (answer === "send") return await this.#sendChecked([prepared], wait);
    encoded.isUnsent = answer === "unsent";
    return [{ id, status: "confirmed" }];
  }

  /** As `#sendAll`; the errors are those that a single publish throws. */
  async #sendChecked(
    prepared: readonly Prepared[],
    wait: PublishWait,
  ): Promise<readonly PublishResult[]> {
    const results = await this.#sendAll(prepared, wait);
    return results.map((result, index) => {
      if (result.status === "confirmed") return result;
      return { ...result, error: unconfirmedError(result, prepared[index]!.queue) };
    });
  }

  async #sendAll(
    prepared: readonly Prepared[],
    wait: PublishWait,
  ): Promise<readonly PublishResult[]> {
    const queues = Map.groupBy(prepared.keys(), (index) => prepared[index]!.queue);
    const results: PublishResult[] = new Array(prepared.length);
    await Promise.all([...queues].map(async ([queue, indexes]) => {
      const outcomes = await this.#send(queue, indexes.map((i) => prepared[i]!.outgoing), wait);
      indexes.forEach((index, at) => {
        results[index] = { id: prepared[index]!.id, ...outcomes[at]! };
      });
    }));
    return results;
  }

  /**
   * Waits for the publishes under way, unless the broker is known to be down. Their plug-ins may still publish.
   *
   * @param leftMs The time of the close. Half of it is kept for disconnecting.
   * @param force Ends the wait.
   * @returns Undefined when there is nothing to wait for.
   */
  finish(leftMs: number, force?: AbortSignal): Promise<unknown> | undefined {
    const { clock, connection } = this.#env;
    const { promise, resolve } = Promise.withResolvers<void>();
    this.#finishing = { awaited: new Set(this.#underWay), resolve };
    if (this.#underWay.size === 0 || leftMs <= 0) return undefined;
    return sleep(
      clock,
      Math.min(MAX_FINISH_MS, leftMs / 2),
      firstOf(Promise.race([promise, connection.down]), force, () => {}),
    );
  }

  /** Ends every publish under way; what was sent and is not confirmed stays uncertain. */
  close(): void {
    for (const wait of this.#underWay) wait.close();
  }

  /** Encodes messages in the call itself, so that nothing the caller changes later can reach them, up to the first that cannot be sent. */
  #prepareAll(
    items: readonly PublishItem<unknown>[],
    wait: PublishWait,
  ): readonly (Encoded | Promise<Encoded>)[] {
    const prepared: (Encoded | Promise<Encoded>)[] = [];
    for (const item of items) {
      try {
        prepared.push(this.#prepare(item.message, item.data, item, wait));
      } catch (error) {
        // An earlier one may still be refused by its schema, and that error comes first.
        prepared.push(Promise.reject(error));
        break;
      }
    }
    // Only the first refusal is heard.
    for (const one of prepared) if (one instanceof Promise) one.catch(() => {});
    return prepared;
  }

  #prepare(
    message: string | MessageDefinition<unknown, unknown>,
    data: unknown,
    options: MessageOptions,
    wait: PublishWait,
  ): Encoded | Promise<Encoded> {
    const queue = options.queue ?? queueOf(message) ?? this.#env.queue;
    if (typeof message === "string" && this.#checks.length === 0) {
      return this.#encode(message, data, queue, options);
    }
    if (typeof message === "string" || isDefinition(message)) {
      return this.#prepareChecked(message, data, queue, options, wait);
    }
    throw new BabelQueueError(
      "invalid_envelope",
      `Cannot publish to '${queue}': the message is neither a URN nor a definition`,
    );
  }

  /**
   * Waits for the schema and the checks of the plug-ins. A schema's error has priority over the
   * codec's.
   */
  async #prepareChecked(
    message: string | MessageDefinition<unknown, unknown>,
    data: unknown,
    queue: string,
    options: MessageOptions,
    wait: PublishWait,
  ): Promise<Encoded> {
    const checks = this.#checks;
    const urn = typeof message === "string" ? message : message.urn;
    const encoded = promiseOf(() => Promise.resolve(this.#encode(urn, data, queue, options)));
    const agreed = wait.before(async () => {
      if (typeof message !== "string") {
        const survives = survivesJson(data);
        await validate(message, data);
        if (!survives) await validateJsonForm(message, (await encoded).outgoing.body);
      }
      if (checks.length > 0) await checkPayload(checks, await encoded);
    }, queue);
    await Promise.allSettled([agreed, encoded]);
    await agreed;
    const ready = await encoded;
    if (typeof message !== "string") {
      ready.origin = { definition: message, plugins: this.#allPlugins };
    }
    return ready;
  }

  #encode(
    urn: string,
    data: unknown,
    queue: string,
    options: MessageOptions & { readonly createdAtMs?: number },
  ): Encoded {
    const { createdAtMs = this.#env.clock.now() } = options;
    const { body, id, traceId } = encodeNew(urn, data as object, {
      queue,
      nowMs: createdAtMs,
      memo: this.#memo,
      notPortable: this.#notPortable,
      messageId: options.messageId,
      traceId: options.traceId,
      meta: options.meta,
    });
    if (options.cancelable && !this.#env.companion) {
      throw cancelableRefusal(queue, this.#env.transport);
    }
    const outgoing: Publishable = {
      ...this.#outgoing(queue, body, options),
      canonical: true,
      ...(options.cancelable && { cancelId: id }),
    };
    return { queue, outgoing, id, urn, traceId, createdAtMs, options };
  }

  #outgoing(queue: string, body: Uint8Array, options: PublishRawOptions): Publishable {
    const { key, headers, at } = options;
    const delayMs = delayOf(options, this.#env.clock);
    if (delayMs > 0 && !this.#env.companion) {
      assertCanDelay(queue, delayMs, this.#env.transport);
    }
    return {
      body,
      ...(key === undefined ? {} : { key: isBytes(key) ? copied(key) : key }),
      ...(delayMs > 0 ? { delayMs } : {}),
      ...(at && this.#env.companion && { dueAtMs: at.getTime() }),
      ...(headers === undefined ? {} : { headers: sanitizeHeaders(headers) }),
    };
  }

  /** A failed message does not cause a rejection; its outcome reports the failure. */
  async #send(
    queue: string,
    messages: readonly Publishable[],
    wait: PublishWait,
  ): Promise<readonly PublishOutcome[]> {
    const { connection, transport, hub } = this.#env;
    const signal = wait.calledOff;
    wait.hasReachedSending = true;
    let sent = false;
    let outcomes: readonly PublishOutcome[];
    try {
      if (signal.aborted) throw wait.notSent(queue);
      if (!connection.opened) await connection.ready(signal);
      const companion = this.#env.companion &&
        (this.#env.companion.link ?? await this.#env.companion.ready);
      connection.refuseClosed();
      if (signal.aborted) throw wait.notSent(queue);
      if (!transport.capabilities.keys) this.#warnOfKey(queue, messages);
      sent = true;
      outcomes = await wait.sending(
        () =>
          companion?.publish(queue, messages, signal) ??
            transport.publish(queue, messages, { signal }),
        queue,
      );
    } catch (error) {
      const outcome: PublishOutcome = sent && codeOf(error) === "publish_uncertain"
        ? { status: "uncertain", error: asError(error) }
        : { status: "failed", error: asPublishError(error, queue) };
      outcomes = messages.map(() => outcome);
    }
    // A publish that has ended while a plug-in held it is reported already.
    if (!wait.isCancelled && this.#underWay.has(wait)) reportFailures(hub, queue, outcomes);
    if (outcomes[0]?.status === "failed") await connection.yieldAfterFailure.ifOverdue();
    return outcomes;
  }

  /** Reports a failure before the sending: in a plug-in, or in the store that takes the place of the transport. */
  #failedEarly(
    items: readonly Pick<PublishItem<unknown>, "message" | "queue">[],
    error: unknown,
    wait: PublishWait,
  ): void {
    if (wait.hasReachedSending || wait.isCancelled) return;
    const { hub, queue: byDefault } = this.#env;
    const queues = Map.groupBy(items, (item) => item.queue ?? queueOf(item.message) ?? byDefault);
    for (const [queue, { length }] of queues) reportThrown(hub, queue, error, length);
  }

  /** Warns once. A refusal would stop programs that spread shared options into their items. */
  #warnOfItems(items: readonly PublishOptions[], ofCall: SendOptions): void {
    const name = !this.#warnedOfItem &&
      (["signal", "timeoutMs"] as const).find((name) =>
        items.some((item) => item[name] !== undefined && item[name] !== ofCall[name])
      );
    if (!name) return;
    this.#warnedOfItem = true;
    const message = `'${name}' of an item of publishMany has no effect, because the items are ` +
      "sent together; pass it in the second argument";
    this.#env.hub.emit({ level: "warn", type: "warning", code: "optionIgnored", message });
  }

  /** Warns once. The key of an outbox row has done its work in the relay, so only a new message counts. */
  #warnOfKey(queue: string, messages: readonly Outgoing[]): void {
    if (this.#warnedOfKey || !messages.some(({ key, canonical }) => key && canonical)) return;
    this.#warnedOfKey = true;
    const message =
      `the key of a message to '${queue}' was dropped: '${this.#env.transport.name}' ` +
      "has no keys; a worker can take one from the data with `concurrency.key`";
    this.#env.hub.emit({ level: "warn", type: "warning", code: "keyDropped", message });
  }

  /** Begins the time of a whole publish, preparation included. */
  #begin({ timeoutMs = DEFAULT_TIMEOUT_MS, signal }: SendOptions): PublishWait {
    this.#env.connection.refuseClosed(this.#finishing?.awaited.size === 0);
    const wait = new PublishWait(this.#env.clock, this.#env.deadlines, timeoutMs, signal);
    this.#underWay.add(wait);
    return wait;
  }

  #end(wait: PublishWait): void {
    this.#underWay.delete(wait);
    wait.end();
    const finishing = this.#finishing;
    if (finishing?.awaited.delete(wait) && finishing.awaited.size === 0) finishing.resolve();
  }
}

/** A copy of its own, of a subclass too whose `slice` shares the memory. */
function copied(bytes: Uint8Array): Uint8Array {
  return new Uint8Array(bytes);
}
