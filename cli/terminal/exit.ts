/**
 * Defines the exit codes of `bq`, and maps errors to them.
 *
 * @module
 */

/** The exit codes. `partly` means partly done; `unreachable` is a broker or companion outage. */
export const EXIT = {
  done: 0,
  failed: 1,
  usage: 2,
  partly: 3,
  unreachable: 4,
  interrupted: 130,
} as const;

/** The command line is invalid or incomplete. Nothing was changed. */
export class UsageError extends Error {
  override readonly name = "UsageError";
}

/**
 * Returns an error's `code`. Use it instead of `instanceof`, because the config may import a second
 * copy of `@bq/core`, which has its own error classes.
 */
export function codeOf(error: unknown): unknown {
  return (error as { readonly code?: unknown } | null | undefined)?.code;
}

export function exitCodeOf(error: unknown): number {
  const code = codeOf(error);
  if (error instanceof UsageError || code === "invalid_option") return EXIT.usage;
  // A missing package also has the code `connection`, although the broker was never contacted.
  const isUnreachable = code === "connection" && !("missingPackage" in Object(error));
  return isUnreachable ? EXIT.unreachable : EXIT.failed;
}
