/**
 * The error that asks the worker to run a handler again, after its transaction met a conflict and
 * was rolled back.
 *
 * @module
 */

import { DeferError } from "../../core/errors.ts";

/** The delivery runs again with freshly decoded data, and uses no attempt. */
export class RerunError extends DeferError {
  /** @internal */
  static override readonly bqName: string = "RerunError";

  constructor(cause: unknown) {
    super(0, "the transaction had a conflict and will run again", { cause });
  }
}
