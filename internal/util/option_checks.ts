/**
 * Validates options objects, for the core and for transports. A caller gives `checkOptions` one
 * `OptionCheck` per option name. Errors name the option, its value and what is allowed.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { MAX_MESSAGE_LENGTH, MAX_NAME_LENGTH, truncateText } from "../../core/shorten.ts";
import { withoutSecrets } from "./secrets.ts";
import { escapeInvisible, slipOf } from "./typed_text.ts";
import { isObject } from "../../core/fold.ts";

/** Validates one option's value, and throws `invalid_option` if it is invalid. */
export type OptionCheck = (name: string, value: unknown) => void;

/** What to use instead of each option that BullMQ users may write out of habit. */
const BULLMQ_EQUIVALENTS: Readonly<Record<string, string>> = {
  delay: "the publish option 'delayMs'",
  attempts: "the handler or client option 'maxAttempts'",
  backoff: "the handler or client option 'retry'",
  jobId: "'messageId' with jobs.publish() or the idempotency plugin",
  deduplication: "'messageId' with jobs.publish() or the idempotency plugin",
  priority: "a separate queue, and the option 'priority' of run()",
  repeat: "schedule()",
  limiter: "'rateLimit'",
  connection: "a transport, such as redis(url)",
  lockDuration: "the redis() option 'retryAfterMs'",
  removeOnComplete:
    `the Jobs option 'keepMs', or no option at all; to reuse a job id, set restart: "finished"`,
  removeOnFail: "the client option 'deadLetter', or the Jobs option 'keepFailedMs'",
};

/** Any string given for these options may be a password, so errors never show it. */
const SECRET_OPTION_NAME = /(credentials|password|secrets?|token|cipher|sasl|bypass)$/i;

/** An error quotes at most this many characters of a value. */
const MAX_QUOTED_LENGTH = 100;

const MAX = Number.MAX_SAFE_INTEGER;

/**
 * Throws the error for an invalid option value. Secrets are redacted, and long text is shortened.
 *
 * @param name The option's name. If it suggests a secret, a string value is hidden entirely.
 * @param value The invalid value.
 * @param bound Describes the valid values. It completes the sentence "it must be …".
 * @throws {BabelQueueError} `invalid_option`, with the option, its value and what is allowed.
 */
export function refuseOption(name: string, value: unknown, bound: string): never {
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${truncateText(name, MAX_NAME_LENGTH)}' to ${
      describeValue(name, value)
    }: ` +
      `it must be ${bound}`,
  );
}

function describeValue(name: string, value: unknown): string {
  if (typeof value === "string") {
    if (value !== "" && SECRET_OPTION_NAME.test(name)) return "a string";
    // Redact more than is quoted, because the start of a secret may not look like one.
    const redacted = withoutSecrets(truncateText(value, MAX_MESSAGE_LENGTH));
    const quoted = `'${escapeInvisible(truncateText(redacted, MAX_QUOTED_LENGTH))}'`;
    return value.length > MAX_QUOTED_LENGTH ? `${quoted} (${value.length} characters)` : quoted;
  }
  if (typeof value === "object" && value !== null) {
    return Array.isArray(value) ? "an array" : "an object";
  }
  if (typeof value === "function") return "a function";
  return truncateText(String(value), MAX_QUOTED_LENGTH);
}

/** Hints at the real problem when a value such as `"5"` comes from an environment variable. */
function typeHint(value: unknown): string {
  return typeof value === "string" ? ", not a string" : "";
}

/**
 * Creates a check for an integer of at least `min`.
 *
 * @param min The smallest valid value. The largest is `Number.MAX_SAFE_INTEGER`.
 * @returns A check to pass to `checkOptions`.
 */
export function integer(min: number): OptionCheck {
  return (name, value) => {
    if (!Number.isSafeInteger(value) || (value as number) < min) {
      refuseOption(name, value, `an integer from ${min} to ${MAX}${typeHint(value)}`);
    }
  };
}

/**
 * Creates a check for a duration of at least `min` milliseconds. Fractions are allowed.
 *
 * @param min The shortest valid duration. `Infinity` and `NaN` are never valid.
 * @returns A check to pass to `checkOptions`.
 */
export function duration(min: number): OptionCheck {
  return (name, value) => {
    if (typeof value !== "number" || !(value >= min) || value > MAX) {
      refuseOption(name, value, `a number of milliseconds from ${min} to ${MAX}${typeHint(value)}`);
    }
  };
}

/**
 * Creates a check for one of the given strings.
 *
 * @param values The allowed strings, which are compared case-sensitively.
 * @returns A check to pass to `checkOptions`.
 */
export function oneOf(...values: readonly string[]): OptionCheck {
  return (name, value) => {
    if (!values.includes(value as string)) refuseOption(name, value, `one of ${values.join(", ")}`);
  };
}

/** Checks for a boolean. */
export const flag: OptionCheck = (name, value) => {
  if (typeof value !== "boolean") refuseOption(name, value, `true or false${typeHint(value)}`);
};
/** Checks for a non-empty string. */
export const text: OptionCheck = (name, value) => {
  if (typeof value !== "string" || value === "") {
    refuseOption(name, value, "a non-empty string");
  }
};
/**
 * Checks a part of a name, such as a prefix. It may be empty, but must not have stray characters
 * such as a trailing line break.
 */
export const namePart: OptionCheck = (name, value) => {
  if (typeof value !== "string") refuseOption(name, value, "a string");
  const strayCharacterProblem = slipOf(value);
  if (strayCharacterProblem !== undefined) {
    refuseOption(name, value, `a name without stray characters, but it ${strayCharacterProblem}`);
  }
};
/**
 * Checks the name of a queue, a group or a table. It rejects stray characters instead of removing
 * them, because the broker may already have messages under that name.
 */
export const plainName: OptionCheck = (name, value) => {
  text(name, value);
  namePart(name, value);
};
/** Checks for a function. */
export const callable: OptionCheck = (name, value) => {
  if (typeof value !== "function") refuseOption(name, value, "a function");
};
/** Checks for an `AbortSignal`, which may come from another realm. */
export const abortSignal: OptionCheck = (name, value) => {
  const candidate = value as Partial<AbortSignal> | null;
  if (
    typeof candidate?.aborted !== "boolean" || typeof candidate.addEventListener !== "function"
  ) {
    refuseOption(name, value, "an AbortSignal");
  }
};

/**
 * Checks that every option in an object is known and valid. `undefined` means not set.
 *
 * Each option, own or inherited, is read only once. Use the returned copy, so that you get the
 * values that were checked.
 *
 * @param options The user's options.
 * @param checks One check for each known option.
 * @param prefix Prepended to option names in error messages, such as `"retry."`.
 * @returns A plain object of the options that are set.
 * @throws {BabelQueueError} `invalid_option` if an option is unknown or its check fails.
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
      const bullmqHint = Object.hasOwn(BULLMQ_EQUIVALENTS, name)
        ? `; for BullMQ's '${name}', use ${BULLMQ_EQUIVALENTS[name]}`
        : "";
      throw new BabelQueueError(
        "invalid_option",
        `Cannot set option '${truncateText(prefix + name, MAX_NAME_LENGTH)}': unknown option; ` +
          `valid options are ${Object.keys(checks).join(", ")}${bullmqHint}`,
      );
    }
  }
  const checkedOptions: Record<string, unknown> = {};
  for (const name of Object.keys(checks)) {
    const value = (options as Record<string, unknown>)[name];
    if (value === undefined) continue;
    checks[name]!(prefix + name, value);
    checkedOptions[name] = value;
  }
  return checkedOptions as Options;
}
