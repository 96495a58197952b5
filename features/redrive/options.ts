/**
 * Defines and validates the options of a redrive. The contract that all BabelQueue SDKs share
 * requires `toQueue`, `max`, `dryRun`, `select` and `bypass`. Contract: C183.
 *
 * @module
 */

import type { DeadLetter, Envelope } from "../../core/envelope.ts";
import {
  abortSignal,
  callable,
  checkOptions,
  duration,
  flag,
  integer,
  oneOf,
  type OptionCheck,
  plainName,
  refuseOption,
  text,
} from "../../internal/util/option_checks.ts";
import { assertQueueName } from "../../transports/kit/rules.ts";
import { MarkerKeys, type ReplayKeys, type SignedFields } from "./marker.ts";
import type { RedriveCounts, RedriveItem } from "./result.ts";
import { type BodyLimits, DEFAULT_LIMITS } from "../../core/limits.ts";
import { resolveLimits } from "../../runtime/api/options.ts";

/** Options of a signed replay marker. */
export interface SignedBypassOptions {
  /** The key ring. The workers' `replayGuard` must also have the signing key. */
  readonly keys: ReplayKeys;
  /**
   * The id of the signing key. Required if there are several keys.
   *
   * @default {the only key}
   */
  readonly current?: string;
  /**
   * How long a marker stays valid. It must cover the wait on the queue and all retries.
   *
   * @default {86400000}
   */
  readonly ttlMs?: number;
}

/** Options of `redrive`. */
export interface RedriveOptions {
  /**
   * Sends every message to this queue, such as a sandbox, instead of its original queue.
   *
   * @default {dead_letter.original_queue, else meta.queue}
   */
  readonly toQueue?: string;
  /**
   * Maximum number of messages to examine, including skipped ones. 0 means all.
   *
   * @default {0}
   */
  readonly max?: number;
  /**
   * Reports what would be moved, without moving it. A transport without `peek` still receives and
   * requeues each message.
   *
   * @default {false}
   */
  readonly dryRun?: boolean;
  /**
   * Chooses the messages to move. It gets the envelope as stored, so encrypted fields stay
   * encrypted. `record` is the `dead_letter` field, which is empty if the broker itself
   * dead-lettered the message. Up to 100 calls run concurrently.
   *
   * An integer beyond 2^53 in `data` or `meta` keeps its digits, as for a handler without a schema,
   * and so is usually a `bigint`.
   *
   * If `max` is not set and the transport can remove individual messages, the unselected messages
   * stay in place. Otherwise, each call must finish before the message's lease expires.
   *
   * @default {all but poison}
   */
  readonly select?: (envelope: Envelope, record: Partial<DeadLetter>) => boolean | Promise<boolean>;
  /**
   * Marks each message as a replay, so that handlers skip `ctx.effect`. `true` sets the marker to
   * `1`, and an object signs it. A transport without headers publishes no marker, and warns.
   *
   * @default {false}
   */
  readonly bypass?: boolean | SignedBypassOptions;
  /**
   * Maximum number of redriven messages per second.
   *
   * @default {Infinity}
   */
  readonly rate?: number;
  /**
   * Maximum length of `items` in the result. The counts and `onProgress` cover all messages.
   *
   * @default {1000}
   */
  readonly maxItems?: number;
  /**
   * Size limits for a dead letter. A dead letter that exceeds a limit is not parsed, and is skipped
   * as `tooLarge`.
   *
   * @default {the limits of the client, else the default ones}
   */
  readonly limits?: BodyLimits;
  /**
   * On Kafka and Pulsar, true sends a message to every group or subscription of its topic.
   * Otherwise only the group in which it failed handles it, so set this option if that group no
   * longer exists.
   *
   * @default {false}
   */
  readonly everyGroup?: boolean;
  /**
   * Stops the redrive, which finishes the writes in flight and resolves with the result so far.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal;
  /**
   * Called for each finished message, with the counts so far. The redrive awaits the callback, and
   * stops if it throws.
   *
   * @default {undefined}
   */
  readonly onProgress?: (progress: RedriveCounts & { readonly item: RedriveItem }) => unknown;
}

/** Validated options with their defaults applied. A `max` of 0 has become `Infinity`. */
export interface ResolvedOptions extends RedriveOptions {
  readonly max: number;
  readonly rate: number;
  readonly maxItems: number;
  readonly limits: Required<BodyLimits>;
  /** Creates a message's replay marker. Undefined unless `bypass` is set. */
  readonly marker: ((fields: SignedFields, nowMs: number) => string | Promise<string>) | undefined;
}

const DEFAULT_TTL_MS = 86_400_000;
const DEFAULT_MAX_ITEMS = 1_000;

/** Validates a rate in messages per second. */
export const messageRate: OptionCheck = (name, value) => {
  if (typeof value === "number" && value > 0) return;
  refuseOption(name, value, "a number of messages per second, above 0");
};

const OPTION_CHECKS: Readonly<Record<keyof RedriveOptions, OptionCheck>> = {
  toQueue: plainName,
  everyGroup: flag,
  max: integer(0),
  dryRun: flag,
  select: callable,
  bypass(name, value) {
    if (typeof value === "boolean" || typeof value === "object") return;
    // A string here may be a secret key, so keep it out of the error message.
    refuseOption(name, typeof value === "string" ? "…" : value, "true, false or { keys }");
  },
  rate: messageRate,
  maxItems: integer(0),
  limits: () => {}, // Validated by `resolveLimits`.
  signal: abortSignal,
  onProgress: callable,
};

/**
 * Validates the options and applies the defaults.
 *
 * @throws {BabelQueueError} `invalid_option`, naming the option, its value and the bound.
 */
export function resolveOptions(
  queue: string,
  userOptions: RedriveOptions,
  defaultLimits: Required<BodyLimits> = DEFAULT_LIMITS,
): ResolvedOptions {
  assertQueueName(queue);
  const options = checkOptions(userOptions, OPTION_CHECKS);
  const { toQueue, max, rate = Infinity, maxItems = DEFAULT_MAX_ITEMS, bypass = false } = options;
  // With `toQueue`, the dead-letter queue's name may contain stray characters such as a line break,
  // so that messages can be rescued from a misnamed queue.
  if (toQueue === undefined) plainName("deadLetterQueue", queue);
  if (toQueue === queue) refuseOption("toQueue", toQueue, "a queue other than the source");
  const limits = resolveLimits(options.limits, defaultLimits);
  return {
    ...options,
    max: max || Infinity,
    rate,
    maxItems,
    limits,
    marker: createMarkerFactory(bypass),
  };
}

function createMarkerFactory(bypass: boolean | SignedBypassOptions): ResolvedOptions["marker"] {
  if (typeof bypass === "boolean") return bypass ? () => "1" : undefined;
  // `MarkerKeys` validates `keys`, because an ordinary option error would print the secret.
  const checks = { keys: () => {}, current: text, ttlMs: duration(1) };
  const { keys, current, ttlMs = DEFAULT_TTL_MS } = checkOptions(bypass, checks, "bypass.");
  const keyRing = new MarkerKeys(keys, "sign");
  const keyId = current ?? (keyRing.ids.length === 1 ? keyRing.ids[0] : undefined);
  oneOf(...keyRing.ids)("bypass.current", keyId); // Throws unless `keyId` is in the ring.
  return (fields, nowMs) => keyRing.sign(keyId!, nowMs + ttlMs, fields);
}
