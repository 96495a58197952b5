/**
 * The exit codes of `bq`, and the code of each error.
 *
 * @module
 */

/** The exit codes. */
export const EXIT = {
  done: 0,
  failed: 1,
  usage: 2,
  partly: 3,
  unreachable: 4,
  interrupted: 130,
} as const;

/** The command line is wrong, or lacks something. Nothing was changed. */
export class UsageError extends Error {
  override readonly name = "UsageError";
}

/** The `code` of an error. The config may bring a second copy of the core, so classes are not compared. */
export function codeOf(error: unknown): unknown {
  return (error as { readonly code?: unknown } | null | undefined)?.code;
}

/** The exit code of a command that ended with this error. */
export function exitCodeOf(error: unknown): number {
  const code = codeOf(error);
  if (error instanceof UsageError || code === "invalid_option") return EXIT.usage;
  // A missing package is reported as a failed connection, but the broker was never asked.
  const unreachable = code === "connection" && !("missingPackage" in Object(error));
  return unreachable ? EXIT.unreachable : EXIT.failed;
}
