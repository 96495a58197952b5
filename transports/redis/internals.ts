/**
 * Wraps the undocumented members of ioredis that the transport relies on. They are tested with
 * ioredis 5.11, 6.0 and 6.2. The user's client may be of any version, so each function still works
 * if the member that it reads is missing.
 *
 * @module
 */

/** The members that this file reads from a client. All but `_keyPrefix` belong to ioredis. */
interface ClientInternals {
  readonly isCluster?: boolean;
  readonly nodes?: unknown;
  readonly stream?: { readonly bytesRead?: number };
  readonly options?: {
    readonly keyPrefix?: string;
    readonly sentinels?: unknown;
    readonly failoverDetector?: boolean;
    readonly enableAutoPipelining?: boolean;
    readonly showFriendlyErrorStack?: boolean;
  };
  /** Where node-redis 6 keeps the `keyPrefix` of a client, pool, cluster or Sentinel client. */
  readonly _keyPrefix?: { readonly length: number };
  sendCommand?(command: object): Promise<unknown>;
  pipeline?(): {
    readonly _queue?: readonly { getKeys?(): readonly unknown[] }[];
    callBuffer?(name: string, key: string): unknown;
  };
}

/** ioredis's `Command` class. */
type CommandClass = new (name: string, args: unknown[]) => { args?: unknown };

/** Sends a command and resolves with its reply as bytes. */
export type Call = (name: string, args: unknown[]) => Promise<unknown>;

/** Returns true for an ioredis `Cluster`. Falls back on the documented `nodes` method. */
export function isCluster(client: ClientInternals): boolean {
  return client.isCluster ?? typeof client.nodes === "function";
}

/** Returns the prefix that the client adds to the transport's keys. Only queue listing needs it. */
export function keyPrefixOf(client: ClientInternals): string {
  return losesKeyPrefix(client) ? "" : client.options?.keyPrefix ?? "";
}

/**
 * Returns true if the client has a `keyPrefix` but does not apply it to the transport's commands.
 * node-redis never prefixes raw commands. Nor does a client that cannot find a command's keys (see
 * `missesUpperCaseCommandKeys`), unless it uses auto-pipelining, where command names are sent in lower case.
 */
export function losesKeyPrefix(client: ClientInternals): boolean {
  if (client._keyPrefix?.length) return true;
  return Boolean(client.options?.keyPrefix) && !hasAutoPipelining(client) &&
    missesUpperCaseCommandKeys(client);
}

/**
 * Returns true if the client cannot tell which arguments are keys when a command's name is in upper
 * case. That applies to iovalkey, and to ioredis before 5.9.
 */
export function missesUpperCaseCommandKeys(client: ClientInternals): boolean {
  // This pipeline is never sent. It only shows how the client builds a command.
  const pipeline = client.pipeline?.();
  pipeline?.callBuffer?.("LLEN", "key");
  return pipeline?._queue?.[0]?.getKeys?.().length === 0;
}

export function hasAutoPipelining(client: ClientInternals): boolean {
  return Boolean(client.options?.enableAutoPipelining);
}

export function bytesReadOf(client: ClientInternals): number | undefined {
  return client.stream?.bytesRead;
}

/** Returns true if the client uses Sentinels but ignores the failovers that they announce. */
export function missesFailovers({ options }: ClientInternals): boolean {
  return Array.isArray(options?.sentinels) && options.failoverDetector === false;
}

/**
 * Clears the arguments of the command that ioredis attaches to an error, which would otherwise show
 * up in logs. They may include a password, or the bodies of all messages in a batch.
 */
export function hideCommand(error: unknown): void {
  const command = (error as { readonly command?: { args?: unknown } } | undefined)?.command;
  if (command?.args !== undefined) command.args = [];
}

/**
 * Returns a replacement for `callBuffer` that clears ioredis's command arguments and reply array
 * after each successful call. Otherwise V8 retains both, including the message bodies, until a full
 * garbage collection. In `redrive.bench.ts` this saves about 20 MB on Deno.
 *
 * @returns Undefined if a required member is missing, or if the client has an option that only
 *   `callBuffer` applies.
 */
export function createMemoryReleasingCall(
  client: ClientInternals,
  Command: CommandClass | undefined,
): Call | undefined {
  const { options } = client;
  if (!options || !client.sendCommand || !Command) return undefined;
  if (options.keyPrefix || options.enableAutoPipelining || options.showFriendlyErrorStack) {
    return undefined;
  }
  // Build a throwaway command to check that this version keeps the arguments in `args`.
  if (!Array.isArray(new Command("PING", []).args)) return undefined;
  return (name, args) => {
    const command = new Command(name, args);
    return client.sendCommand!(command).then((reply) => {
      command.args = [];
      if (!Array.isArray(reply)) return reply;
      const copy = reply.slice();
      reply.fill(null);
      return copy;
    });
  };
}
