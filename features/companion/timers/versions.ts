/**
 * Keeps the retry of a cancelable message from outliving a newer version, or a cancel.
 *
 * The retry waits under the id of its message, so both remove it. But they may also come while the handler still
 * runs. So a counter holds the rank of the last release or cancel of each id, and a retry of a lower rank is dropped.
 *
 * A version that the handler itself publishes is the next run of a job, not a correction. It keeps the rank, so the
 * retry stays, under a spare id.
 *
 * @module
 */

import { projectionOf } from "../../../core/projection.ts";
import { decodeWindow, encodeUtf8 } from "../../../core/text.ts";
import { orUndefined } from "../../../core/thrown.ts";
import {
  cancelableVersionIn,
  VERSION_MEMBER,
  versionIn,
} from "../../../internal/util/message_version.ts";
import type { BabelQueueEvent } from "../../../runtime/api/events.ts";
import { messageId } from "../../../runtime/api/publish_options.ts";
import { hashOf } from "../store/hash.ts";
import { isTick } from "../ticks/record.ts";
import type { CompanionStore, CounterChange, StoredTimer } from "../store/store.ts";
import type { Timer } from "./timer.ts";

/** The start of a spare id. */
const SPARE = "retry ";

/** What follows the last member of `meta` in a new message. */
const TAIL = '},"attempts":0}';

/** Returns the body of a new message with a field of `meta` set. A handler may have passed on its own value of it. */
export function withMeta(body: Uint8Array, name: string, value: string | number): Uint8Array {
  const head = withoutMeta(decodeWindow(body).slice(0, -TAIL.length), name);
  return encodeUtf8(`${head},"${name}":${JSON.stringify(value)}${TAIL}`);
}

/** A field is one of `meta` itself if the text behind it is the rest of an object. */
function withoutMeta(head: string, name: string): string {
  for (const { 0: field, index } of head.matchAll(new RegExp(`,"${name}":("[\\w-]*"|\\d+)`, "g"))) {
    const rest = head.slice(index + field.length);
    if (orUndefined(() => JSON.parse(`{"":0${rest}}`))) return head.slice(0, index) + rest;
  }
  return head;
}

/** Returns `meta` of a message that may have a version. Any other body is not parsed. */
function versionedMetaOf(body: Uint8Array): { readonly id?: unknown } | undefined {
  const text = decodeWindow(body);
  return text.includes(VERSION_MEMBER) ? orUndefined(() => JSON.parse(text).meta) : undefined;
}

/** Returns the version of a cancelable message or of a job, or an empty text. */
export function versionOf(body: Uint8Array): string {
  return versionIn(versionedMetaOf(body)) ?? "";
}

/** Returns `meta.id` and the version of a cancelable message, and undefined for any other. */
export function identityOf(body: Uint8Array): { id: string; version: string } | undefined {
  const meta = versionedMetaOf(body);
  const version = cancelableVersionIn(meta);
  if (version === undefined) return undefined;
  // Any producer can write this member, also beside an id that is too long for a store.
  return orUndefined(() => {
    messageId("meta.id", meta!.id);
    return { id: meta!.id as string, version };
  });
}

/** Returns the changes that outdate the lower versions of a timer's id. */
export function outdating(id: string, version: string): CounterChange[] {
  const key = keyOf(id);
  return [{ key, by: null }, { key, by: rankOf(version) }];
}

/** Returns those of these retries whose message was cancelled, or released in a newer version. */
export async function outdatedAmong(
  store: CompanionStore,
  retries: readonly Timer[],
  nowMs: number,
  signal: AbortSignal,
): Promise<Set<Timer>> {
  if (retries.length === 0) return new Set();
  const reads = retries.map(({ retryOf }) => ({ key: keyOf(retryOf!), by: 0 }));
  const ranks = await store.change(reads, Math.floor(nowMs), signal);
  return new Set(retries.filter(({ messageVersion }, at) => ranks[at]! > rankOf(messageVersion!)));
}

/** Returns the warning about a retry that will not run. */
export function retryReplaced({ queue, message: { body } }: Timer): BabelQueueEvent {
  const { urn = "", attempts } = projectionOf(body) ?? {};
  const subject = {
    queue,
    urn,
    messageId: identityOf(body)?.id ?? "",
    attempt: (attempts ?? 0) + 1,
  };
  const message = `the retry of '${subject.messageId}' was removed, ` +
    "because the message was cancelled or published in a newer version";
  return { level: "warn", type: "warning", code: "retryReplaced", message, subject };
}

/** Returns the id under which a retry waits while another timer has the id of its message. */
export function spareIdOf(id: string): string {
  return SPARE + hashOf(id);
}

/** Returns true for a timer that waits under the id of its message. */
export function hasMessageId(timer: StoredTimer): boolean {
  return timer.id !== timer.version && !timer.id.startsWith(SPARE) && !isTick(timer);
}

/** Returns a version for the message that the handler of `parent` publishes under the same id. */
export function successorOf(parent: string, unique: string): string {
  return `${originOf(parent)}_${unique.slice(-20)}`;
}

/** Returns the first version of a series in which each handler has published the next. */
export function originOf(version: string): string {
  return /^\d+-[^_]{0,16}/.exec(version)?.[0] ?? version;
}

function keyOf(id: string): string {
  return `version ${hashOf(id)}`;
}

/** Returns the number by which versions are ordered. */
export function rankOf(version: string): number {
  return parseInt(version, 10);
}
