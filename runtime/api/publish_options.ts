/**
 * The options of `publish`, `publishMany`, `publishRaw` and `schedule`, and their validation.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { type Clock, looksLikeTimestamp } from "../../core/clock.ts";
import { orUndefined } from "../../core/thrown.ts";
import type { MessageDefinition } from "./message.ts";
import {
  abortSignal,
  duration,
  flag,
  type OptionCheck,
  plainName,
  refuseOption,
} from "../../internal/util/option_checks.ts";

/** Options of a publish that are not about the message itself. */
export interface SendOptions {
  /**
   * Timeout of the publish in milliseconds, including schema validation and connecting. The client
   * starts no new send during the last tenth of that time, or the last second if that is shorter.
   *
   * @default {30000}
   */
  readonly timeoutMs?: number;
  /**
   * Cancels the publish. The client still waits up to a second for the broker's confirmation.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal;
}

/** Options that apply to one message. */
export interface MessageOptions {
  /**
   * Queue to publish to.
   *
   * @default {the definition's queue, or else the client's}
   */
  readonly queue?: string;
  /**
   * The Kafka record key, SQS message group, Service Bus session or Pulsar key. Other brokers have
   * no keys, so the client drops the key and warns once. Null is different from an empty key.
   *
   * @default {undefined}
   */
  readonly key?: string | Uint8Array | null;
  /**
   * Delay before the first delivery, in milliseconds.
   *
   * If the broker cannot provide the delay, the publisher and the workers need the same `companion`
   * (a store that keeps the message until it is due). Without a companion, such a publish rejects
   * with `unsupported`.
   *
   * @default {0}
   */
  readonly delayMs?: number;
  /**
   * The time of the first delivery, instead of `delayMs`. A time in the past means now. Like
   * `delayMs`, it needs a `companion` if the broker cannot provide the delay.
   *
   * @default {undefined}
   */
  readonly at?: Date;
  /**
   * Lets `cancel` remove the message until it is due. Another cancelable publish with the same
   * `messageId` replaces it. Requires the client's option `companion`.
   *
   * @default {false}
   */
  readonly cancelable?: boolean;
  /**
   * The message's headers. Entries with an empty name or value are dropped. All are dropped if the
   * broker does not support headers. A function, or an object without a text of its own, is refused.
   *
   * @default {undefined}
   */
  // Headers are strings that travel outside the body. Contract: C303–C305.
  readonly headers?: Readonly<Record<string, string>>;
  /**
   * Sets `meta.id`, so that a repeated publish has the same id and an idempotent handler runs once.
   * It must be 1 to 100 visible ASCII characters. The envelope's schema asks for a UUID; `uuidFor`
   * of `@bq/core/idempotency` derives one from a name.
   *
   * @default {a new UUID}
   */
  readonly messageId?: string;
  /**
   * Trace id to continue.
   *
   * @default {a new UUID}
   */
  readonly traceId?: string;
  /**
   * Extension fields of `meta`, for instance `{ ext: { acme: { tenant: 7 } } }`.
   *
   * @default {undefined}
   */
  // They are written after the five core fields of `meta`. Contract: C51.
  readonly meta?: Readonly<Record<string, unknown>>;
}

/** Options of `publish`. */
export interface PublishOptions extends MessageOptions, SendOptions {}

/** One message of a `publishMany`. */
export interface PublishItem<Input = object> extends MessageOptions {
  /** The message's URN, or its definition. */
  readonly message: string | MessageDefinition<Input, unknown>;
  /** The payload, which becomes the envelope's `data`. */
  readonly data: Input;
}

/** Options of `publishRaw`. */
export interface PublishRawOptions extends SendOptions {
  /** The message's key, as for `publish`. */
  readonly key?: string | Uint8Array | null;
  /** Delay before the first delivery in milliseconds, as for `publish`. */
  readonly delayMs?: number;
  /** The time of the first delivery, as for `publish`. */
  readonly at?: Date;
  /** The message's headers, as for `publish`. */
  readonly headers?: Readonly<Record<string, string>>;
}

/**
 * When a schedule publishes its messages, called _ticks_. Pass a fixed interval, or an object such
 * as a `Cron` from the library `croner`. Its `nextRun` returns the first tick after the given time,
 * or null if there is none.
 */
export type ScheduleRule =
  | {
    /** The interval in milliseconds. Ticks fall on its multiples, counted from the Unix epoch. */
    readonly everyMs: number;
  }
  | { nextRun(after: Date): Date | null | undefined };

/** Options of `schedule`. All except `overlap` are the same as for `publish`. */
export type ScheduleOptions = Pick<MessageOptions, "queue" | "key" | "headers" | "meta"> & {
  /**
   * With `skip`, only one tick runs at a time across all workers that have the companion. A tick
   * that became due before the previous run finished is acknowledged without running.
   *
   * @default {"allow"}
   */
  readonly overlap?: "allow" | "skip";
};

type ChecksByOption<Options> = { readonly [Name in keyof Required<Options>]: OptionCheck };

export const acceptAnyValue: OptionCheck = () => {};
const checkObject: OptionCheck = (name, value) => {
  if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
};
const checkString: OptionCheck = (name, value) => {
  if (typeof value !== "string") refuseOption(name, value, "a string");
};
/**
 * Checks a message id. SQS and Service Bus allow 128 characters, but the limit here is 100 to leave
 * room for the timestamp that is appended to form a dead letter's id.
 */
export const messageId: OptionCheck = (name, value) => {
  if (typeof value === "string" && /^[!-~]{1,100}$/.test(value)) return;
  refuseOption(
    name,
    value,
    "1 to 100 visible ASCII characters; to derive an id from any text, use uuidFor() from " +
      "@bq/core/idempotency",
  );
};
const checkDate: OptionCheck = (name, value) => {
  if (!(value instanceof Date) || Number.isNaN(value.getTime())) {
    refuseOption(name, value, "a valid Date");
  }
};
const checkMessageKey: OptionCheck = (name, value) => {
  if (value !== null && typeof value !== "string" && !isBytes(value)) {
    refuseOption(name, value, "a string, bytes or null");
  }
};
const checkHeaders: OptionCheck = (name, headers) => {
  // Refuse class instances, such as a `Map`, because a serializer may not see their entries.
  if (!isPlainObject(headers)) {
    refuseOption(
      name,
      headers,
      "a plain object; convert Headers or a Map with Object.fromEntries()",
    );
  }
  for (const header of Object.keys(headers)) {
    if (hasOwnText(headers[header])) continue;
    refuseOption(
      `${name}.${header}`,
      headers[header],
      "a string; for an object, use JSON.stringify()",
    );
  }
};

/** Returns false if converting a value to a string gives source code, `[object …]` or an error. */
function hasOwnText(value: unknown): boolean {
  if (typeof value !== "object" || value === null) return typeof value !== "function";
  return orUndefined(() =>
    Array.isArray(value) ? value.every(hasOwnText) : !/^\[object .*\]$/.test(String(value))
  ) ?? false;
}

function isPlainObject(value: unknown): value is Readonly<Record<string, unknown>> {
  if (typeof value !== "object" || value === null || Array.isArray(value)) return false;
  const prototype: unknown = Object.getPrototypeOf(value);
  // An object from another realm has a different `Object.prototype`, so test the chain's length.
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

export const SEND_CHECKS: ChecksByOption<SendOptions> = {
  timeoutMs: duration(1),
  signal: abortSignal,
};
export const RAW_CHECKS: ChecksByOption<PublishRawOptions> = {
  key: checkMessageKey,
  delayMs: duration(0),
  at: checkDate,
  headers: checkHeaders,
  ...SEND_CHECKS,
};
export const PUBLISH_CHECKS: ChecksByOption<PublishOptions> = {
  ...RAW_CHECKS,
  queue: plainName,
  traceId: checkString,
  meta: checkObject,
  messageId,
  cancelable: flag,
};

/**
 * Returns a message's delay in milliseconds, from either `at` or `delayMs`.
 *
 * @throws {BabelQueueError} `invalid_option` when it has both `at` and `delayMs`.
 */
export function resolveDelayMs(
  { at, delayMs }: Pick<MessageOptions, "at" | "delayMs">,
  clock: Clock,
): number {
  if (at === undefined) return delayMs ?? 0;
  if (delayMs !== undefined) refuseOption("delayMs", delayMs, "omitted when 'at' is set");
  return Math.max(0, at.getTime() - clock.now());
}

/** Throws `invalid_option` if a new message's `delayMs` is a Unix time. */
export function assertNoTimestamp({ delayMs = 0 }: MessageOptions, clock: Clock): void {
  if (delayMs === 0 || !looksLikeTimestamp(delayMs, clock)) return;
  refuseOption("delayMs", delayMs, "a duration; for a timestamp, write `at: new Date(timestamp)`");
}
