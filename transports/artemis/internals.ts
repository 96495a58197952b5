/**
 * The members of rhea that neither its manual nor its types name. Tested with rhea 3.0. Where one of those that
 * guard against loss is missing, the transport refuses to start. The others have a fallback.
 *
 * @module
 */

import { ConnectionError } from "@bq/core/transport";
import type { Socket } from "node:net";
import type { AmqpDelivery, AmqpSender, AmqpSession, RheaConnection, Typed } from "./client.ts";

/** The versions of rhea that are tested. */
export const TESTED_VERSION = "3.0";

const MAX_FORMAT = 0xffff_ffff;

interface InnerConnection {
  /** Writes all frames that wait. */
  _process?(): void;
  /** Ends the timers and removes the listeners of a socket. */
  abort_socket?(socket: Socket): void;
  /** While it is false, rhea writes nothing. */
  socket_ready?: boolean;
  /** The timer of the idle timeout, and the field of the open frame that it follows. */
  readonly heartbeat_in?: number;
  readonly local?: { readonly open: { idle_time_out: number } };
}

interface InnerSession {
  /** `process` writes the dispositions that wait for the end of the tick. */
  readonly incoming: { process(session: AmqpSession): void };
  /** Takes a frame of a message. */
  on_transfer(frame: { readonly performative: { message_format?: unknown } }): void;
}

interface InnerSender {
  /** Messages that were written to the link. */
  readonly delivery_count: number;
  readonly credit: number;
}

/** The fields of a disposition. */
interface Disposition {
  readonly first: number;
  readonly last?: number | undefined;
  readonly settled?: boolean | undefined;
  readonly state?: Typed;
}

interface InnerCoordinator {
  readonly local: { readonly attach: { target: unknown } };
  on_attach(frame: { readonly performative: { target: unknown } }): void;
}

/**
 * Looks at a session and a link that never reach the broker.
 *
 * @throws {ConnectionError} `fatal` when a member without a fallback is missing.
 */
export function assertSupported(connection: RheaConnection): void {
  const session = connection.create_session();
  const { incoming, on_transfer } = session as Partial<InnerSession>;
  const sender = session.attach_sender({ target: {} });
  session.remove();
  const supported = typeof incoming?.process === "function" && typeof on_transfer === "function" &&
    Number.isInteger(creditLimitOf(sender));
  if (supported) return;
  const why = `it lacks internals that the transport needs; use rhea ${TESTED_VERSION}`;
  throw new ConnectionError(`Cannot use this version of rhea: ${why}`, { fatal: true });
}

/** Ends rhea's watch for silence. It fires after a blocked event loop, and never in the middle of a frame. */
export function stopIdleTimer(connection: RheaConnection): void {
  const { heartbeat_in, local } = connection as InnerConnection;
  clearTimeout(heartbeat_in);
  if (local) local.open.idle_time_out = 0;
}

/** Returns how many messages the broker has allowed on a link since it was attached. */
export function creditLimitOf(sender: AmqpSender): number {
  const { delivery_count, credit } = sender as unknown as InnerSender;
  return delivery_count + credit;
}

/** Writes the settlements that rhea would keep until the end of the tick. */
export function flushSettlements(session: AmqpSession): void {
  (session as unknown as InnerSession).incoming.process(session);
}

/**
 * Lets a session hand on its messages undecoded, as rhea does with every format but 0. Each format is one higher then.
 *
 * @param session The session, before anything came on it.
 */
export function withoutDecoding(session: AmqpSession): void {
  const inner = session as unknown as InnerSession;
  const onTransfer = inner.on_transfer.bind(session);
  inner.on_transfer = (frame): void => {
    const { performative } = frame;
    const { message_format } = performative;
    if (typeof message_format === "number") {
      performative.message_format = Math.min(message_format + 1, MAX_FORMAT);
    }
    onTransfer(frame);
  };
}

/**
 * Joins the frames of one round of rhea into one write, because rhea makes a system call for each frame. It pays in
 * "publish, 100 unconfirmed / rhea" of bench/artemis/artemis.bench.ts. Without the field, each frame is written alone.
 */
export function joinWrites(connection: RheaConnection, socket: () => Socket | undefined): void {
  const inner = connection as InnerConnection;
  const writeFrames = inner._process?.bind(connection);
  if (writeFrames === undefined) return;
  inner._process = (): void => {
    socket()?.cork();
    try {
      writeFrames();
    } finally {
      socket()?.uncork();
    }
  };
}

/**
 * Attaches a link to the coordinator of transactions, on a session without another sender. rhea knows neither that
 * target nor its outcomes, and would print them. Without the field there is no link.
 *
 * @param answered Gets the outcome of each message of the link.
 */
export function attachCoordinator(
  session: AmqpSession,
  target: Typed,
  answered: (id: number, outcome: Typed | undefined) => void,
): AmqpSender | undefined {
  const { outgoing } = session as { outgoing?: { on_disposition?(fields: Disposition): void } };
  const onDisposition = outgoing?.on_disposition?.bind(outgoing);
  if (outgoing === undefined || onDisposition === undefined) return undefined;
  outgoing.on_disposition = ({ first, last, settled, state }): void => {
    onDisposition({ first, last, settled });
    for (let id = first; id <= (last ?? first); id++) answered(id, state);
  };
  const link = session.attach_sender({ target: {} });
  const inner = link as unknown as InnerCoordinator;
  const onAttach = inner.on_attach.bind(link);
  inner.local.attach.target = target;
  inner.on_attach = (frame): void => {
    frame.performative.target = null;
    onAttach(frame);
  };
  return link;
}

/** Settles a delivery with a state for which rhea has no method. */
export function settleWith(delivery: AmqpDelivery, state: Typed): void {
  (delivery as unknown as { update(settled: boolean, state: Typed): void }).update(true, state);
}

/** Destroys a socket, and the timers that rhea keeps for it. Without the field, they run until their end. */
export function destroySocket(connection: RheaConnection, socket: Socket): void {
  const inner = connection as InnerConnection;
  inner.abort_socket?.(socket);
  // Frames may still wait for the next tick, and their write would start the idle timer again.
  if (inner.socket_ready) inner.socket_ready = false;
  // The listeners are gone with that, and a late error without any would end the process.
  socket.on("error", () => {});
  socket.destroy();
}
