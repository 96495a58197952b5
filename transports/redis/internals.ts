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
  sendCommand?(command: object): Promise<unknown>;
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
  return client.options?.keyPrefix ?? "";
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
