/**
 * The structural client interface, with its commands and replies. Any client that sends one command
 * and returns bytes fits it.
 *
 * @module
 */

import { isBytes } from "@bq/core/transport";

/** One argument of a command. */
export type RedisArgument = string | Uint8Array;

/** The reply to a command. Strings are bytes; a status such as `OK` may be a string. */
export type RedisReply =
  | Uint8Array
  | string
  | number
  | bigint
  | null
  | readonly RedisReply[];

/** Called when the client connects, or disconnects with an error. */
export type ConnectionListener = (up: boolean, error?: Error) => void;

/**
 * The part of a Redis client that the transport uses. It is structural, so any client and version
 * fits. Only `call` is required.
 *
 * @example Adapt a client of your own
 * ```ts ignore
 * const bq = new BabelQueue(redis({ client: { call: (args) => mine.sendRaw(args) } }));
 * ```
 */
export interface RedisClient {
  /**
   * Sends one command and resolves with its reply, as bytes. Rejects with the server's error text
   * (`WRONGTYPE …`) or with the error of the connection.
   *
   * @param args The command and its arguments.
   * @param key A key of the command, used to find the node in a cluster.
   * @param source The script of an `EVALSHA`. Most clients ignore it.
   */
  call(args: readonly RedisArgument[], key?: string, source?: string): Promise<RedisReply>;
  /** Connects. Absent if the client connects automatically. */
  connect?(): Promise<void>;
  /**
   * Makes a second client for blocking commands. It must run commands in order. The transport
   * connects and closes it. Without this method an idle worker polls.
   */
  duplicate?(): RedisClient;
  /** Disconnects at once; pending calls reject. */
  close?(): void | Promise<void>;
  /**
   * Drops the connection and reconnects. The transport calls it when commands get no reply for 10
   * seconds, and in the cases of `redial`.
   *
   * @param cause The reason.
   */
  reconnect?(cause: Error): void;
  /**
   * Drops the connection and reconnects. The transport calls it only when the server is no longer
   * the master, or when the client stays disconnected for 10 seconds.
   *
   * @param cause The reason.
   */
  redial?(cause: Error): void;
  /** True if the client connects to a Redis Cluster. */
  readonly cluster?: boolean;
  /** Returns a client for each master of a cluster. Without it the queues of a cluster cannot be listed. */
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
   * Adds a listener for every change of the connection. Returns a function that removes the
   * listener. Without it, `connected` is polled.
   */
  onConnection?(listener: ConnectionListener): () => void;
}

/** A Lua script as the server gets it. */
export interface Script {
  /** Name of its file, without ending. */
  readonly name: string;
  /** SHA-1 of the source, in hexadecimal. */
  readonly sha: string;
  /** The text. */
  readonly source: string;
}

/** One run of a script. */
export interface ScriptCall {
  /** The script. */
  readonly script: Script;
  /** Every key it touches; the first one routes the call in a cluster. */
  readonly keys: readonly string[];
  /** True when the script also works without its last key. It runs without it for a user who may not use that key. */
  readonly lastKeyIsOptional?: boolean;
  /** Its arguments. */
  readonly args: readonly RedisArgument[];
}

/** Returns the `EVALSHA` command of a script call. */
export function commandOf({ script, keys, args }: ScriptCall): RedisArgument[] {
  return ["EVALSHA", script.sha, `${keys.length}`, ...keys, ...args];
}

/** A plain command with its key. */
export interface PlainCommand {
  readonly command: readonly RedisArgument[];
  readonly key: string;
}

/** A script call or a plain command. */
export type Command = ScriptCall | PlainCommand;

const encoder: TextEncoder = new TextEncoder();
const decoder: TextDecoder = new TextDecoder();

/** Bytes of a reply, as a plain view. */
export function bytesOf(reply: RedisReply | undefined): Uint8Array {
  if (!isBytes(reply)) return encoder.encode(String(reply ?? ""));
  return new Uint8Array(reply.buffer, reply.byteOffset, reply.length);
}

/** Text of a reply. */
export function replyText(reply: RedisReply | undefined): string {
  if (!isBytes(reply)) return String(reply ?? "");
  if (reply.length === 0) return "";
  // With one message in flight most replies have one character, and the decoder is slow to start.
  return reply.length === 1 && reply[0]! < 0x80
    ? String.fromCharCode(reply[0]!)
    : decoder.decode(reply);
}

/** A client that the transport has made. */
export interface OwnClient extends RedisClient {
  /** As `call`, and resolves only when `minReplicas` replicas have the write. */
  store(args: readonly RedisArgument[], key: string, source?: string): Promise<RedisReply>;
}

/** Hears what the client of the main connection learns about its servers. */
export interface ClientWatcher {
  /** The server is about to lose its role, and must get no more writes. */
  leave(cause: Error): void;
  /** A master of a cluster cannot be used. The others still can. */
  outage(cause: Error): void;
  /** The outage is over. */
  recovered(): void;
}

/** The source of the transport's own clients. */
export interface OwnClients {
  /**
   * Makes the client of one dial. It may still need its `connect`.
   *
   * @param watcher Absent for a blocking client, which has no command timeout.
   */
  make(signal: AbortSignal, watcher?: ClientWatcher): Promise<OwnClient>;
  /** Ends every connection, and the work in the background. */
  close(): Promise<void>;
}
