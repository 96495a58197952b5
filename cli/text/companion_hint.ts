/**
 * Warns that an empty result may come from the wrong companion, in the commands and the inspector.
 *
 * A _companion_ is the store for timers, jobs and worker status. If none is configured, `bq` reads
 * the default one on the broker's own server, which is only a guess. Workers with another server or
 * key prefix store nothing there, so an empty result may be wrong.
 *
 * @module
 */

const HINT = "No companion store was specified, so bq used the default on the broker's server. " +
  "If your workers use a different store, pass --companion or set BQ_COMPANION.";

/** Appends the hint to a message that reports an empty result, if the companion was guessed. */
export function withCompanionHint(
  { guessesCompanion }: { readonly guessesCompanion: boolean },
  message: string,
): string {
  if (!guessesCompanion) return message;
  return `${message}${message.endsWith(".") ? "" : "."} ${HINT}`;
}
