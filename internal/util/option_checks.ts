/**
 * Checks options, here and in transports: by name, once, with exact messages.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { withoutSecrets } from "./secrets.ts";
import { slipOf, visible } from "./typed_text.ts";
import { isObject } from "../../core/fold.ts";

/** Checks one option's value; throws `invalid_option`. */
export type OptionCheck = (name: string, value: unknown) => void;

/** What takes the place of the options that users of BullMQ write from habit. */
const OF_BULLMQ: Readonly<Record<string, string>> = {
  delay: "'delayMs' of a publish",
  attempts: "'maxAttempts' of the handler or the client",
  backoff: "'retry' of the handler or the client",
  jobId: "'messageId' with jobs.publish() or the idempotency plugin",
  deduplication: "'messageId' with jobs.publish() or the idempotency plugin",
  priority: "a queue of its own",
  repeat: "schedule()",
  limiter: "'rateLimit'",
  connection: "a transport, such as redis(url)",
  lockDuration: "'retryAfterMs' of redis()",
  removeOnComplete: `nothing, or 'keepMs' of Jobs; to free an id, restart: "finished"`,
  removeOnFail: "'deadLetter' of the client, or 'keepFailedMs' of Jobs",
};

/** Any string for these options may be a password, whatever it looks like. */
const SECRET_OPTION = /(credentials|password|secrets?|token|cipher|sasl|bypass)$/i;

const MAX = Number.MAX_SAFE_INTEGER;

/**
 * Refuses an option's value.
 *
 * @param name The option.
 * @param value The invalid value.
 * @param bound A description of the valid values.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 */
export function refuseOption(name: string, value: unknown, bound: string): never {
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${name}' to ${describe(name, value)}: it must be ${bound}`,
  );
}

function describe(name: string, value: unknown): string {
  if (typeof value === "string") {
    const isSecret = value !== "" && SECRET_OPTION.test(name);
    return isSecret ? "a string" : `'${visible(withoutSecrets(value))}'`;
  }
  if (typeof value === "object" && value !== null) {
    return Array.isArray(value) ? "an array" : "an object";
  }
  if (typeof value === "function") return "a function";
  return String(value);
}

/** An environment variable is a string, also when it looks like a number or a boolean. */
function notText(value: unknown): string {
  return typeof value === "string" ? ", not a string" : "";
}

/**
 * An integer of at least `min`.
 *
 * @param min The minimum.
 * @returns The check.
 */
export function integer(min: number): OptionCheck {
  return (name, value) => {
    if (!Number.isSafeInteger(value) || (value as number) < min) {
      refuseOption(name, value, `an integer from ${min} to ${MAX}${notText(value)}`);
    }
  };
}

/**
 * Milliseconds, fractions allowed, of at least `min`.
 *
 * @param min The minimum.
 * @returns The check.
 */
export function duration(min: number): OptionCheck {
  return (name, value) => {
    if (typeof value !== "number" || !(value >= min) || value > MAX) {
      refuseOption(name, value, `a number of milliseconds from ${min} to ${MAX}${notText(value)}`);
    }
  };
}

/**
 * One of some strings.
 *
 * @param values The strings.
 * @returns The check.
 */
export function oneOf(...values: readonly string[]): OptionCheck {
  return (name, value) => {
    if (!values.includes(value as string)) refuseOption(name, value, `one of ${values.join(", ")}`);
  };
}

/** True or false. */
export const flag: OptionCheck = (name, value) => {
  if (typeof value !== "boolean") refuseOption(name, value, `true or false${notText(value)}`);
};
/** A string that is not empty. */
export const text: OptionCheck = (name, value) => {
  if (typeof value !== "string" || value === "") {
    refuseOption(name, value, "a string that is not empty");
  }
};
/**
 * Checks a part of a name, such as a prefix. It may be empty, but must not have stray characters
 * such as a trailing line break.
 */
export const namePart: OptionCheck = (name, value) => {
  if (typeof value !== "string") refuseOption(name, value, "a string");
  const slip = slipOf(value);
  if (slip !== undefined) refuseOption(name, value, `the name alone, but it ${slip}`);
};
/**
 * Checks the name of a queue, a group or a table. It rejects stray characters instead of removing
 * them, because the broker may already have messages under that name.
 */
export const plainName: OptionCheck = (name, value) => {
  text(name, value);
  namePart(name, value);
};
/** A function. */
export const callable: OptionCheck = (name, value) => {
  if (typeof value !== "function") refuseOption(name, value, "a function");
};
/** Checks an option that is an `AbortSignal`, of this realm or another. */
export const abortSignal: OptionCheck = (name, value) => {
  const candidate = value as Partial<AbortSignal> | null;
  if (
    typeof candidate?.aborted !== "boolean" || typeof candidate.addEventListener !== "function"
  ) {
    refuseOption(name, value, "an AbortSignal");
  }
};

/**
 * Checks an options object: every name known, every value in bounds. `undefined` means not set.
 *
 * It reads each option once, own or inherited, so the caller uses the checked value.
 *
 * @param options The user's options.
 * @param checks One check for each known option.
 * @param prefix Put before a name in messages.
 * @returns A plain object of the options that are set.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 */
export function checkOptions<Options>(
  options: Options,
  checks: { readonly [name: string]: OptionCheck },
  prefix: string = "",
): Options {
  if (!isObject(options)) {
    refuseOption(prefix.replace(/\.$/, "") || "options", options, "an object");
  }
  for (const name of Object.keys(options)) {
    if (!Object.hasOwn(checks, name)) {
      const ours = Object.hasOwn(OF_BULLMQ, name)
        ? `; for BullMQ's '${name}', use ${OF_BULLMQ[name]}`
        : "";
      throw new BabelQueueError(
        "invalid_option",
        `Cannot set option '${prefix}${name}': the options here are ${
          Object.keys(checks).join(", ")
        }${ours}`,
      );
    }
  }
  const read: Record<string, unknown> = {};
  for (const name of Object.keys(checks)) {
    const value = (options as Record<string, unknown>)[name];
    if (value === undefined) continue;
    checks[name]!(prefix + name, value);
    read[name] = value;
  }
  return read as Options;
}
