/**
 * Decides what counts as a duplicate: the key under which a message is claimed and marked, and the
 * _consumer_ that the mark names.
 *
 * One id can reach different work: another handler, a copy on another queue, or another consumer
 * group. Skipping such a message would lose that work. Running it could repeat work, as after a
 * queue has been renamed. Only the user knows which is right, so the message is dead-lettered
 * unless the option `key` decides.
 *
 * A key is _incomplete_ if it shows a missing field or an object, as `order:undefined` does. The
 * part may be optional, or unrelated messages may all share the key. So its mark names the message
 * as the consumer: a redelivery is skipped, and another message is dead-lettered.
 *
 * A key that shows an empty value, as `order:null` does, is more often right. Its mark names the
 * payload: an equal payload is skipped, and another is dead-lettered. Ciphertext differs with each
 * publish, so payloads are compared in clear where possible.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import { BabelQueueError, NonRetriableError } from "../../core/errors.ts";
import { isExactNumber } from "../../core/exact_numbers.ts";
import { parseExactly } from "../../core/numbers.ts";
import { codeOf, orUndefined } from "../../core/thrown.ts";
import { type HandlerContext, isWorkerContext } from "../../runtime/api/context.ts";
import { markSupportOf, type MessageOrigin } from "../../runtime/api/marks.ts";
import { activePlugins, isBuiltInMiddleware, type Plugin } from "../../runtime/api/plugin.ts";
import { isCertainOutage, toDependencyError } from "../../runtime/delivery/outage.ts";
import { findGap, type Gap } from "./incomplete_keys.ts";
import type { IdempotentOptions } from "./options.ts";
import { isUsableId, keyOfMessage } from "./store.ts";

/** How a store identifies one message. */
export interface Identity {
  /** The key of its claim and its mark. */
  readonly id: string;
  /** Undefined for a complete `key`, whose mark counts for every consumer. */
  readonly consumer?: number | undefined;
  /** The consumer that a worker writes if it cannot decrypt this message. That mark counts too. */
  readonly ciphertextConsumer?: number | undefined;
  /** Set if an outage prevented decryption, so that a mark of the clear payload cannot match. */
  readonly outage?: unknown;
  /** Set for an incomplete `key`. */
  readonly gap?: Gap;
}

/**
 * Returns a message's identity, or undefined if it has no usable id and so always runs.
 *
 * @throws {BabelQueueError} `invalid_option` if `key` returns a blank string or no string.
 */
export function identify(ctx: HandlerContext, key: IdempotentOptions["key"]): Identity | undefined {
  if (key === undefined) {
    if (!isUsableId(ctx.messageId)) return undefined;
    return { id: keyOfMessage(ctx.messageId, ctx.envelope?.meta), consumer: consumerOf(ctx) };
  }
  const userKey: unknown = key(ctx);
  if (isUsableId(userKey)) {
    const id = keyOfMessage(userKey, ctx.envelope?.meta);
    const gap = userKey === ctx.messageId ? undefined : findGap(userKey, ctx.data);
    if (gap === undefined) return { id };
    const name = gap === "missing" ? nameOfMessage(ctx) : nameOfPayload(ctx, ctx.data);
    return { id, consumer: hashOf(name), gap };
  }
  throw new BabelQueueError(
    "invalid_option",
    `Cannot deduplicate message '${ctx.messageId}': the option 'key' returned ` +
      `${describeUnusableKey(userKey)}; return a string that is not blank`,
  );
}

/**
 * Makes an identity that names the payload name a decrypted copy instead. Decryption may fail here
 * and still work later, because an inner wrapper may select the key. The ciphertext then stays.
 */
export async function withClearPayload(ctx: HandlerContext, identity: Identity): Promise<Identity> {
  if (!isWorkerContext(ctx)) return identity;
  const { plugins } = ctx["~origin"] as MessageOrigin;
  let data = ctx.data as JsonObject;
  for (const encryption of markSupportOf(plugins, ctx.urn).encryptions) {
    // A plugin that comes before `idempotent` has already decrypted its fields.
    if (encryption === ctx["~encryption"]) continue;
    try {
      data = (await encryption.decrypt(ctx.urn, data))?.exact ?? data;
    } catch (thrown) {
      const error = toDependencyError(thrown);
      // A cipher that does not have its key yet fails like one whose service is down. Only the
      // user's middleware can select a key, so without any, an unknown error is an outage too.
      const isOutage = hasUserMiddleware(plugins)
        ? isCertainOutage(error)
        : codeOf(error) === "dependency";
      if (isOutage) return { ...identity, outage: error };
    }
  }
  if (data === ctx.data) return identity;
  const consumer = hashOf(nameOfPayload(ctx, data));
  return { ...identity, consumer, ciphertextConsumer: identity.consumer };
}

/** Asks the plugins, because `ctx.hasUserMiddleware` is false if user middleware is outermost. */
function hasUserMiddleware(plugins: readonly Plugin[]): boolean {
  return activePlugins(plugins).some(({ handle }) => handle && !isBuiltInMiddleware(handle));
}

/** Names only the kind of value, because the value may be personal data. */
function describeUnusableKey(key: unknown): string {
  if (key === undefined || key === null) return String(key);
  if (key instanceof Promise) return "a promise";
  return typeof key === "string" ? "a blank string" : `a value of type ${typeof key}`;
}

/** Returns a text that every delivery of a message shares: its id, or else its payload. */
function nameOfMessage(ctx: HandlerContext): string {
  if (isUsableId(ctx.messageId)) return ctx.messageId;
  const printBigint = (_: string, value: unknown): unknown =>
    typeof value === "bigint" ? String(value) : value;
  return orUndefined(() => JSON.stringify(ctx.envelope.data, printBigint)) ?? "";
}

/**
 * Returns a text that equal payloads share, whatever the order of their fields. Marks contain its
 * hash, so never change it.
 */
function nameOfPayload(ctx: HandlerContext, data: unknown): string {
  const normalize = (_: string, member: unknown): unknown => {
    // A decrypted copy keeps the literals of its numbers, but `1.0` must equal `1`.
    const value = isExactNumber(member) ? parseExactly(member.rawJSON) : member;
    if (typeof value === "bigint") return String(value);
    if (typeof value !== "object" || value === null || Array.isArray(value)) return value;
    return Object.fromEntries(Object.entries(value).sort(([a], [b]) => a < b ? -1 : 1));
  };
  // If middleware has added a cycle, the mark covers only this message.
  return orUndefined(() => JSON.stringify(data, normalize)) ?? nameOfMessage(ctx);
}

function consumerOf(ctx: HandlerContext): number {
  const group = isWorkerContext(ctx) ? ctx["~copyFor"] : undefined;
  return hashOf(`${ctx.urn}\n${ctx.queue}\n${group ?? ""}`);
}

/**
 * Hashes a text into nine digits, which Redis stores as an integer. The hash is 32-bit FNV-1a over
 * UTF-16 code units. Marks contain it, so never change it.
 */
export function hashOf(text: string): number {
  let hash = 0x811c9dc5;
  for (let index = 0; index < text.length; index++) {
    hash = Math.imul(hash ^ text.charCodeAt(index), 0x01000193);
  }
  return 100_000_000 + (hash >>> 0) % 900_000_000;
}

export function isOwnMark(markedBy: number, { consumer, ciphertextConsumer }: Identity): boolean {
  return markedBy === consumer || markedBy === ciphertextConsumer;
}

/** Throws if a message's mark names another consumer. A mark without one counts for everyone. */
export function assertSameConsumer(
  ctx: HandlerContext,
  identity: Identity,
  markedBy: number | undefined,
): void {
  const { id, consumer, gap, outage } = identity;
  // A custom store may return the number as text, or null for none.
  if (consumer === undefined || !markedBy || isOwnMark(Number(markedBy), identity)) return;
  if (outage !== undefined) throw outage;
  if (gap !== undefined) {
    const finding = gap === "missing"
      ? "'undefined' or '[object …]', and another message"
      : "a word such as 'undefined', 'null', 'NaN' or 'Invalid Date', and another payload";
    // The key is not quoted, because it may hold personal data.
    throw new NonRetriableError(
      `Cannot deduplicate message '${ctx.messageId}': its idempotency key contains ${finding} ` +
        "was handled under the same key. Check that the option 'key' reads the right fields. " +
        `If a part is optional, add ?? "" to it`,
    );
  }
  throw new NonRetriableError(
    `Cannot handle message '${id}' as '${ctx.urn}' on queue '${ctx.queue}': the idempotency ` +
      "store has marked that id as handled for another URN, queue or consumer group. To run " +
      "both, give each service its own store ('prefix' or 'table'), or put the queue and the URN " +
      "in the option 'key'. To skip such a message, as after renaming a queue, set " +
      "key: (ctx) => ctx.messageId",
  );
}
