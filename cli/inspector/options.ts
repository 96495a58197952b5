/**
 * The options of the inspector, and their checks.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";
import {
  callable,
  checkOptions,
  flag,
  type OptionCheck,
  plainName,
  refuseOption,
} from "@bq/core/transport";
import { labelForm } from "../text/label.ts";

/** Access control and permissions of the inspector. */
export interface InspectorOptions {
  /**
   * Authorizes each request. Only `true` allows it. A response is sent as it is, for example a
   * redirect to your login.
   */
  authorize(request: Request): boolean | Response | Promise<boolean | Response>;
  /**
   * The path under which the browser sees the inspector, such as `/admin/queues`.
   *
   * @default {"/"}
   */
  readonly basePath?: string;
  /**
   * Allows redrive, drop, edit, pause, resume, and the cancel of a job.
   *
   * @default {false}
   */
  readonly write?: boolean;
  /**
   * The only queues that can be opened, each with its dead letters. By default, all queues of the
   * broker.
   */
  readonly queues?: readonly string[];
  /**
   * The names under which your server is reached, without a port. `localhost` and IP addresses
   * always pass. Other names are refused, to prevent DNS rebinding.
   *
   * @default {[]}
   */
  readonly hosts?: readonly string[];
  /** A name for this broker on each page, with a colour: `staging`, or `production:red`. */
  readonly label?: string | undefined;
  /** Checks edited data before it is sent again, and throws to refuse it. */
  check?(urn: string, data: JsonObject): unknown;
}

function listOf(check: OptionCheck): OptionCheck {
  return (name, value) => {
    if (!Array.isArray(value)) refuseOption(name, value, "an array of names");
    value.forEach((item, index) => check(`${name}[${index}]`, item));
  };
}

function matching(form: RegExp, bound: string): OptionCheck {
  return (name, value) => {
    if (typeof value !== "string" || !form.test(value)) refuseOption(name, value, bound);
  };
}

const CHECKS: Readonly<Record<string, OptionCheck>> = {
  authorize: callable,
  basePath: matching(/^(\/(?!\.\.?(\/|$))[^\s/\\?#]+)*\/?$/, "a path such as '/admin/queues'"),
  write: flag,
  queues: listOf(plainName),
  hosts: listOf(matching(/^[\w.-]+$/, "a name such as 'ops.example.com', without scheme and port")),
  label: labelForm,
  check: callable,
};

/**
 * Returns the options when they are right.
 *
 * @throws {BabelQueueError} `invalid_option` otherwise.
 */
export function checkedOptions(options: InspectorOptions): InspectorOptions {
  if (options?.authorize === undefined) {
    refuseOption("authorize", undefined, "a function that decides who may use the inspector");
  }
  return checkOptions(options, CHECKS);
}
