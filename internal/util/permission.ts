/**
 * Recognises Deno's missing-permission errors, however a client has wrapped them, and turns them
 * into an error that names the `--allow-…` flag to add.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import { messageOf, orUndefined } from "../../core/thrown.ts";

const PERMISSION_ERROR_NAMES: readonly string[] = ["NotCapable", "PermissionDenied"];

/** Matches the message of Deno's error, for clients that discard the error and keep its text. */
const PERMISSION_MESSAGE = /Requires \w+ access|\bNotCapable\b/;

/** Maximum number of nested errors to inspect. */
const MAX_CAUSES = 32;

/** The fields that are read from an error that may come from the platform. */
interface SystemError {
  readonly name?: unknown;
  readonly code?: unknown;
  readonly syscall?: unknown;
  readonly cause?: unknown;
  readonly errors?: unknown;
}

/**
 * Translates an error that was caused by a missing Deno permission.
 *
 * @param doing The action that failed, for instance `connect to Redis`.
 * @param error What was thrown.
 * @returns A fatal error that names the flag to add, or `undefined` if no permission is missing.
 * @internal Exported for the packages of this library.
 */
export function permissionError(doing: string, error: unknown): ConnectionError | undefined {
  const denial = orUndefined(() => findPermissionError(error));
  if (denial === undefined) return undefined;
  const denialMessage = orUndefined(() => messageOf(denial)) ?? "";
  // A `PermissionDenied` without Deno's usual wording names no permission, so suggest no flag.
  if (
    !PERMISSION_MESSAGE.test(denialMessage) &&
    orUndefined(() => (denial as SystemError).name) === "PermissionDenied"
  ) {
    return new ConnectionError(`Cannot ${doing}: ${denialMessage}`, { fatal: true, cause: error });
  }
  // Deno's message usually names the flag. If not, use the kind of access, or assume `net`.
  const flag = /--allow-[a-z]+/.exec(denialMessage)?.[0] ??
    `--allow-${/\b(read|write|env|sys|run) access/.exec(denialMessage)?.[1] ?? "net"}`;
  const requirement = /Requires [^,]*/.exec(denialMessage)?.[0] ?? "Requires net access";
  return new ConnectionError(
    `Cannot ${doing}: this process ${
      requirement.replace("Requires", "has no")
    }; run Deno with ${flag}`,
    { fatal: true, cause: error },
  );
}

/** Searches `error` and its nested errors, breadth first, for the permission error. */
function findPermissionError(error: unknown): unknown {
  const candidates: unknown[] = [error];
  for (let visitedCount = 0; visitedCount < MAX_CAUSES && candidates.length > 0; visitedCount++) {
    const candidate = candidates.shift();
    if (typeof candidate !== "object" || candidate === null) continue;
    const { name, code, syscall, cause, errors } = candidate as SystemError;
    if (PERMISSION_ERROR_NAMES.includes(name as string)) return candidate;
    // Deno throws this form when a client resolves a host name through `node:dns`.
    if (code === "EPERM" && syscall === "getaddrinfo") return candidate;
    if (candidate instanceof Error && PERMISSION_MESSAGE.test(candidate.message)) return candidate;
    candidates.push(cause, ...(Array.isArray(errors) ? errors as unknown[] : []));
  }
  return undefined;
}
