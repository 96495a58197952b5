/**
 * Prepares the values that pass between a job's handler and its stored record. It validates the
 * result and the progress, and warns of those that cannot be stored.
 *
 * They are stored encrypted (_sealed_) from the moment that the handler has personal data. That is
 * either from its start (`sealIfPersonal`), or from the first value that is decrypted for it
 * (`openerFor`).
 *
 * @module
 */

import { messageOf } from "../../core/thrown.ts";
import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import type { TextEncryption } from "../../runtime/api/text_encryption.ts";
import type { JobRun } from "./job_run.ts";
import { Opener } from "./opening.ts";
import { type HandlerOutput, toStorable } from "./output_fields.ts";
import { toStoredMessage } from "./record_format.ts";
import { findInheritedEncryption, Sealer } from "./sealing.ts";

export class HandlerValues {
  readonly #client: ClientInternals;
  /** The URNs that have already caused a warning about a result that cannot be stored. */
  readonly #warnedUrns: Map<string, true> = new BoundedMap(1_000);

  constructor(client: ClientInternals) {
    this.#client = client;
  }

  /**
   * Returns what to store for a handler's return value. A one-expression handler may return a value
   * that cannot be stored, such as a `Response`. Its work has still succeeded, so the job is done,
   * and its record gets the reason instead.
   */
  toOutput(value: unknown, ctx: MessageContext, run: JobRun | undefined): HandlerOutput {
    // A handler that was skipped because of its mark returns nothing. Keep the stored result then.
    if (value === undefined) return {};
    try {
      const maxBytes = run?.storedJob.record?.maxResultBytes;
      const result = toStorable(value, "result", hasPersonalData(ctx, run), maxBytes);
      return { result, resultError: undefined };
    } catch (error) {
      return this.#refuseResult(error, ctx);
    }
  }

  /** Never throws: that would fail a healthy job, or crash the process if called in a callback. */
  reportProgress(value: unknown, ctx: MessageContext, run: JobRun): void {
    try {
      run.progress(toStorable(value, "progress", hasPersonalData(ctx, run)));
    } catch (error) {
      warnOfIgnoredProgress(error, ctx, run);
    }
  }

  /** Starts the encryption if the message has marked values, or is a part of an encrypted job. */
  sealIfPersonal(ctx: MessageContext, run: JobRun): void {
    const encryption = ctx["~encryption"] ??
      findInheritedEncryption(this.#client, run.storedJob.record);
    if (encryption) this.#startSealing(ctx, run, encryption);
  }

  /** Whatever a handler makes of a decrypted value is personal data too, including an error. */
  openerFor(ctx: MessageContext, run: JobRun): Opener {
    const openedValues: unknown[] = [];
    return new Opener(this.#client, (encryption, value) => {
      openedValues.push(value);
      // The redactor below sees the list grow, so only the first value has to set it up.
      if (openedValues.length > 1) return;
      this.#startSealing(ctx, run, encryption);
      const redact = (error: unknown): unknown => encryption.redactOutputs(error, openedValues);
      ctx.cleanErrors(Object.assign(redact, { values: () => openedValues }));
    });
  }

  #refuseResult(error: unknown, ctx: MessageContext): HandlerOutput {
    const resultError = describeRefusal(error, ctx);
    if (!this.#warnedUrns.has(ctx.urn)) {
      this.#warnedUrns.set(ctx.urn, true);
      const message = `${resultError}; such '${ctx.urn}' jobs are done, but jobs.result() rejects`;
      ctx.emit({ level: "warn", type: "warning", code: "resultIgnored", message });
    }
    return { result: undefined, resultError };
  }

  /** Has the run's result and progress encrypted from now on. */
  #startSealing(ctx: MessageContext, run: JobRun, encryption: TextEncryption): void {
    const refusal = (field: string, error: unknown): Error =>
      new Error(`Cannot encrypt the ${field} of a job: ${messageOf(error)}`);
    const isInherited = !ctx["~encryption"] &&
      findInheritedEncryption(this.#client, run.storedJob.record) !== undefined;
    run.sealer ??= new Sealer(this.#client, ctx, encryption, isInherited, {
      ofResult: (error) => this.#refuseResult(refusal("result", error), ctx),
      ofProgress: (error) => warnOfIgnoredProgress(refusal("progress", error), ctx, run),
    });
  }
}

function hasPersonalData(ctx: MessageContext, run: JobRun | undefined): boolean {
  return run?.sealer !== undefined || ctx["~encryption"] !== undefined;
}

/** Says why a value was not stored. The error may quote a key or a getter's error, so redact it. */
function describeRefusal(error: unknown, ctx: MessageContext): string {
  return toStoredMessage(ctx.redactError(error));
}

/** Warns once for each run that its progress is not stored. */
function warnOfIgnoredProgress(error: unknown, ctx: MessageContext, run: JobRun): void {
  if (run.hasWarnedOfProgress) return;
  run.hasWarnedOfProgress = true;
  const message = `${describeRefusal(error, ctx)} (job '${ctx.messageId}')`;
  ctx.emit({ level: "warn", type: "warning", code: "progressIgnored", message });
}
