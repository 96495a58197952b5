/**
 * Works around a bug in iovalkey and in ioredis before 6.2: with `enableAutoPipelining`, their
 * `callBuffer` loses the command's name. So each command is sent through its dedicated method, such
 * as `rpushBuffer`.
 *
 * @module
 */

import {
  type Call,
  hasAutoPipelining,
  isCluster,
  missesUpperCaseCommandKeys,
} from "../internals.ts";

/** Returns a replacement for `callBuffer`, or undefined if the client does not auto-pipeline. */
export function autoPipelinedCall(client: object): Call | undefined {
  if (!hasAutoPipelining(client)) return undefined;
  // The `Cluster` of iovalkey and of ioredis before 5.9 mistakes a script's hash for its key, and
  // would add the script to the wrong node's pipeline. The application's commands in that pipeline
  // would fail too, so with these clients each command gets a pipeline of its own.
  const needsOwnPipeline = isCluster(client) && missesUpperCaseCommandKeys(client);
  return (name, args) => {
    const method = `${name.toLowerCase()}Buffer`;
    if (!(method in client)) return Object(client).callBuffer(name, ...args);
    const reply: Promise<object> = needsOwnPipeline
      ? sendSeparately(client, method, args)
      : Object(client)[method](...args);
    // `hgetallBuffer` converts the server's flat list to an object, so convert it back.
    return name === "HGETALL" ? reply.then((hash) => Object.entries(hash).flat()) : reply;
  };
}

async function sendSeparately(client: object, method: string, args: unknown[]): Promise<unknown> {
  const [[error, reply]] = await Object(client).pipeline()[method](...args).exec();
  if (error) throw error;
  return reply;
}
