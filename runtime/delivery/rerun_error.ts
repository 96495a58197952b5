/**
 * The end of a run whose work was undone.
 *
 * @module
 */

import { DeferError } from "../../core/errors.ts";

/** The transaction of a handler has met a conflict. Its delivery runs again with fresh data, and uses no attempt. */
export class RerunError extends DeferError {
  /** @internal */
  static override readonly bqName: string = "RerunError";

  constructor(cause: unknown) {
    super(0, "its transaction has met a conflict, and runs again", { cause });
  }
}
