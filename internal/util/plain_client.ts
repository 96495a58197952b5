/**
 * Tells the client of a library from a wrapper, which may choose a server by the async context of each call.
 *
 * @module
 */

/**
 * How to recognise the clients of some libraries.
 *
 * @internal Exported for the packages of this library.
 */
export interface ClientKind {
  /** The methods that a call passes on its way to the server. */
  readonly methods: readonly string[];
  /** For each library, a member that it defines beside those methods, and that a wrapper has no use for. */
  readonly signs: readonly string[];
}

interface Platform {
  readonly process?: {
    getBuiltinModule?(name: string): { types?: { isProxy(value: unknown): boolean } } | undefined;
  };
}

/**
 * Returns true if all calls of a client are known to go to the same place. That is not known of a proxy, of an
 * object with the same methods, or of a client on which a subclass or an assignment has replaced one of them.
 *
 * @internal Exported for the packages of this library.
 */
export function isPlainClient(client: object, { methods, signs }: ClientKind): boolean {
  const types = (globalThis as Platform).process?.getBuiltinModule?.("node:util")?.types;
  // Where the platform cannot tell, every client may be a proxy.
  if (types === undefined) return false;
  // Names of classes would not do, because a bundler changes them.
  for (let at: object | null = client; at !== null; at = Object.getPrototypeOf(at)) {
    if (types.isProxy(at)) return false;
    if (ownsOne(at, methods)) return ownsOne(at, signs) && !hasGetter(at, methods);
  }
  return false;
}

/** The start of a function, an arrow function or a method with an empty list of parameters. */
const NO_PARAMETERS = /^[\w$#\s]*\(\s*\)/;
/** The ways to an argument without a parameter. A bound function and a proxy show only `[native code]`. */
const HIDDEN_PARAMETERS = /\b(arguments|eval)\b|\[native code\]/;

/**
 * Returns true if a listener of a pool's `acquire` can reach the connection, and so choose a database, schema or role
 * for each statement. One that takes no argument only observes, as that of OpenTelemetry does.
 */
export function routesOnAcquire(pool: object): boolean {
  const listeners: unknown[] | undefined = Object(pool).listeners?.("acquire");
  return listeners?.some(takesArgument) ?? true;
}

/** `length` would not do, because it is also 0 with a rest or default parameter. */
function takesArgument(listener: unknown): boolean {
  const source = Function.prototype.toString.call(listener);
  return !NO_PARAMETERS.test(source) || HIDDEN_PARAMETERS.test(source);
}

function hasGetter(object: object, names: readonly string[]): boolean {
  return names.some((name) => Object.getOwnPropertyDescriptor(object, name)?.get !== undefined);
}

function ownsOne(object: object, names: readonly string[]): boolean {
  return names.some((name) => Object.hasOwn(object, name));
}
