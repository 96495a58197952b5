/**
 * The driver of the skeleton: all that this broker does. The shell of the kit does the rest.
 *
 * @module
 */

import * as kit from "@bq/core/transport";
import type { SkeletonClient, SkeletonMessage, SkeletonSession } from "./client.ts";
import { copyOf, deliveryOf, published, recordOf } from "./message.ts";
import { CAPABILITIES, skeletonPolicy } from "./policy.ts";

/** Options of {@linkcode skeleton}. A real transport also takes a URL and makes the client itself. */
export interface SkeletonOptions {
  /** A ready client. It stays yours. */
  readonly client: SkeletonClient;
  /** Timeout of one attempt to connect, in milliseconds; 10,000 by default. */
  readonly connectTimeoutMs?: number;
}

/** The parts of an open transport. */
interface Open {
  readonly connection: kit.SupervisedConnection<SkeletonSession>;
  readonly window: kit.PublishWindow<SkeletonMessage>;
}

/** Settles one delivery. A tag is valid only in its session. */
type Handle = { readonly session: SkeletonSession; readonly tag: bigint };

/** Makes the transport, for one client of `@bq/core`. It throws `invalid_option` for a wrong option. */
export function skeleton(options: SkeletonOptions): kit.Transport {
  const checks = { client: checkClient, connectTimeoutMs: kit.duration(1) };
  const { client, connectTimeoutMs = 10_000 } = kit.checkOptions(options, checks);
  checkClient("client", client);
  return kit.defineTransport<Open, Handle>({
    name: "skeleton",
    capabilities: CAPABILITIES,
    policy: skeletonPolicy(),
    open: (context, life) => open({ client, connectTimeoutMs }, context, life),
    publish: ({ window }, queue, messages, signal) =>
      window.publish(queue, messages.map(published), signal),
    listen,
    admin: { size },
    close: ({ connection }) => connection.close(),
  });
}

async function open(
  { client, connectTimeoutMs }: Required<SkeletonOptions>,
  { clock, random, emit }: kit.TransportContext,
  { signal, closed, books }: kit.OpenOptions<Handle>,
): Promise<Open> {
  const connection = new kit.SupervisedConnection<SkeletonSession>({
    clock,
    random,
    dialTimeoutMs: connectTimeoutMs,
    dial: (over, lost) => client.connect(over, lost),
    destroy: (session) => session.close(),
    emit(event) {
      if (event.code === "up") return emit({ type: "connected" });
      emit({ type: "disconnected", error: event.error });
      // The broker gives the unsettled messages of a lost session to other consumers.
      for (const book of books) book.lose(event.error);
    },
  });
  await kit.firstOf(connection.open(), signal).catch((error) => {
    connection.close();
    throw connectionError("connect", error);
  });
  const window = new kit.PublishWindow<SkeletonMessage>({
    closed,
    // The client has no call for several messages. One at a time keeps the order of a queue.
    limits: { maxItems: 1, maxOpen: 1 },
    unitOf: () => "the whole queue",
    async send(queue, [pending]) {
      const session = sessionOf(connection, `publish to '${queue}'`);
      pending!.sent = true;
      await session.send(queue, pending!.message);
      pending!.end({ status: "confirmed" });
    },
    outcomeOf: (doing, cause, sent) =>
      sent && Object(cause).code !== "refused"
        ? kit.uncertainOutcome(doing, cause)
        : kit.failedOutcome(doing, cause),
  });
  return { connection, window };
}

async function listen(opened: Open, book: kit.Book<Handle>): Promise<kit.Source<Handle>> {
  const { connection, window } = opened;
  const { queue, stopped, options: { snapshot } } = book;
  const doing = `receive from '${queue}'`;
  return {
    maxDeliveries: snapshot ? (await size(opened, queue)).ready : undefined,
    async receive(max, waitMs) {
      const session = sessionOf(connection, doing);
      const came = await session.receive(queue, max, snapshot ? 0 : waitMs, stopped)
        .catch((error) => Promise.reject(connectionError(doing, error)));
      // The session was lost meanwhile, so the broker has these messages again.
      if (session !== connection.current) return [];
      return came.map((one) => book.enter(deliveryOf(queue, one), { session, tag: one.tag }));
    },
    async settle(entry, how) {
      const { delivery, handle: { session, tag } } = entry;
      if (how.kind === "return") return await session.release(queue, tag) ? "settled" : "expired";
      if (how.kind !== "ack") {
        const [to, message] = how.kind === "deadLetter"
          ? [how.queue, recordOf(delivery, how.record)]
          : [queue, copyOf(delivery, how)];
        const ours = await book.write(entry, to, (over) => window.publish(to, [message], over));
        if (!ours) return "expired";
      }
      return await session.accept(queue, tag) ? "settled" : "expired";
    },
    giveBack: ({ session, tag }) => session.release(queue, tag),
  };
}

async function size({ connection }: Open, queue: string): Promise<kit.QueueSize> {
  const { ready, unsettled } = await sessionOf(connection, `count '${queue}'`).count(queue);
  return { ready, delayed: 0, inFlight: unsettled };
}

/** Throws while there is no session. The worker backs off and asks again. */
function sessionOf({ current }: Open["connection"], doing: string): SkeletonSession {
  if (current === undefined) throw connectionError(doing, new Error("the connection is lost"));
  return current;
}

/** A refused login is fatal, because trying again cannot help. */
function connectionError(doing: string, cause: unknown): kit.ConnectionError {
  const fatal = Object(cause).code === "denied";
  return new kit.ConnectionError(`Cannot ${doing}: ${kit.messageOf(cause)}`, { cause, fatal });
}

function checkClient(name: string, value: unknown): void {
  if (typeof Object(value).connect === "function") return;
  kit.refuseOption(name, value, "an object with connect()");
}
