/**
 * Isolates the transport's use of amqplib's undocumented members and error messages. It is tested
 * with amqplib 2.3 and 2.4. Each use checks that the member exists and has a fallback, so that
 * other versions work too.
 *
 * @module
 */

import { asError, systemClock, untilSilent } from "@bq/core/transport";
import type { Socket } from "node:net";
import type { RabbitChannel, RabbitConnection } from "./client.ts";

/** amqplib's protocol-level connection. It is hidden if the `recovery` option is in use. */
interface InnerConnection {
  readonly stream?: Partial<Pick<Socket, "destroy" | "once" | "bytesRead">>;
  /** The negotiated heartbeat interval, in seconds. */
  readonly heartbeat?: number;
  readonly channelMax?: number;
  readonly serverProperties?: { readonly version?: unknown };
}

function innerConnectionOf(connection: RabbitConnection | undefined): InnerConnection {
  return (connection as { connection?: InnerConnection } | undefined)?.connection ?? {};
}

/**
 * Destroys a connection's socket. Otherwise, a broker that does not answer a close would keep the
 * process alive until a heartbeat is missed. Falls back to `close` if the socket is not accessible.
 */
export function destroySocket(connection: RabbitConnection): void {
  const { stream } = innerConnectionOf(connection);
  if (stream?.destroy === undefined) connection.close().catch(() => {});
  else stream.destroy(new Error("the connection was destroyed"));
}

/**
 * Destroys the socket once it has received nothing for two heartbeat intervals. On its own, amqplib
 * can take three intervals to notice. Does nothing if heartbeats are off or the socket is hidden.
 *
 * @returns A function that reports whether the process was frozen for more than an interval, as on
 *   a serverless platform. It returns true only once for each freeze.
 */
export function watchHeartbeats(connection: RabbitConnection): () => boolean {
  const { stream, heartbeat: heartbeatSeconds } = innerConnectionOf(connection);
  if (!heartbeatSeconds || !stream?.bytesRead) return () => false;
  const socketClosed = new AbortController();
  stream.once?.("close", () => socketClosed.abort());
  // Use wall-clock time, because it keeps advancing while the machine is suspended.
  let lastAwakeAtMs = systemClock.now();
  const wasFrozen = (): boolean => systemClock.now() - lastAwakeAtMs > 1_000 * heartbeatSeconds;
  void untilSilent(systemClock, 2_000 * heartbeatSeconds, () => {
    // `untilSilent` polls this callback, so a long gap between calls means a freeze. The old time
    // is then kept until the function returned below has reported the freeze.
    if (!wasFrozen()) lastAwakeAtMs = systemClock.now();
    return stream.bytesRead!;
  }, socketClosed.signal).then((isSilent) =>
    isSilent && stream.destroy?.(new Error("Heartbeat timeout"))
  );
  return () => {
    const hasThawed = wasFrozen();
    if (hasThawed) lastAwakeAtMs = systemClock.now();
    return hasThawed;
  };
}

/** Returns the broker's version, or undefined if the connection does not expose it. */
export function brokerVersionOf(connection: RabbitConnection | undefined): string | undefined {
  const version = innerConnectionOf(connection).serverProperties?.version;
  return typeof version === "string" ? version : undefined;
}

/** Returns the negotiated `channel_max`, or undefined if the connection does not expose it. */
export function channelMaxOf(connection: RabbitConnection | undefined): number | undefined {
  return innerConnectionOf(connection).channelMax;
}

/** A channel's AMQP transaction methods, which amqplib's public API does not offer. */
export interface Transactions {
  /** Starts transaction mode, in which acks and nacks take effect only at a commit. */
  select(): Promise<unknown>;
  commit(): Promise<unknown>;
}

/** AMQP method ids, as `class << 16 | method`; `tx` is class 90. A reply's id is one higher. */
const TX_SELECT = 90 << 16 | 10;
const TX_COMMIT = 90 << 16 | 20;

/** Returns a channel's transaction methods, or undefined if amqplib cannot send a method by id. */
export function transactionsOf(channel: RabbitChannel): Transactions | undefined {
  const { rpc } = channel as {
    rpc?(methodId: number, fields: object, replyId: number): Promise<unknown>;
  };
  if (typeof rpc !== "function") return undefined;
  const sendMethod = (methodId: number): Promise<unknown> =>
    rpc.call(channel, methodId, {}, methodId + 1);
  return { select: () => sendMethod(TX_SELECT), commit: () => sendMethod(TX_COMMIT) };
}

/** Returns true if the broker nacked a publish. After other errors, the outcome is uncertain. */
export function isNack({ message }: Error): boolean {
  return /nacked/.test(message);
}

/** Returns true if amqplib sent nothing, because the channel or connection was already closed. */
export function isClosedChannelError(error: unknown): boolean {
  return asError(error).name === "IllegalOperationError";
}

/** Like `isClosedChannelError`, but also true for a call that was pending when a channel closed. */
export function isChannelGone(error: unknown): boolean {
  return isClosedChannelError(error) ||
    /^channel (ended|closed|closing)/i.test(asError(error).message);
}

/** Returns true if the user has closed a connection that has the `recovery` option. */
export function isClosedByOwner(error: unknown): boolean {
  return asError(error).message === "Connection closed";
}

/** Returns true if the server's first reply is not valid AMQP 0-9-1. */
export function isForeignProtocol({ message }: Error): boolean {
  return /^(Invalid frame|Unknown frame type|Frame size \d+ exceeds|Frame on channel != 0)/
    .test(message);
}

/** Returns true if the broker accepted the login, but then refused the virtual host. */
export function isRefusedVhost({ message }: Error): boolean {
  return /Expected ConnectionOpenOk/.test(message);
}
