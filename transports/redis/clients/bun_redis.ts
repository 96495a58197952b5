/**
 * The adapter for `Bun.redis` and other instances of `Bun.RedisClient`.
 *
 * @module
 */

import { messageOf } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import type {
  ConnectionListener,
  OwnClient,
  OwnClients,
  RedisArgument,
  RedisReply,
} from "../client.ts";
import { isAnswer, UnsentError } from "../errors.ts";

declare const Bun: { SHA1: { hash(text: string, encoding: "hex"): string } };

/** More than the protocol adds to a word of a command. */
const FRAME_BYTES = 20;

/** The part of a `Bun.RedisClient` that the transport uses. It is structural, so it needs none of Bun's types. */
export interface BunRedisLike {
  /** True when a command would be sent now. */
  readonly connected: boolean;
  /** The bytes of an incomplete reply, plus those that wait to be written. */
  readonly bufferedAmount?: number;
  /** Sends a command. Its arguments may be bytes, but the strings of its reply are text. */
  send(command: string, args: never[]): Promise<unknown>;
  /** Makes a client with the same address and options. */
  duplicate(): Promise<BunRedisLike>;
  /** Connects. */
  connect(): Promise<unknown>;
  /** Disconnects at once. */
  close(): void;
}

/**
 * Makes each connection as a duplicate of the user's client, and never uses that client itself. Bun reports no
 * lost connection, and stops reconnecting after some tries, so the transport replaces a duplicate that has failed.
 */
export class BunClients implements OwnClients {
  declare readonly cluster?: never;
  readonly #original: BunRedisLike;

  constructor(original: BunRedisLike) {
    this.#original = original;
  }

  async make(): Promise<OwnClient> {
    return new BunClient(await this.#original.duplicate());
  }

  async close(): Promise<void> {}
}

class BunClient implements OwnClient {
  readonly #client: BunRedisLike;
  #listener: ConnectionListener | undefined;
  /** The most that Bun's buffers can hold, unless bytes have arrived since the last look. */
  #explained = 0;
  #bytesRead = 0;
  /** The option `minReplicas` is refused beside a client. */
  readonly store: OwnClient["store"] = this.call;

  constructor(client: BunRedisLike) {
    this.#client = client;
  }

  get bytesRead(): number {
    const buffered = this.#client.bufferedAmount ?? 0;
    this.#bytesRead += Math.max(0, buffered - this.#explained);
    this.#explained = buffered;
    return this.#bytesRead;
  }

  async connect(): Promise<void> {
    const connecting = this.#client.connect();
    // Only a waiting command gets the reason of a refused login.
    const probe = this.#client.send("ECHO", ["role"] as never[]).catch((error) => error);
    await connecting.catch(async (error) => Promise.reject(await probe ?? error));
    // Bun selects the database after `connect` has resolved, and disconnects if that is refused.
    const error = await probe;
    if (!this.#client.connected && error instanceof Error) throw error;
  }

  async call(args: readonly RedisArgument[], _key?: string, source?: string): Promise<RedisReply> {
    const scripted = asScript(args, source);
    const [command, ...rest] = scripted ?? args;
    for (const word of scripted ?? args) this.#explained += Buffer.byteLength(word) + FRAME_BYTES;
    try {
      if (!this.#client.connected) throw new UnsentError("the connection is closed");
      const reply = await this.#client.send(command as string, rest as never[]);
      return replyOf(reply, scripted ? "latin1" : "utf8");
    } catch (cause) {
      // Bun gives every error a code, which would mark an error reply as an error of the connection.
      const error = new Error(messageOf(cause), { cause });
      if (isAnswer(error)) throw error;
      this.#listener?.(false, error);
      throw cause;
    }
  }

  onConnection(listener: ConnectionListener): () => void {
    this.#listener = listener;
    return () => this.#listener = undefined;
  }

  close(): void {
    this.#client.close();
  }
}

/**
 * Bun decodes every reply as UTF-8, which destroys other bytes. So this wraps a script, and the server sends each
 * byte above 127 as the character of that number. Text in ASCII is only scanned.
 */
function wrapped(source: RedisArgument): string {
  return String.raw`local function run() ${source}
end
local wide
local function encode(value)
  if type(value) == 'table' then
    for at = 1, #value do value[at] = encode(value[at]) end
  elseif type(value) == 'string' and value:match('^[^\128-\255]*()') <= #value then
    if not wide then
      wide = {}
      for n = 128, 255 do wide[string.char(n)] = string.char(192 + n / 64, 128 + n % 64) end
    end
    return (value:gsub('[\128-\255]', wide))
  end
  return value
end
return encode(run())`;
}

/** The SHA-1 of each wrapped script, by that of the script. */
const WRAPPED_SHAS: Record<string, string> = {};

/** Returns a command whose reply can hold a message as the call of a wrapped script, and nothing for any other. */
function asScript(args: readonly RedisArgument[], source?: string): RedisArgument[] | undefined {
  const [command, first, ...rest] = args as [string, RedisArgument, ...RedisArgument[]];
  if (command === "EVAL") return [command, wrapped(first), ...rest];
  if (command === "LRANGE" || command === "ZRANGE") {
    return ["EVAL", wrapped("return redis.pcall(unpack(ARGV))"), "1", first, ...args];
  }
  if (source === undefined) return undefined;
  return [
    command,
    WRAPPED_SHAS[first as string] ??= Bun.SHA1.hash(wrapped(source), "hex"),
    ...rest,
  ];
}

/** Turns strings into bytes, and a map of RESP3 into the flat list of RESP2. */
function replyOf(reply: unknown, encoding: "latin1" | "utf8"): RedisReply {
  if (typeof reply === "string") return Buffer.from(reply, encoding);
  if (typeof reply !== "object" || reply === null) return reply as RedisReply;
  const items = Array.isArray(reply) ? reply : Object.entries(reply).flat();
  return items.map((item) => replyOf(item, encoding));
}
