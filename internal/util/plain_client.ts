/**
 * Distinguishes a _plain_ database or Redis client, exactly as its library created it, from a
 * wrapper. A wrapper may pick a server from each call's async context, so stores combine the calls
 * of different callers only on a plain client.
 *
 * These checks cannot detect a patched prototype, a replaced `unsafe` method on `postgres` or
 * `Bun.sql`, or a listener on the callback pool underlying `mysql2/promise`.
 *
 * @module
 */

/**
 * Describes how to recognise the clients of one or more libraries.
 *
 * @internal Exported for the packages of this library.
 */
export interface ClientKind {
  /** The methods that a call goes through on its way to the server. */
  readonly methods: readonly string[];
  /** For each library, a member that it defines next to `methods` but a wrapper would not need. */
  readonly signs: readonly string[];
}

interface Platform {
  readonly process?: {
    getBuiltinModule?(name: string): { types?: { isProxy(value: unknown): boolean } } | undefined;
  };
}

/**
 * Returns true if all of a client's calls are known to go to the same server. That is unknown for a
 * proxy, a lookalike object, or a client with a method replaced by a subclass or an assignment.
 *
 * @internal Exported for the packages of this library.
 */
export function isPlainClient(client: object, { methods, signs }: ClientKind): boolean {
  const types = (globalThis as Platform).process?.getBuiltinModule?.("node:util")?.types;
  // If the platform cannot detect proxies, assume that any client may be one.
  if (types === undefined) return false;
  // The first object in the prototype chain that defines one of `methods` must be the library's
  // own, as shown by `signs`. Class names are no help, because bundlers change them.
  for (let owner: object | null = client; owner !== null; owner = Object.getPrototypeOf(owner)) {
    if (types.isProxy(owner)) return false;
    if (hasAnyOwn(owner, methods)) return hasAnyOwn(owner, signs) && !hasGetter(owner, methods);
  }
  return false;
}

/** Matches the source of a function, arrow function or method that declares no parameters. */
const NO_PARAMETERS = /^[\w$#\s]*\(\s*\)/;
/** Source that may read undeclared arguments. Bound functions and proxies show `[native code]`. */
const HIDDEN_PARAMETERS = /\b(arguments|eval)\b|\[native code\]/;

/**
 * Returns true if a listener for the pool's `acquire` event can access the connection, and so could
 * choose a database, schema or role for each statement. A listener that takes no argument, such as
 * OpenTelemetry's, only observes.
 */
export function routesOnAcquire(pool: object): boolean {
  const listeners: unknown[] | undefined = Object(pool).listeners?.("acquire");
  return listeners?.some(takesArgument) ?? true;
}

/** Inspects the source, because `length` is also 0 with a rest or default parameter. */
function takesArgument(listener: unknown): boolean {
  const source = Function.prototype.toString.call(listener);
  return !NO_PARAMETERS.test(source) || HIDDEN_PARAMETERS.test(source);
}

function hasGetter(object: object, names: readonly string[]): boolean {
  return names.some((name) => Object.getOwnPropertyDescriptor(object, name)?.get !== undefined);
}

function hasAnyOwn(object: object, names: readonly string[]): boolean {
  return names.some((name) => Object.hasOwn(object, name));
}
