/**
 * The members of ioredis that its documentation does not name. They are tested with ioredis 6.0. A user's client may
 * be of any version, so each function works without its member.
 *
 * @module
 */

/** The members of a client. */
interface Client {
  readonly isCluster?: boolean;
  readonly nodes?: unknown;
  readonly options?: { readonly keyPrefix?: string };
}

/** Returns true for a `Cluster`. Without the flag, its documented method `nodes` tells. */
export function isCluster(client: Client): boolean {
  return client.isCluster ?? typeof client.nodes === "function";
}

/** Returns the text that a client puts before every key. Only the listing of queues needs it. */
export function keyPrefixOf(client: Client): string {
  return client.options?.keyPrefix ?? "";
}

/** Empties the command of an error. ioredis puts a refused login there, and a log would show the password. */
export function hideCommand(error: Error & { readonly command?: { args?: unknown } }): void {
  if (error.command?.args !== undefined) error.command.args = [];
}
