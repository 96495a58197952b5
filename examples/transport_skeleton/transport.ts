/**
 * The skeleton's _driver_: the broker-specific code that connects, publishes, receives and settles.
 * `defineTransport` adds what all transports share. The driver uses three of the kit's helpers:
 *
 * - A `SupervisedConnection` holds the current session, and reconnects when the session is lost.
 * - A `PublishWindow` batches publishes, and gives each message exactly one outcome.
 * - A `Book` tracks the unsettled deliveries of one subscription.
 *
 * @module
 */

import * as kit from "@bq/core/transport";
import type { SkeletonClient, SkeletonMessage, SkeletonSession } from "./client.ts";
import { copyOf, deliveryOf, published, recordOf } from "./message.ts";
import { CAPABILITIES, skeletonPolicy } from "./policy.ts";

/** Options for {@linkcode skeleton}. A real transport also accepts a URL and creates its client. */
export interface SkeletonOptions {
  /** The client to connect with. The caller keeps ownership of it. */
  readonly client: SkeletonClient;
  /** The timeout for each attempt to connect. Defaults to 10,000. */
  readonly connectTimeoutMs?: number;
}

/** The state that `open` creates, and that the driver's other functions receive. */
interface OpenState {
  readonly connection: kit.SupervisedConnection<SkeletonSession>;
  readonly window: kit.PublishWindow<SkeletonMessage>;
}

/** What is needed to settle a delivery. A tag is valid only in the session that received it. */
type Handle = { readonly session: SkeletonSession; readonly tag: bigint };

/**
 * Creates a transport for use by one `BabelQueue` client.
 *
 * @throws {BabelQueueError} `invalid_option` if an option is invalid.
 */
export function skeleton(options: SkeletonOptions): kit.Transport {
  const checks = { client: checkClient, connectTimeoutMs: kit.duration(1) };
  const { client, connectTimeoutMs = 10_000 } = kit.checkOptions(options, checks);
  // `checkOptions` skips options that are absent, but `client` is required.
  checkClient("client", client);
  return kit.defineTransport<OpenState, Handle>({
    name: "skeleton",
    capabilities: CAPABILITIES,
    policy: skeletonPolicy(),
    open: (context, lifecycle) => open({ client, connectTimeoutMs }, context, lifecycle),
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
): Promise<OpenState> {
  const connection = new kit.SupervisedConnection<SkeletonSession>({
    clock,
    random,
    dialTimeoutMs: connectTimeoutMs,
    dial: (dialSignal, onLost) => client.connect(dialSignal, onLost),
    destroy: (session) => session.close(),
    emit(event) {
      if (event.code === "up") return emit({ type: "connected" });
      emit({ type: "disconnected", error: event.error });
      // The broker redelivers a lost session's unsettled messages to other consumers, so report
      // those deliveries as lost.
      for (const book of books) book.lose(event.error);
    },
  });
  // `firstOf` rejects early if `signal` aborts.
  await kit.firstOf(connection.open(), signal).catch((error) => {
    connection.close();
    throw connectionError("connect", error);
  });
  const window = new kit.PublishWindow<SkeletonMessage>({
    closed,
    // The client has no batch call. Sending one message at a time preserves a queue's order.
    limits: { maxItems: 1, maxOpen: 1 },
    // All messages share one ordering unit. If a message is not confirmed, the later messages of
    // the same `publish` call fail, so that they cannot overtake it.
    unitOf: () => "the whole queue",
    async send(queue, [pending]) {
      const session = requireSession(connection, `publish to '${queue}'`);
      pending!.sent = true;
      await session.send(queue, pending!.message);
      pending!.end({ status: "confirmed" });
    },
    // The broker may have a message that was sent but not confirmed, unless it refused the message.
    outcomeOf: (action, cause, sent) =>
      sent && Object(cause).code !== "refused"
        ? kit.uncertainOutcome(action, cause)
        : kit.failedOutcome(action, cause),
  });
  return { connection, window };
}

async function listen(state: OpenState, book: kit.Book<Handle>): Promise<kit.Source<Handle>> {
  const { connection, window } = state;
  const { queue, stopped, options: { snapshot } } = book;
  const action = `receive from '${queue}'`;
  return {
    // A `snapshot` subscription gets only as many messages as are ready now, and never waits.
    maxDeliveries: snapshot ? (await size(state, queue)).ready : undefined,
    async receive(max, waitMs) {
      const session = requireSession(connection, action);
      const messages = await session.receive(queue, max, snapshot ? 0 : waitMs, stopped)
        .catch((error) => Promise.reject(connectionError(action, error)));
      // If the session was lost during the receive, the broker has already requeued these messages.
      if (session !== connection.current) return [];
      return messages.map((message) =>
        book.enter(deliveryOf(queue, message), { session, tag: message.tag })
      );
    },
    async settle(entry, settlement) {
      const { delivery, handle: { session, tag } } = entry;
      if (settlement.kind === "return") {
        return await session.release(queue, tag) ? "settled" : "expired";
      }
      if (settlement.kind !== "ack") {
        // A retry, a release or a dead letter first publishes a replacement, and only then
        // acknowledges the original. `book.write` returns false if the delivery was lost meanwhile.
        const [target, message] = settlement.kind === "deadLetter"
          ? [settlement.queue, recordOf(delivery, settlement.record)]
          : [queue, copyOf(delivery, settlement)];
        const isStillOwned = await book.write(
          entry,
          target,
          (signal) => window.publish(target, [message], signal),
        );
        if (!isStillOwned) return "expired";
      }
      return await session.accept(queue, tag) ? "settled" : "expired";
    },
    // Requeues a message that is still unsettled when the subscription closes.
    giveBack: ({ session, tag }) => session.release(queue, tag),
  };
}

async function size({ connection }: OpenState, queue: string): Promise<kit.QueueSize> {
  const { ready, unsettled } = await requireSession(connection, `count '${queue}'`).count(queue);
  return { ready, delayed: 0, inFlight: unsettled };
}

/** Returns the current session. Throws while disconnected, and the worker retries with backoff. */
function requireSession({ current }: OpenState["connection"], action: string): SkeletonSession {
  if (current === undefined) throw connectionError(action, new Error("the connection is lost"));
  return current;
}

/** Wraps a client's error. A rejected login is fatal, because retrying cannot help. */
function connectionError(action: string, cause: unknown): kit.ConnectionError {
  const fatal = Object(cause).code === "denied";
  return new kit.ConnectionError(`Cannot ${action}: ${kit.messageOf(cause)}`, { cause, fatal });
}

function checkClient(name: string, value: unknown): void {
  if (typeof Object(value).connect === "function") return;
  kit.refuseOption(name, value, "an object with connect()");
}
