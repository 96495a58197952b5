/**
 * Defines and validates the inspector's options.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";
import type { OutboxWriterStore } from "@bq/core/outbox";
import {
  callable,
  checkOptions,
  flag,
  type OptionCheck,
  plainName,
  refuseOption,
} from "@bq/core/transport";
import { checkLabel } from "../text/label.ts";

/** Access control and permissions of the inspector. */
export interface InspectorOptions {
  /**
   * Authorizes each request. Only `true` allows it. A returned response is sent unchanged, for
   * example a redirect to your login page.
   */
  authorize(request: Request): boolean | Response | Promise<boolean | Response>;
  /**
   * The path under which the browser sees the inspector, such as `/admin/queues`.
   *
   * @default {"/"}
   */
  readonly basePath?: string;
  /**
   * Allows changes, such as redrive, drop, edit, pause, resume, and retrying or cancelling jobs.
   *
   * @default {false}
   */
  readonly write?: boolean;
  /**
   * Restricts the inspector to these queues and their dead letters. By default, all of the broker's
   * queues can be opened.
   *
   * Setting it also disables "Pause all", and hides the jobs of other queues.
   *
   * In a dead-letter queue that all queues share, a dead letter may name its `meta.queue` instead
   * of the queue where it failed. So list that name too, such as a queue's old name after a rename.
   * To allow every dead letter, list the dead-letter queue itself.
   */
  readonly queues?: readonly string[];
  /**
   * Your server's host names, without a port. `localhost` and IP addresses are always allowed.
   * Other names are refused, to prevent DNS rebinding.
   *
   * @default {[]}
   */
  readonly hosts?: readonly string[];
  /** Names this broker on every page, optionally with a colour: `staging` or `production:red`. */
  readonly label?: string | undefined;
  /** Your outbox store. With it, you can find and cancel a job that still waits there. */
  readonly outbox?: OutboxWriterStore | undefined;
  /** Validates edited data before it is republished. Throw to reject the edit. */
  check?(urn: string, data: JsonObject): unknown;
}

function listOf(check: OptionCheck): OptionCheck {
  return (name, value) => {
    if (!Array.isArray(value)) refuseOption(name, value, "an array of names");
    value.forEach((item, index) => check(`${name}[${index}]`, item));
  };
}

function matching(pattern: RegExp, expected: string): OptionCheck {
  return (name, value) => {
    if (typeof value !== "string" || !pattern.test(value)) refuseOption(name, value, expected);
  };
}

const OPTION_CHECKS: Readonly<Record<string, OptionCheck>> = {
  authorize: callable,
  // No segment may be empty, `.` or `..`, or contain whitespace, a backslash, `?` or `#`.
  basePath: matching(/^(\/(?!\.\.?(\/|$))[^\s/\\?#]+)*\/?$/, "a path such as '/admin/queues'"),
  write: flag,
  queues: listOf(plainName),
  hosts: listOf(
    matching(/^[\w.-]+$/, "a name such as 'ops.example.com', without a scheme or port"),
  ),
  label: checkLabel,
  outbox: (name, value) => {
    if (typeof Object(value).save === "function") return;
    refuseOption(name, value, "an outbox store, such as postgresStore(pool)");
  },
  check: callable,
};

/**
 * Returns the options after validating them.
 *
 * @throws {BabelQueueError} `invalid_option` if `authorize` is missing or an option is invalid.
 */
export function checkedOptions(options: InspectorOptions): InspectorOptions {
  if (options?.authorize === undefined) {
    refuseOption("authorize", undefined, "a function that decides who may use the inspector");
  }
  return checkOptions(options, OPTION_CHECKS);
}
