/**
 * Decides which timers of a cancelable message may still run. Each publish has a _version_,
 * `<rank>-<unique text>`, whose _rank_ grows with time.
 *
 * A version that a handler publishes under its own id is a _next run_. It keeps the running
 * version's rank, and so belongs to the same _series_. A version that other code publishes is a
 * _correction_, and starts a new series.
 *
 * A correction or a cancel removes the waiting timer. But a handler of the old series may still be
 * running, and leave a retry or a next run afterwards. So there is one rule: a retry or a next run
 * is _outdated_, and is dropped, if another series' correction waits under its id, or if the id's
 * _version counter_ in the store is above its rank. The rule is applied when the timer is due
 * (`begin_release.ts`), and also when it is stored (`version_writes.ts`).
 *
 * A release raises the counter to a correction's rank before the correction is sent, and so before
 * its timer is removed. A reader that reads the timer first and the counter second therefore sees
 * at least one of them. A cancel raises the counter too. Only `beginRelease` ever lowers it.
 *
 * `versions_model_test.ts` checks this protocol under random delays.
 *
 * @module
 */

import { PARTS_MEMBER } from "../../../core/contract.ts";
import { projectionOf } from "../../../core/projection.ts";
import { decodeUtf8Lossy } from "../../../core/text.ts";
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
import type { CounterChange, StoredTimer } from "../store/store.ts";
import type { Timer } from "./timer.ts";

const SPARE_ID_PREFIX = "retry ";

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
  // Once a job has created its parts, a newer version must not replace it, or it would never end.
  if (version === undefined || PARTS_MEMBER in meta!) return undefined;
  // Any producer can set a version, even with an id that is too long for a store, so validate it.
  return orUndefined(() => {
    messageId("meta.id", meta!.id);
    return { id: meta!.id as string, version };
  });
}

/**
 * Returns the changes that raise an id's counter to a version's rank. A counter stops at 0, so
 * subtracting the rank and then adding it leaves the greater of the two.
 */
export function counterRaise(id: string, version: string): CounterChange[] {
  const key = counterKeyOf(id);
  return [{ key, by: -rankOf(version) }, { key, by: rankOf(version) }];
}

/** Returns the change that lowers an id's counter by `amount`. */
export function counterLowering(id: string, amount: number): CounterChange {
  return { key: counterKeyOf(id), by: -amount };
}

/** Returns a change that only reads an id's counter. */
export function counterRead(id: string): CounterChange {
  return { key: counterKeyOf(id), by: 0 };
}

/** Returns true for a version that other code has published, and false for a retry or next run. */
export function isCorrection(timer: Timer | undefined): boolean {
  const version = timer?.messageVersion;
  return version !== undefined && !timer!.retryOf && firstVersionOf(version) === version;
}

/** Returns true if a timer belongs to the same series as `version`. */
export function isInSeriesOf(timer: Timer | undefined, version: string): boolean {
  return firstVersionOf(timer?.messageVersion ?? "") === firstVersionOf(version);
}

/**
 * Judges a retry or a next run.
 *
 * @param waiting The timer under the message's id. Read it before `counter`.
 */
export function isOutdated(version: string, waiting: Timer | undefined, counter: number): boolean {
  return counter > rankOf(version) || (isCorrection(waiting) && !isInSeriesOf(waiting, version));
}

export function retryReplacedWarning(
  { queue, retryOf, message: { body } }: Timer,
): BabelQueueEvent {
  const { urn = "", attempts } = projectionOf(body) ?? {};
  const subject = {
    queue,
    urn,
    messageId: identityOf(body)?.id ?? "",
    attempt: (attempts ?? 0) + 1,
  };
  const what = retryOf ? "pending retry" : "next run";
  const message = `the ${what} of message '${subject.messageId}' was removed, ` +
    "because the message was cancelled or a newer version was published";
  return { level: "warn", type: "warning", code: "retryReplaced", message, subject };
}

/** Returns the id under which a retry waits if another timer has its message's id. */
export function spareIdOf(id: string): string {
  return SPARE_ID_PREFIX + hashOf(id);
}

/** Returns true if a timer is stored under its message's id, so that `cancel` can find it. */
export function hasMessageId(timer: StoredTimer): boolean {
  // An id from `Names.timerOf` has a space, which the ids that a writer generates lack.
  return timer.id.includes(" ") && !timer.id.startsWith(SPARE_ID_PREFIX) && !isTick(timer);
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
