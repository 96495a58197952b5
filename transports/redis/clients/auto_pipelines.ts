/**
 * Sends commands over a client with `enableAutoPipelining`. There, `callBuffer` of iovalkey and of ioredis before 6.2
 * loses the name of the command. So each command goes through its own method, such as `rpushBuffer`.
 *
 * @module
 */

import { type Call, hasAutoPipelining, isCluster, overlooksKeys } from "../internals.ts";

/** Returns the replacement for `callBuffer`, or nothing for a client without automatic pipelines. */
export function autoPipelinedCall(client: object): Call | undefined {
  if (!hasAutoPipelining(client)) return undefined;
  // A cluster of these versions takes the hash of a script for its key. The script would join the pipeline of
  // another node, and fail together with the application's commands in it.
  const sendsAlone = isCluster(client) && overlooksKeys(client);
  return (name, args) => {
    const method = `${name.toLowerCase()}Buffer`;
    if (!(method in client)) return Object(client).callBuffer(name, ...args);
    const reply: Promise<object> = sendsAlone
      ? inOwnPipeline(client, method, args)
      : Object(client)[method](...args);
    // The method of this one command turns the server's list into an object.
    return name === "HGETALL" ? reply.then((hash) => Object.entries(hash).flat()) : reply;
  };
}

async function inOwnPipeline(client: object, method: string, args: unknown[]): Promise<unknown> {
  const [[error, reply]] = await Object(client).pipeline()[method](...args).exec();
  if (error) throw error;
  return reply;
}
