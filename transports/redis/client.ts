/**
 * Defines `RedisClient`, the interface through which the transport uses any Redis client library,
 * and helpers for its commands and replies. A client only has to send a command and return bytes.
 *
 * @module
 */

import { isBytes } from "@bq/core/transport";

/** One argument of a command. */
export type RedisArgument = string | Uint8Array;

/** The reply to a command. Bulk strings arrive as bytes; a status such as `OK` may be a string. */
export type RedisReply =
  | Uint8Array
  | string
  | number
  | bigint
  | null
  | readonly RedisReply[];

/**
 * Called with `up` true when the client connects, and with `up` false when it disconnects. A client
 * that cannot tell when it is back reports `up` with the error, and the transport then probes it.
 */
export type ConnectionListener = (up: boolean, error?: Error) => void;

/**
 * The part of a Redis client that the transport uses. The type is structural, so it is not tied to
 * any client library or version. Only `call` is required.
 *
 * @example Adapt a client of your own
 * ```ts ignore
 * const bq = new BabelQueue(redis({ client: { call: (args) => mine.sendRaw(args) } }));
 * ```
 */
export interface RedisClient {
  /**
   * Sends one command and resolves with its reply, as bytes. Rejects with the server's error text
   * (`WRONGTYPE …`) or with a connection error.
   *
   * @param args The command and its arguments.
   * @param key A key of the command, used to find the node in a cluster.
   * @param source The script's source, if the command is `EVALSHA`. Most clients ignore it.
   */
  call(args: readonly RedisArgument[], key?: string, source?: string): Promise<RedisReply>;
  /** Connects. Absent if the client connects automatically. */
  connect?(): Promise<void>;
  /**
   * Creates a second client for blocking commands. That client must run commands in order, and the
   * transport connects and closes it. Without this method, an idle worker polls.
   */
  duplicate?(): RedisClient;
  /** Disconnects immediately. Pending calls reject. */
  close?(): void | Promise<void>;
  /**
   * Drops the connection and reconnects. The transport calls it when commands get no reply for 10
   * seconds, and also in every case that is listed for `redial`.
   *
   * @param cause The reason.
   */
  reconnect?(cause: Error): void;
  /**
   * Drops the connection and reconnects, if the client has no `reconnect`. The transport calls it
   * only when the server is no longer the master, or the client stays disconnected for 10 seconds.
   *
   * @param cause The reason.
   */
  redial?(cause: Error): void;
  /** True if the client connects to a Redis Cluster. */
  readonly cluster?: boolean;
  /** Returns a client for each master of a cluster. Required for listing a cluster's queues. */
  masters?(): Promise<readonly Pick<RedisClient, "call">[]>;
  /** The prefix that the client adds to every key. */
  readonly keyPrefix?: string;
  /**
   * True if the client is closed permanently and will not reconnect. Absent if the client does not
   * report this.
   */
  readonly ended?: boolean;
  /** True if a command would be sent immediately. Absent if the client does not report this. */
  readonly connected?: boolean;
  /**
   * The number of bytes received so far. While it grows, the transport does not call `reconnect`,
   * so that a large reply on a slow link can finish.
   */
  readonly bytesRead?: number | undefined;
  /**
   * Registers a listener for connects and disconnects, and returns a function that removes it.
   * Without this method, the transport polls `connected`.
   */
  onConnection?(listener: ConnectionListener): () => void;
}

/** A Lua script. It is sent by its `sha`, or by its `source` if the server has not cached it. */
export interface Script {
  /** The script's file name, without the extension. */
  readonly name: string;
  /** SHA-1 of the source, in hexadecimal. */
  readonly sha: string;
  readonly source: string;
}

export interface ScriptCall {
  readonly script: Script;
  /** Every key that the script touches. In a cluster, the first key selects the node. */
  readonly keys: readonly string[];
  /** True if the script can run without its last key, should the server's ACL forbid that key. */
  readonly lastKeyIsOptional?: boolean;
  readonly args: readonly RedisArgument[];
}

export function toEvalshaCommand({ script, keys, args }: ScriptCall): RedisArgument[] {
  return ["EVALSHA", script.sha, `${keys.length}`, ...keys, ...args];
}

/** A command to send as is, with the key that selects the node in a cluster. */
export interface PlainCommand {
  readonly command: readonly RedisArgument[];
  readonly key: string;
}

export type Command = ScriptCall | PlainCommand;

const encoder: TextEncoder = new TextEncoder();
/** `ignoreBOM` keeps a byte order mark, which is part of an id or a queue's name. */
const decoder: TextDecoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** Returns a reply as a plain `Uint8Array`, never a `Buffer`. Bytes are not copied. */
export function bytesOf(reply: RedisReply | undefined): Uint8Array {
  if (!isBytes(reply)) return encoder.encode(String(reply ?? ""));
  return new Uint8Array(reply.buffer, reply.byteOffset, reply.length);
}

/** Decodes a reply as UTF-8 text. A null or missing reply becomes `""`. */
export function replyText(reply: RedisReply | undefined): string {
  if (!isBytes(reply)) return String(reply ?? "");
  if (reply.length === 0) return "";
  // With one message in flight, most replies are a single character, and `TextDecoder` has a high
  // cost per call.
  return reply.length === 1 && reply[0]! < 0x80
    ? String.fromCharCode(reply[0]!)
    : decoder.decode(reply);
}

/** A client that the transport created, as opposed to one that the user passed in. */
export interface OwnClient extends RedisClient {
  /** Like `call`, but also waits for replicas, by default or as `minReplicas` requires. */
  store(args: readonly RedisArgument[], key: string, source?: string): Promise<RedisReply>;
  /** Absent if `minReplicas` is set, and on a cluster, where each node has its own. */
  readonly defaultWait?: {
    /** True while writes wait for a replica. */
    readonly isActive: boolean;
    /** Takes the text of `INFO replication`. */
    observe(info: string): void;
    /** Returns the error to report for a failed command. */
    explain(error: Error): Error;
  } | undefined;
}

/** Receives the failovers and outages that the main connection's client detects. */
export interface ClientWatcher {
  /** The server is about to stop being the master, and must receive no more writes. */
  onDemotion(cause: Error): void;
  /** One master of a cluster is unavailable. The other masters can still be used. */
  outage(cause: Error): void;
  /** The outage that was reported to `outage` is over. */
  recovered(): void;
}

export interface OwnClientFactory {
  /**
   * Creates the client for one connection attempt. The caller must call its `connect`, if any.
   *
   * @param watcher Absent if the client is for blocking commands. Such a client also has no command
   *   timeout.
   */
  make(signal: AbortSignal, watcher?: ClientWatcher): Promise<OwnClient>;
  /** Closes every connection and stops all background work. */
  close(): Promise<void>;
}
