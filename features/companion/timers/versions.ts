/**
 * Prevents the retry of a cancelable message from running after the message has been cancelled or
 * replaced. Each publish has a _version_, `<rank>-<unique text>`, whose _rank_ grows with time.
 *
 * A retry normally waits as a _timer_ in the companion under its message's id, so that a cancel or
 * a newer publish (a _correction_) removes it. But either may happen while the handler is still
 * running, before the retry exists. So a _version counter_ in the store holds the rank of each id's
 * last release to the broker or last cancel. A retry with a lower rank is _outdated_, and dropped.
 *
 * When a handler republishes its own message, that is the next run in a _series_, not a correction.
 * The new version keeps the rank, so the retry survives under another id. See `version_writes.ts`.
 *
 * A cancel, or a version that other code publishes, removes both that retry and the next run.
 *
 * @module
 */

import { projectionOf } from "../../../core/projection.ts";
import { decodeUtf8Lossy, encodeUtf8 } from "../../../core/text.ts";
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

const SPARE_ID_PREFIX = "retry ";

/** How every newly encoded body ends, after the last member of `meta`. */
const NEW_BODY_TAIL = '},"attempts":0}';

/**
 * Sets a member of `meta` in a newly encoded body, by editing its text. An existing value is
 * removed first, because a handler may have passed its own message's `meta` on.
 */
export function withMeta(body: Uint8Array, name: string, value: string | number): Uint8Array {
  const head = withoutMeta(decodeUtf8Lossy(body).slice(0, -NEW_BODY_TAIL.length), name);
  return encodeUtf8(`${head},"${name}":${JSON.stringify(value)}${NEW_BODY_TAIL}`);
}

/**
 * Removes a member from `meta`. `head` is a body cut off before the brace that closes `meta`. The
 * name may also occur in `data` or a nested object, so a match counts only if the text after it
 * parses as the remaining members of one object.
 */
function withoutMeta(head: string, name: string): string {
  for (const { 0: field, index } of head.matchAll(new RegExp(`,"${name}":("[\\w-]*"|\\d+)`, "g"))) {
    const tail = head.slice(index + field.length);
    if (orUndefined(() => JSON.parse(`{"":0${tail}}`))) return head.slice(0, index) + tail;
  }
  return head;
}

/** Returns a body's `meta`. To save time, a body that cannot contain a version is not parsed. */
function versionedMetaOf(body: Uint8Array): { readonly id?: unknown } | undefined {
  const text = decodeUtf8Lossy(body);
  return text.includes(VERSION_MEMBER) ? orUndefined(() => JSON.parse(text).meta) : undefined;
}

/** Returns the version of a cancelable message or a job, or `""` if it has none. */
export function versionOf(body: Uint8Array): string {
  return versionIn(versionedMetaOf(body)) ?? "";
}

/** Returns a cancelable message's `meta.id` and version, or undefined for any other message. */
export function identityOf(body: Uint8Array): { id: string; version: string } | undefined {
  const meta = versionedMetaOf(body);
  const version = cancelableVersionIn(meta);
  if (version === undefined) return undefined;
  // Any producer can set a version, even with an id that is too long for a store, so validate it.
  return orUndefined(() => {
    messageId("meta.id", meta!.id);
    return { id: meta!.id as string, version };
  });
}

/** Returns changes that set an id's version counter (remove, then add), outdating lower ranks. */
export function versionCounterChanges(id: string, version: string): CounterChange[] {
  const key = counterKeyOf(id);
  return [{ key, by: null }, { key, by: rankOf(version) }];
}

/** Returns the retries whose message has been cancelled, or released in a newer version. */
export async function findOutdatedRetries(
  store: CompanionStore,
  retries: readonly Timer[],
  nowMs: number,
  signal: AbortSignal,
): Promise<Set<Timer>> {
  if (retries.length === 0) return new Set();
  const counterReads = retries.map(({ retryOf }) => ({ key: counterKeyOf(retryOf!), by: 0 }));
  const latestRanks = await store.change(counterReads, Math.floor(nowMs), signal);
  return new Set(
    retries.filter(({ messageVersion }, index) => latestRanks[index]! > rankOf(messageVersion!)),
  );
}

/** Creates the warning for a retry that was dropped. */
export function retryReplacedWarning({ queue, message: { body } }: Timer): BabelQueueEvent {
  const { urn = "", attempts } = projectionOf(body) ?? {};
  const subject = {
    queue,
    urn,
    messageId: identityOf(body)?.id ?? "",
    attempt: (attempts ?? 0) + 1,
  };
  const message = `the pending retry of message '${subject.messageId}' was removed, ` +
    "because the message was cancelled or a newer version was published";
  return { level: "warn", type: "warning", code: "retryReplaced", message, subject };
}

/** Returns the id under which a retry waits if another timer has its message's id. */
export function spareIdOf(id: string): string {
  return SPARE_ID_PREFIX + hashOf(id);
}

/** Returns true if a timer is stored under its message's id, so that `cancel` can find it. */
export function hasMessageId(timer: StoredTimer): boolean {
  return timer.id !== timer.version && !timer.id.startsWith(SPARE_ID_PREFIX) && !isTick(timer);
}

/** Returns the version for `parent`'s handler to publish: `<first version>_<unique text>`. */
export function successorOf(parent: string, uniqueText: string): string {
  return `${firstVersionOf(parent)}_${uniqueText.slice(-20)}`;
}

/** Returns the first version of the series that `version` belongs to. */
export function firstVersionOf(version: string): string {
  // A series' first version is a rank, a hyphen and the 16-character id of a `TimerWriter`.
  return /^\d+-[^_]{0,16}/.exec(version)?.[0] ?? version;
}

function counterKeyOf(id: string): string {
  return `version ${hashOf(id)}`;
}

/** Returns a version's leading number, by which versions are ordered. */
export function rankOf(version: string): number {
  return parseInt(version, 10);
}
