/**
 * The members of ioredis that its documentation does not name. They are tested with ioredis 5.11, 6.0 and 6.2. A user's client may
 * be of any version, so each function works without its member.
 *
 * @module
 */

/** The members of a client. */
interface Client {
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
  /** The `keyPrefix` of node-redis 6: of a client, a pool, a cluster or Sentinels. */
  readonly _keyPrefix?: { readonly length: number };
  sendCommand?(command: object): Promise<unknown>;
  pipeline?(): {
    readonly _queue?: readonly { getKeys?(): readonly unknown[] }[];
    callBuffer?(name: string, key: string): unknown;
  };
}

/** The class `Command`. */
type CommandClass = new (name: string, args: unknown[]) => { args?: unknown };

/** Sends a command, and gives its reply as bytes. */
export type Call = (name: string, args: unknown[]) => Promise<unknown>;

/** Returns true for a `Cluster`. Without the flag, its documented method `nodes` tells. */
export function isCluster(client: Client): boolean {
  return client.isCluster ?? typeof client.nodes === "function";
}

/** Returns the text that a client puts before every key. Only the listing of queues needs it. */
export function keyPrefixOf(client: Client): string {
  return losesKeyPrefix(client) ? "" : client.options?.keyPrefix ?? "";
}

/**
 * Returns true for a client that has a `keyPrefix`, and does not apply it to the transport's commands. node-redis
 * prefixes no raw command. With automatic pipelines, the commands are written in lower case.
 */
export function losesKeyPrefix(client: Client): boolean {
  if (client._keyPrefix?.length) return true;
  return Boolean(client.options?.keyPrefix) && !hasAutoPipelining(client) && overlooksKeys(client);
}

/** Returns true for iovalkey and ioredis before 5.9, which find no keys in a command that is written in capitals. */
export function overlooksKeys(client: Client): boolean {
  // This pipeline is never sent. It only shows how the client builds a command.
  const pipeline = client.pipeline?.();
  pipeline?.callBuffer?.("LLEN", "key");
  return pipeline?._queue?.[0]?.getKeys?.().length === 0;
}

/** Returns true for a client that collects its commands into pipelines. */
export function hasAutoPipelining(client: Client): boolean {
  return Boolean(client.options?.enableAutoPipelining);
}

/** Returns the bytes that the socket of a client has received. */
export function bytesReadOf(client: Client): number | undefined {
  return client.stream?.bytesRead;
}

/** Returns true for a client that asks Sentinels for its master, and does not hear of their failovers. */
export function missesFailovers({ options }: Client): boolean {
  return Array.isArray(options?.sentinels) && options.failoverDetector === false;
}

/** Empties the command of an error. ioredis puts a refused login there, and a log would show the password. */
export function hideCommand(error: Error & { readonly command?: { args?: unknown } }): void {
  if (error.command?.args !== undefined) error.command.args = [];
}

/**
 * Returns a call that empties the command and the reply of ioredis afterwards. V8 keeps both until a full collection,
 * and with them the bodies. Bench: `redrive.bench.ts`, on Deno about 20 MB less.
 *
 * @returns Nothing when a member is missing, or when the client has an option that only `callBuffer` applies.
 */
export function releasingCall(client: Client, Command: CommandClass | undefined): Call | undefined {
  const { options } = client;
  if (!options || !client.sendCommand || !Command) return undefined;
  if (options.keyPrefix || options.enableAutoPipelining || options.showFriendlyErrorStack) {
    return undefined;
  }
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
