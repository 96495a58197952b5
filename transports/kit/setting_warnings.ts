/**
 * Warns about connection settings that look like mistakes. They may be intentional, so a transport
 * neither rejects nor corrects them.
 *
 * @module
 */

import type { CredentialsOption } from "./credentials.ts";
import type { TransportContext } from "./transport.ts";
import { slipOf } from "../../internal/util/typed_text.ts";

/**
 * Emits a `setting` warning for URL query keys that have no effect on this transport.
 *
 * @param keys The unused keys. If the list is empty, nothing is emitted.
 * @param context Receives the warning.
 * @internal Exported for the packages of this library.
 */
export function warnOfUnusedKeys(
  keys: readonly string[],
  context: Pick<TransportContext, "emit">,
): void {
  if (keys.length === 0) return;
  const message = `these URL parameters have no effect on this transport: ${keys.join(", ")}`;
  context.emit({ type: "warning", code: "setting", message });
}

/**
 * Emits a `setting` warning if the URL contains a login and the `credentials` option is also set.
 * The option takes precedence on every broker.
 *
 * @param option The value of the `credentials` option.
 * @param inUrl The username and password from the URL, if any.
 * @param context Receives the warning.
 * @internal Exported for the packages of this library.
 */
export function warnOfTwoLogins(
  option: unknown,
  inUrl: { readonly username?: string | undefined; readonly password?: string | undefined },
  context: Pick<TransportContext, "emit">,
): void {
  if (option === undefined || !(inUrl.username || inUrl.password)) return;
  const message = "the username and password in the URL are ignored, because the option " +
    "'credentials' is set";
  context.emit({ type: "warning", code: "setting", message });
}

/**
 * Emits a `setting` warning, at most once, if the username or password has a stray character such
 * as a trailing line break. The broker may expect that character, so the value is not changed.
 *
 * @param option The value of the `credentials` option.
 * @param context Receives the warning.
 * @returns The option to use. A credentials function is wrapped so that every login is checked.
 * @internal Exported for the packages of this library.
 */
export function watchCredentials<Option extends CredentialsOption | object | undefined>(
  option: Option,
  context: Pick<TransportContext, "emit">,
): Option {
  let hasWarned = false;
  const checkLogin = <Login>(login: Login): Login => {
    for (const field of ["username", "password"]) {
      const value: unknown = Object(login)[field];
      const problem = typeof value === "string" && !hasWarned ? slipOf(value) : undefined;
      if (problem === undefined) continue;
      hasWarned = true;
      const message = `the ${field} in the credentials ${problem}; it is sent unchanged`;
      context.emit({ type: "warning", code: "setting", message });
    }
    return login;
  };
  if (typeof option !== "function") return checkLogin(option);
  return (async (signal: AbortSignal) => checkLogin(await option(signal))) as Option;
}
