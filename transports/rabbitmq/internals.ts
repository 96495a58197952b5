/**
 * The members and error texts of amqplib that its makers do not document. Tested with amqplib 2.3 and 2.4. Each use
 * checks for the member and has a fallback, so other versions work too.
 *
 * @module
 */

import { asError, systemClock, untilSilent } from "@bq/core/transport";
import type { Socket } from "node:net";
import type { RabbitChannel, RabbitConnection } from "./client.ts";

/** The protocol's connection inside the client's. A connection that recovers by itself does not show it. */
interface Inner {
  readonly stream?: Partial<Pick<Socket, "destroy" | "once" | "bytesRead">>;
  /** The interval that both sides have agreed on, in seconds. */
  readonly heartbeat?: number;
  readonly serverProperties?: { readonly version?: unknown };
}

function innerOf(connection: RabbitConnection | undefined): Inner {
  return (connection as { connection?: Inner } | undefined)?.connection ?? {};
}

/**
 * Destroys the socket of a connection. A broker that does not answer a close would keep the process alive until
 * its heartbeat is missed. Where the socket cannot be reached, the connection is closed in the documented way.
 */
export function cut(connection: RabbitConnection): void {
  const { stream } = innerOf(connection);
  if (stream?.destroy === undefined) connection.close().catch(() => {});
  else stream.destroy(new Error("the connection was destroyed"));
}

/**
 * Destroys a socket that is silent for two heartbeat intervals. The client alone can take three to notice that.
 *
 * @returns A function that tells if the process has stood still for an interval since its last call.
 */
export function watchHeartbeats(connection: RabbitConnection): () => boolean {
  const { stream, heartbeat } = innerOf(connection);
  if (!heartbeat || !stream?.bytesRead) return () => false;
  const closed = new AbortController();
  stream.once?.("close", () => closed.abort());
  // The time of day runs on while a machine sleeps.
  let awakeAtMs = systemClock.now();
  const hasStoodStill = (): boolean => systemClock.now() - awakeAtMs > 1_000 * heartbeat;
  void untilSilent(systemClock, 2_000 * heartbeat, () => {
    if (!hasStoodStill()) awakeAtMs = systemClock.now();
    return stream.bytesRead!;
  }, closed.signal).then((silent) => silent && stream.destroy?.(new Error("Heartbeat timeout")));
  return () => {
    const answer = hasStoodStill();
    if (answer) awakeAtMs = systemClock.now();
    return answer;
  };
}

/** Returns the broker's version, or undefined where the connection does not show it. */
export function brokerVersionOf(connection: RabbitConnection | undefined): string | undefined {
  const version = innerOf(connection).serverProperties?.version;
  return typeof version === "string" ? version : undefined;
}

/** The transactions of a channel. */
export interface Transactions {
  /** Makes all further settles wait for a commit. */
  select(): Promise<unknown>;
  commit(): Promise<unknown>;
}

/** The numbers of `tx.select` and `tx.commit` in the protocol. That of each answer is one more. */
const TX_SELECT = 90 << 16 | 10;
const TX_COMMIT = 90 << 16 | 20;

/** Returns the transactions of a channel, or undefined where the client cannot send a method by its number. */
export function transactionsOf(channel: RabbitChannel): Transactions | undefined {
  const { rpc } = channel as {
    rpc?(method: number, fields: object, answer: number): Promise<unknown>;
  };
  if (typeof rpc !== "function") return undefined;
  const call = (method: number): Promise<unknown> => rpc.call(channel, method, {}, method + 1);
  return { select: () => call(TX_SELECT), commit: () => call(TX_COMMIT) };
}

/** Returns true when the broker refused a publish. Any other error of a confirmation counts as uncertain. */
export function isNack({ message }: Error): boolean {
  return /nacked/.test(message);
}

/** Returns true when the client refused a call on a closed channel or connection, so that nothing was sent. */
export function isClosedChannelError(error: unknown): boolean {
  return asError(error).name === "IllegalOperationError";
}

/** Returns true when an error only says that its channel is closed. */
export function isGone(error: unknown): boolean {
  return isClosedChannelError(error) ||
    /^channel (ended|closed|closing)/i.test(asError(error).message);
}

/** Returns true when the owner has closed a connection that recovers by itself. */
export function isClosedByOwner(error: unknown): boolean {
  return asError(error).message === "Connection closed";
}

/** Returns true when the first answer of a server does not follow the protocol. */
export function isForeignProtocol({ message }: Error): boolean {
  return /^(Invalid frame|Unknown frame type|Frame size \d+ exceeds|Frame on channel != 0)/
    .test(message);
}

/** Returns true when the broker accepted the login and then refused the virtual host. */
export function isRefusedVhost({ message }: Error): boolean {
  return /Expected ConnectionOpenOk/.test(message);
}
