/**
 * Helpers for two optional methods of a transport: `peek`, which reads messages without removing
 * them, and `diagnose`, which checks the broker's setup.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { messageOf } from "../../core/thrown.ts";
import type { Finding } from "./transport.ts";

/**
 * Parses the cursor of a `peek`, and returns the groups that `form` captures.
 *
 * @param queue The queue's name, for the error message.
 * @param cursor The value of the option `after`.
 * @param form The pattern of this transport's cursors.
 * @throws {BabelQueueError} `invalid_option` if the cursor does not match.
 */
export function readCursor(queue: string, cursor: string, form: RegExp): string[] {
  const match = form.exec(cursor);
  if (match !== null) return match.slice(1);
  throw new BabelQueueError(
    "invalid_option",
    `Cannot peek at '${queue}': 'after' is not a valid cursor for this broker`,
  );
}

/**
 * Rejects the `after` option of `peek`, for a broker that has no cursors.
 *
 * @param queue The queue's name, for the error message.
 * @param after The cursor that the caller passed, if any.
 * @throws {BabelQueueError} `unsupported` if the option is set.
 */
export function refuseCursor(queue: string, after: string | undefined): void {
  if (after === undefined) return;
  throw new BabelQueueError(
    "unsupported",
    `Cannot peek at '${queue}' after a cursor: this broker can only read a queue from the start`,
  );
}

/**
 * Describes one check that `diagnose` runs.
 *
 * @internal Exported for the packages of this library.
 */
export interface Check {
  /** The check's name, such as `eviction`. */
  readonly check: string;
  /** The queue that is checked. Absent if the check is not about one queue. */
  readonly queue?: string;
  /** The message to report if the check finds no fault. */
  readonly ok: string;
  /** The fix to suggest if the check throws, usually a permission to grant. */
  readonly needs: string;
  /** The level to report if the check throws. The default is `warning`. */
  readonly failure?: "warning" | "error";
}

/**
 * A problem that a check has found.
 *
 * @internal Exported for the packages of this library.
 */
export interface Fault {
  /** `error` if the problem loses or stalls messages, and `warning` if it might. */
  readonly level: "warning" | "error";
  /** A sentence that describes the problem. */
  readonly message: string;
  /** The suggested fix. */
  readonly cure: string;
  /** True if the fault only reports that a setting could not be read. */
  readonly unchecked?: true;
}

/**
 * Creates the warning for a setting that could not be read, so that its check is not shown as `ok`.
 *
 * @param what The setting, and why it was not read.
 * @param cure How to make the setting readable, or how to check it manually.
 * @internal Exported for the packages of this library.
 */
export function notChecked(what: string, cure: string): Fault {
  return { level: "warning", message: `not checked: ${what}`, cure, unchecked: true };
}

/**
 * Runs one check. If the check throws, the error becomes a finding, so that other checks still run.
 *
 * @param check The check's name, and what to report if it passes or throws.
 * @param find Returns the faults. If all is well, it may return a message to use instead of `ok`.
 * @returns At least one finding.
 * @internal Exported for the packages of this library.
 */
export async function runCheck(
  { check, queue, ok, needs, failure = "warning" }: Check,
  find: () => readonly Fault[] | string | Promise<readonly Fault[] | string>,
): Promise<Finding[]> {
  const subject = { check, ...(queue === undefined ? {} : { queue }) };
  try {
    const result = await find();
    if (typeof result === "string") return [{ ...subject, level: "ok", message: result }];
    if (result.length === 0) return [{ ...subject, level: "ok", message: ok }];
    return result.map((fault) => ({ ...subject, ...fault }));
  } catch (error) {
    const message = `the check could not be completed: ${messageOf(error)}`;
    // An `invalid_option` error already says what to change.
    const cure = Object(error).code === "invalid_option"
      ? "change the name or option as the error describes"
      : needs;
    return [{
      ...subject,
      level: failure,
      message,
      cure,
      ...(failure === "warning" && { unchecked: true }),
    }];
  }
}

/** A smaller clock skew is harmless. Also, some brokers report their time in whole seconds only. */
const MAX_SKEW_MS = 2_000;

/**
 * Checks the local clock against the broker's.
 *
 * @param brokerMs The broker's time, in Unix milliseconds. `NaN` means that it reports none.
 * @param askedMs The local time at which the request was sent.
 * @param answeredMs The local time at which the response arrived.
 * @returns One fault if the clocks differ by more than 2 seconds, and otherwise none.
 * @internal Exported for the packages of this library.
 */
export function skewFaults(brokerMs: number, askedMs: number, answeredMs: number): Fault[] {
  if (Number.isNaN(brokerMs)) throw new Error("the broker does not report its time");
  // The broker read its clock at some point between `askedMs` and `answeredMs`, so only the amount
  // by which `brokerMs` lies outside that interval is certain to be skew.
  const skewMs = Math.max(brokerMs - answeredMs, askedMs - brokerMs);
  if (skewMs <= MAX_SKEW_MS) return [];
  const direction = brokerMs > answeredMs ? "behind" : "ahead of";
  return [{
    level: "warning",
    message: `this machine's clock is ${Math.round(skewMs / 1_000)} s ${direction} the broker's, ` +
      "so delays and leases can expire at the wrong time",
    cure: "synchronise the clocks of the broker and all workers, for example with NTP",
  }];
}
