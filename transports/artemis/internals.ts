/**
 * Wraps the undocumented members of rhea, the AMQP client, that the transport relies on. Tested
 * with rhea 3.0. If a member that guards against message loss is missing, `assertSupported` makes
 * the transport refuse to start. The other members have a fallback.
 *
 * @module
 */

import { ConnectionError } from "@bq/core/transport";
import type { Socket } from "node:net";
import type { AmqpDelivery, AmqpSender, AmqpSession, RheaConnection, Typed } from "./client.ts";

/** The rhea version that the transport is tested with. */
export const TESTED_VERSION = "3.0";

/** The message format is an unsigned 32-bit integer. */
const MAX_MESSAGE_FORMAT = 0xffff_ffff;

// Each `Inner…` type lists the undocumented members of one kind of rhea object.
interface InnerConnection {
  /** Writes all pending frames. */
  _process?(): void;
  /** Stops a socket's timers and removes its listeners. */
  abort_socket?(socket: Socket): void;
  /** While this is false, rhea writes nothing. */
  socket_ready?: boolean;
  /** The timer that closes the connection if the broker is silent for too long. */
  readonly heartbeat_in?: number;
  /** The client's open frame. rhea restarts `heartbeat_in` unless its `idle_time_out` is 0. */
  readonly local?: { readonly open: { idle_time_out: number } };
}

interface InnerSession {
  /** `process` writes the settlements that would otherwise wait for the end of the tick. */
  readonly incoming: { process(session: AmqpSession): void };
  /** Handles an incoming transfer frame, which carries a message or a part of it. */
  on_transfer(frame: { readonly performative: { message_format?: unknown } }): void;
}

interface InnerSender {
  /** The number of messages written to the link so far. */
  readonly delivery_count: number;
  /** How many more messages the broker currently allows the link to send. */
  readonly credit: number;
}

/** A disposition frame: the outcome (`state`) of the deliveries with ids `first` to `last`. */
interface Disposition {
  readonly first: number;
  readonly last?: number | undefined;
  readonly settled?: boolean | undefined;
  readonly state?: Typed;
}

interface InnerCoordinator {
  /** The attach frame that rhea is going to send to open the link. */
  readonly local: { readonly attach: { target: unknown } };
  on_attach(frame: { readonly performative: { target: unknown } }): void;
}

/**
 * Checks that this version of rhea has the required internals. It inspects a throwaway session and
 * link, which never reach the broker.
 *
 * @throws {ConnectionError} `fatal` when a member without a fallback is missing.
 */
export function assertSupported(connection: RheaConnection): void {
  const session = connection.create_session();
  const { incoming, on_transfer } = session as Partial<InnerSession>;
  const sender = session.attach_sender({ target: {} });
  session.remove();
  const isSupported = typeof incoming?.process === "function" &&
    typeof on_transfer === "function" &&
    Number.isInteger(creditLimitOf(sender));
  if (isSupported) return;
  const reason = `it is missing internal APIs that the transport needs; use rhea ${TESTED_VERSION}`;
  throw new ConnectionError(`Cannot use this version of rhea: ${reason}`, { fatal: true });
}

/**
 * Disables rhea's idle timeout, because `dial.ts` has its own. rhea's timer fires wrongly after the
 * event loop was blocked, and never fires if the broker falls silent in the middle of a frame.
 */
export function stopIdleTimer(connection: RheaConnection): void {
  const { heartbeat_in, local } = connection as InnerConnection;
  clearTimeout(heartbeat_in);
  if (local) local.open.idle_time_out = 0;
}

/** Returns the total number of messages that the broker has allowed since the link was attached. */
export function creditLimitOf(sender: AmqpSender): number {
  const { delivery_count, credit } = sender as unknown as InnerSender;
  return delivery_count + credit;
}

/** Immediately writes the settlements (acks) that rhea would hold until the end of the tick. */
export function flushSettlements(session: AmqpSession): void {
  (session as unknown as InnerSession).incoming.process(session);
}

/**
 * Makes a session deliver its messages as raw bytes. rhea decodes only the standard format, 0, so
 * this adds 1 to the format of every incoming message. Call it before any message arrives.
 */
export function disableDecoding(session: AmqpSession): void {
  const innerSession = session as unknown as InnerSession;
  const originalOnTransfer = innerSession.on_transfer.bind(session);
  innerSession.on_transfer = (frame): void => {
    const { performative } = frame;
    const { message_format } = performative;
    if (typeof message_format === "number") {
      performative.message_format = Math.min(message_format + 1, MAX_MESSAGE_FORMAT);
    }
    originalOnTransfer(frame);
  };
}

/**
 * Combines the frames of one rhea processing pass into one socket write, because rhea otherwise
 * makes a system call for each frame. Does nothing if rhea has no `_process`. The gain shows in the
 * benchmark "publish, 100 unconfirmed / rhea" of `bench/artemis/artemis.bench.ts`.
 */
export function coalesceWrites(
  connection: RheaConnection,
  getSocket: () => Socket | undefined,
): void {
  const innerConnection = connection as InnerConnection;
  const writeFrames = innerConnection._process?.bind(connection);
  if (writeFrames === undefined) return;
  innerConnection._process = (): void => {
    getSocket()?.cork();
    try {
      writeFrames();
    } finally {
      getSocket()?.uncork();
    }
  };
}

/**
 * Attaches a link to the broker's transaction coordinator. rhea does not know this kind of target
 * or its outcomes, and would print them to the console, so both are removed from incoming frames.
 * This intercepts every outcome on the session, which must therefore have no other sender.
 *
 * @param onOutcome Called with the delivery id and the outcome of each message sent on the link.
 * @returns The link, or undefined if rhea has no `on_disposition` to intercept.
 */
export function attachCoordinator(
  session: AmqpSession,
  target: Typed,
  onOutcome: (id: number, outcome: Typed | undefined) => void,
): AmqpSender | undefined {
  const { outgoing } = session as { outgoing?: { on_disposition?(fields: Disposition): void } };
  const originalOnDisposition = outgoing?.on_disposition?.bind(outgoing);
  if (outgoing === undefined || originalOnDisposition === undefined) return undefined;
  outgoing.on_disposition = ({ first, last, settled, state }): void => {
    originalOnDisposition({ first, last, settled });
    for (let id = first; id <= (last ?? first); id++) onOutcome(id, state);
  };
  const link = session.attach_sender({ target: {} });
  const innerLink = link as unknown as InnerCoordinator;
  const originalOnAttach = innerLink.on_attach.bind(link);
  innerLink.local.attach.target = target;
  innerLink.on_attach = (frame): void => {
    frame.performative.target = null;
    originalOnAttach(frame);
  };
  return link;
}

/** Settles a delivery with a state for which rhea has no method, such as a transactional one. */
export function settleWith(delivery: AmqpDelivery, state: Typed): void {
  (delivery as unknown as { update(settled: boolean, state: Typed): void }).update(true, state);
}

/**
 * Destroys a socket and stops rhea's timers for it. If rhea has no `abort_socket`, the timers keep
 * running until they expire.
 */
export function destroySocket(connection: RheaConnection, socket: Socket): void {
  const innerConnection = connection as InnerConnection;
  innerConnection.abort_socket?.(socket);
  // Frames may still be queued for the next tick, and writing them would restart the idle timer.
  if (innerConnection.socket_ready) innerConnection.socket_ready = false;
  // `abort_socket` removed the listeners, and a late error without one would crash the process.
  socket.on("error", () => {});
  socket.destroy();
}
