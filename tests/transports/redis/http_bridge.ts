/**
 * A local stand-in for Upstash: a _bridge_ that accepts commands in Upstash's HTTP format, and runs
 * them on a real Redis.
 *
 * @module
 */

import { toBase64Text } from "../../../core/base64.ts";
import { type Answer, RespClient } from "../../fixtures/brokers/mod.ts";
import { withHttp } from "../../fixtures/http.ts";

/** The token that a new bridge accepts. */
export const TOKEN = "first-token";

/** A running bridge. */
export interface Bridge {
  url: string;
  /** The token that the bridge accepts. */
  token: string;
  /** A direct connection to Redis. */
  readonly redis: RespClient;
  /** The commands that the bridge has run. */
  readonly commands: string[][];
  /** Responses for the next requests, which then run no command. */
  readonly faults: Response[];
  /** If set, handles each command instead. `run` runs the command, and returns its response. */
  intercept?:
    | ((run: () => Promise<Response>, command: string[]) => Response | Promise<Response>)
    | undefined;
}

/** Encodes a reply's byte strings as base64, except for "OK". */
function encodeReply(answer: Answer): unknown {
  if (Array.isArray(answer)) return answer.map(encodeReply);
  if (!(answer instanceof Uint8Array)) return answer;
  const text = toBase64Text(answer);
  return text === btoa("OK") ? "OK" : text;
}

/** Runs a bridge to the Redis on a port while `work` runs. */
export async function withBridge(
  port: number,
  work: (bridge: Bridge) => Promise<void>,
): Promise<void> {
  const redis = await RespClient.connect(port);
  const bridge: Bridge = { url: "", token: TOKEN, redis, commands: [], faults: [] };
  await withHttp(async (request) => {
    const command: string[] = await request.json();
    if (request.headers.get("authorization") !== `Bearer ${bridge.token}`) {
      return Response.json({ error: "Unauthorized" }, { status: 401 });
    }
    if (request.headers.get("upstash-encoding") !== "base64") {
      return Response.json({ error: "ERR this bridge needs base64 replies" }, { status: 400 });
    }
    if (bridge.faults.length > 0) return bridge.faults.shift()!;
    const run = (): Promise<Response> => {
      bridge.commands.push(command);
      return redis.call(...command).then(
        (answer) => Response.json({ result: encodeReply(answer) }),
        ({ message }) => Response.json({ error: message }, { status: 400 }),
      );
    };
    return await (bridge.intercept?.(run, command) ?? run());
  }, (url) => work(Object.assign(bridge, { url }))).finally(() => redis.close());
}

/** Starts a bridge that several tests share. */
export function startBridge(port: number): Promise<{ url: string; close(): Promise<void> }> {
  return new Promise((resolve, reject) => {
    const closing = Promise.withResolvers<void>();
    const close = (): Promise<void> => {
      closing.resolve();
      return closed;
    };
    const closed = withBridge(port, ({ url }) => {
      resolve({ url, close });
      return closing.promise;
    });
    closed.catch(reject);
  });
}
