/**
 * Validates the options of `Jobs` and its `publish`, and the _parts_ of a job: the jobs that it
 * waits for.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import {
  checkOptions,
  duration,
  type OptionCheck,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import type { Outbox } from "../../outbox/mod.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import { acceptAnyValue, PUBLISH_CHECKS } from "../../runtime/api/publish_options.ts";
import { withSnapshots } from "./snapshot.ts";
import type { JobPart, JobPublishOptions } from "./types.ts";

const MAX_PARTS = 20_000;

/** Returns a check that refuses any value but `false`. `requirement` goes into the error. */
function forbiddenOption(requirement: string): OptionCheck {
  return (name, value) => {
    if (value !== false) refuseOption(name, value, requirement);
  };
}

function checkRestart(name: string, value: unknown): void {
  if (typeof value === "boolean" || value === "finished") return;
  refuseOption(name, value, 'true, false or "finished"');
}

const refuseCancelable = /* @__PURE__ */ forbiddenOption(
  "omitted, because jobs.cancel() can cancel any job",
);

const JOB_CHECKS = {
  ...PUBLISH_CHECKS,
  cancelable: refuseCancelable,
  restart: checkRestart,
  deadlineMs: duration(1),
  after: acceptAnyValue,
  transaction: acceptAnyValue,
};

/**
 * Validates the options of a job, and those of its parts in the option `after`.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function checkJobOptions(rawOptions: JobPublishOptions): JobPublishOptions {
  const { after, ...options } = checkOptions(rawOptions, JOB_CHECKS);
  if (Object.hasOwn(rawOptions, "transaction")) {
    // An unset variable must not turn into a publish that survives the rollback.
    if (options.transaction === undefined) {
      throw transactionError("the option 'transaction' is undefined. Pass one, or omit the option");
    }
    if (options.key !== undefined) throw keyInTransactionError();
    if (after !== undefined) {
      const cure = "Let the worker create the parts, with the option 'after' of jobs.handle()";
      throw transactionError(`it has the option 'after'. ${cure}`);
    }
  }
  if (options.restart !== undefined && options.messageId === undefined) {
    refuseOption("restart", options.restart, "omitted unless 'messageId' is set");
  }
  if (after === undefined) {
    const { deadlineMs } = options;
    if (deadlineMs !== undefined) {
      refuseOption("deadlineMs", deadlineMs, "omitted unless 'after' is set");
    }
    return options;
  }
  return { ...options, after: checkParts(after).map(withSnapshots) };
}

/**
 * Validates a list of parts.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function checkParts(after: unknown): JobPart[] {
  const { timeoutMs: _timeoutMs, signal: _signal, ...messageChecks } = PUBLISH_CHECKS;
  const partChecks = {
    ...messageChecks,
    cancelable: refuseCancelable,
    messageId: forbiddenOption("omitted, because a part's id is derived from its parent job"),
    message: acceptAnyValue,
    data: acceptAnyValue,
  };
  if (!Array.isArray(after)) return refuseOption("after", after, "an array of parts");
  if (after.length > MAX_PARTS) refuseOption("after.length", after.length, `at most ${MAX_PARTS}`);
  return Array.from(after as JobPart[], (part, index) => {
    const name = `after[${index}]`;
    if (part instanceof Promise) refuseOption(name, part, "a part; await it, as with Promise.all");
    return checkOptions(part, partChecks, `${name}.`);
  });
}

export function transactionError(reason: string): BabelQueueError {
  return new BabelQueueError("invalid_option", `Cannot publish a job in a transaction: ${reason}`);
}

/** A job's row has the job's id as its key, and a relay may start the job through a timer. */
export function keyInTransactionError(): BabelQueueError {
  return transactionError(
    "it has a 'key', whose order would not be kept. Omit it, or use outbox.publish()",
  );
}

/** @throws {BabelQueueError} `invalid_option` unless the option `outbox` can hold this client's jobs. */
export function checkOutbox(outbox: Outbox, client: ClientInternals): void {
  const refuse = (reason: string): never => {
    throw new BabelQueueError("invalid_option", `Cannot use the option 'outbox': ${reason}`);
  };
  if (outbox?.["~client"] === undefined) refuse("it is no Outbox; pass new Outbox(bq, store)");
  if (outbox["~client"] !== client) {
    refuse("it belongs to another client, whose plugins may differ; create it with the same bq");
  }
  if (outbox["~rowsOfKey"] === undefined) {
    refuse("its store cannot find a job's row; use postgresStore, mysqlStore or sqliteStore");
  }
}
