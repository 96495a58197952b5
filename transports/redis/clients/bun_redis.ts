/**
 * The adapter for `Bun.redis` and other instances of `Bun.RedisClient`.
 *
 * Bun decodes every reply as UTF-8, which corrupts binary messages. So commands that can return a
 * message run inside a Lua wrapper, which encodes each byte above 127 as the character with that
 * code point. Converting the decoded text to Latin-1 then restores the original bytes.
 *
 * The wrapper makes Redis do more work for non-ASCII bodies, and Bun's client is slower than
 * ioredis with large messages. Bun does not report a refused connection, so the error says "no
 * answer" when Redis is not running.
 *
 * @module
 */

import { messageOf } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import type {
  ConnectionListener,
  OwnClient,
  OwnClientFactory,
  RedisArgument,
  RedisReply,
} from "../client.ts";
import { isServerReply, UnsentError } from "../errors.ts";
import { DefaultWait, type DefaultWaitSetup } from "./default_wait.ts";

declare const Bun: { SHA1: { hash(text: string, encoding: "hex"): string } };

/** An upper bound on the framing bytes that the Redis protocol adds to each argument. */
const MAX_FRAMING_BYTES = 20;

/** The part of `Bun.RedisClient` that the transport uses. It does not depend on Bun's types. */
export interface BunRedisLike {
  /** True if a command would be sent immediately. */
  readonly connected: boolean;
  /** The bytes of a partly received reply, plus the bytes that are waiting to be written. */
  readonly bufferedAmount?: number;
  /** Sends a command. Arguments may be bytes, but strings in the reply are decoded as text. */
  send(command: string, args: never[]): Promise<unknown>;
  /** Creates a client with the same address and options. */
  duplicate(): Promise<BunRedisLike>;
  /** Connects to the server. */
  connect(): Promise<unknown>;
  /** Disconnects immediately. */
  close(): void;
}

/**
 * Creates each connection as a duplicate of the user's client, which is never used directly. Bun
 * does not report a lost connection, and stops reconnecting after a number of attempts, so the
 * transport has to be able to replace a failed client.
 *
 * Closing the user's client therefore does not stop a worker. An idempotency store does use that
 * client directly, so the user must close it at shutdown, or an unresponsive server keeps the
 * process alive.
 */
export class BunClients implements OwnClientFactory {
  declare readonly cluster?: never;
  readonly #userClient: BunRedisLike;
  readonly #defaultWaitSetup: DefaultWaitSetup | undefined;

  constructor(userClient: BunRedisLike, defaultWaitSetup?: DefaultWaitSetup) {
    this.#userClient = userClient;
    this.#defaultWaitSetup = defaultWaitSetup;
  }

  /** Returns a factory whose clients wait for a replica after a write that must not be lost. */
  withDefaultWait(setup: DefaultWaitSetup): BunClients {
    return new BunClients(this.#userClient, setup);
  }

  async make(): Promise<OwnClient> {
    return new BunClient(await this.#userClient.duplicate(), this.#defaultWaitSetup);
  }

  async close(): Promise<void> {}
}

class BunClient implements OwnClient {
  readonly defaultWait: DefaultWait | undefined;
  readonly #client: BunRedisLike;
  #listener: ConnectionListener | undefined;
  /** `bufferedAmount` when `bytesRead` was last read, plus the size of the commands sent since. */
  #maxExpectedBuffered = 0;
  #bytesRead = 0;

  constructor(client: BunRedisLike, defaultWaitSetup: DefaultWaitSetup | undefined) {
    this.#client = client;
    this.defaultWait = defaultWaitSetup && new DefaultWait(this, defaultWaitSetup);
  }

  /** Bun has no byte counter, so buffer growth that sent commands do not explain counts as read. */
  get bytesRead(): number {
    const buffered = this.#client.bufferedAmount ?? 0;
    this.#bytesRead += Math.max(0, buffered - this.#maxExpectedBuffered);
    this.#maxExpectedBuffered = buffered;
    return this.#bytesRead;
  }

  async connect(): Promise<void> {
    const connecting = this.#client.connect();
    // If the login is refused, Bun passes the reason only to a pending command, so send one.
    const probeResult = this.#client.send("ECHO", ["role"] as never[]).catch((error) => error);
    await connecting.catch(async (error) => Promise.reject(await probeResult ?? error));
    // Bun selects the database after `connect` has resolved, and disconnects if that is refused.
    const error = await probeResult;
    if (!this.#client.connected && error instanceof Error) throw error;
  }

  async call(args: readonly RedisArgument[], _key?: string, source?: string): Promise<RedisReply> {
    const wrappedCommand = wrapCommand(args, source);
    const [command, ...commandArgs] = wrappedCommand ?? args;
    for (const argument of wrappedCommand ?? args) {
      this.#maxExpectedBuffered += Buffer.byteLength(argument) + MAX_FRAMING_BYTES;
    }
    try {
      if (!this.#client.connected) throw new UnsentError("the connection is closed");
      const reply = await this.#client.send(command as string, commandArgs as never[]);
      return toRedisReply(reply, wrappedCommand ? "latin1" : "utf8");
    } catch (cause) {
      // Bun sets `code` on every error, so `isServerReply` would mistake an error reply from the server
      // for a connection error. Test a copy that has no code.
      const error = new Error(messageOf(cause), { cause });
      if (isServerReply(error)) throw error;
      this.#listener?.(false, error);
      throw cause;
    }
  }

  store(args: readonly RedisArgument[], key: string, source?: string): Promise<RedisReply> {
    const write = (): Promise<RedisReply> => this.call(args, key, source);
    return this.defaultWait?.writeAndConfirm(write) ?? write();
  }

  onConnection(listener: ConnectionListener): () => void {
    this.#listener = listener;
    return () => this.#listener = undefined;
  }

  close(): void {
    this.#client.close();
  }
}

/** Wraps a script so that its reply survives UTF-8 decoding. ASCII strings pass unchanged. */
function wrapScript(source: RedisArgument): string {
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

/** Maps each script's SHA-1 to the SHA-1 of its wrapped version. */
const WRAPPED_SHAS: Record<string, string> = {};

/** Rewrites a command that can return a message as a wrapped script. Undefined for all others. */
function wrapCommand(args: readonly RedisArgument[], source?: string): RedisArgument[] | undefined {
  const [command, firstArg, ...otherArgs] = args as [string, RedisArgument, ...RedisArgument[]];
  if (command === "EVAL") return [command, wrapScript(firstArg), ...otherArgs];
  if (command === "LRANGE" || command === "ZRANGE") {
    return ["EVAL", wrapScript("return redis.pcall(unpack(ARGV))"), "1", firstArg, ...args];
  }
  // Only `EVALSHA` comes with a script's `source`. Its first argument is the script's SHA-1.
  if (source === undefined) return undefined;
  return [
    command,
    WRAPPED_SHAS[firstArg as string] ??= Bun.SHA1.hash(wrapScript(source), "hex"),
    ...otherArgs,
  ];
}

/** Converts strings to bytes, and a RESP3 map to the flat list that RESP2 would return. */
function toRedisReply(reply: unknown, encoding: "latin1" | "utf8"): RedisReply {
  if (typeof reply === "string") return Buffer.from(reply, encoding);
  if (typeof reply !== "object" || reply === null) return reply as RedisReply;
  const items = Array.isArray(reply) ? reply : Object.entries(reply).flat();
  return items.map((item) => toRedisReply(item, encoding));
}
