/**
 * The warning of `stats` and `peek` when they cannot read the delayed messages in the companion.
 *
 * @module
 */

import { messageOf } from "@bq/core/transport";
import { EXIT } from "../terminal/exit.ts";
import type { Session } from "../setup/session.ts";

/** Warns that the companion failed. Only a configured companion affects the exit code. */
export function warnOfUnreadableTimers(session: Session, error: unknown): void {
  session.out.problem("warning", `Cannot read the timers. ${messageOf(error)}`);
  if (!session.guessesCompanion) session.exitCode = EXIT.partly;
}
