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

function hasGetter(object: object, names: readonly string[]): boolean {
  return names.some((name) => Object.getOwnPropertyDescriptor(object, name)?.get !== undefined);
}

function ownsOne(object: object, names: readonly string[]): boolean {
  return names.some((name) => Object.hasOwn(object, name));
}
