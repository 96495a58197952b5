/**
 * Receives from a Service Bus queue or subscription that has _sessions_: ordered groups of
 * messages, each of which one receiver locks as a whole.
 *
 * 1. The feed _accepts_ (locks) one session for each message that the worker asks for.
 * 2. It reads one message from the session, and reads the next only when that one is settled. The
 *    session's lock serves as the message's lease.
 * 3. It _releases_ (unlocks) the session when the session is empty or has been held long enough, or
 *    when the worker wants no more messages.
 *
 * @module
 */

import { raceAbort, sleep } from "@bq/core/transport";
import { type ReceivedMessage, receiverOptions, type SessionReceiver } from "../client.ts";
import { classifyError } from "../errors.ts";
import { closeReceiver, onSessionDetached } from "../internals.ts";
import { SessionReader } from "./session_reader.ts";
import { type FeedSetup, type MessageFeed, sendDisposition } from "./message_feed.ts";

/** Maximum number of concurrent requests for the next free session. */
const MAX_PENDING_ACCEPTS = 8;
/** A session is released after this many messages, so that it does not starve other sessions. */
const MAX_MESSAGES_PER_SESSION = 100;
/** How long to wait for the service to confirm that a session is closed. */
const CLOSE_TIMEOUT_MS = 2_000;
/** How long to wait for a session's first message, which is known to exist. */
const FIRST_MESSAGE_TIMEOUT_MS = 5_000;
/**
 * How long to wait for a further message, which may not exist. Also the pause after an accept that
 * found no session.
 */
const IDLE_TIMEOUT_MS = 25;
/** The service's shortest lock. Assumed if a fast local clock makes a new lock look expired. */
const MIN_LOCK_MS = 5_000;

/** A locked session. */
interface Session {
  readonly receiver: SessionReceiver;
  readonly reader: SessionReader;
  /** No further message is read after this `Clock.elapsed` time, halfway through the first lock. */
  readonly releaseAtMs: number;
  /** The number of messages read so far. */
  messageCount: number;
  /** Set when the session is released. Resolves when its link has closed. */
  closed?: Promise<void>;
}

/** Receives from several sessions concurrently, for one subscription. */
export class SessionFeed implements MessageFeed {
  readonly minWaitMs: number = 1_000;
  readonly ready: Promise<void> = Promise.resolve();
  readonly #setup: FeedSetup;
  readonly #sessions: Set<Session> = new Set();
  readonly #pendingReads: Set<Promise<void>> = new Set();
  /** The number of messages that were requested and have not arrived. */
  #wantedCount = 0;
  #pendingAcceptCount = 0;
  #pendingSettlementCount = 0;

  constructor(setup: FeedSetup) {
    this.#setup = setup;
    setup.feedAbort.signal.addEventListener("abort", () => {
      this.#wantedCount = 0;
      for (const session of this.#sessions) this.#releaseSession(session);
    });
  }

  request(count: number): void {
    this.#wantedCount = count;
    this.#acceptSessionsAsNeeded();
  }

  async drain(): Promise<void> {
    this.#wantedCount = 0;
    await Promise.all(this.#pendingReads);
  }

  /**
   * Accepts sessions for the wanted messages that no pending read covers. A pending settlement
   * counts as a read, because its session normally reads again once the settlement is confirmed.
   */
  #acceptSessionsAsNeeded(): void {
    const shortfall = this.#wantedCount - this.#pendingReads.size - this.#pendingSettlementCount;
    while (this.#pendingAcceptCount < Math.min(shortfall, MAX_PENDING_ACCEPTS)) {
      void this.#acceptSession();
    }
  }

  async #acceptSession(): Promise<void> {
    const { connection, queue, clock } = this.#setup;
    this.#pendingAcceptCount++;
    try {
      const receiver = await connection.client.acceptNextSession(queue, receiverOptions());
      const lockLeftMs = receiver.sessionLockedUntilUtc.getTime() - this.#setup.serverNowMs();
      const releaseAtMs = clock.elapsed() + (lockLeftMs > 0 ? lockLeftMs : MIN_LOCK_MS) / 2;
      const reader = new SessionReader(receiver, clock);
      const session = { receiver, reader, releaseAtMs, messageCount: 0 };
      this.#setup.onAccessGranted();
      this.#sessions.add(session);
      onSessionDetached(receiver, () => this.#releaseSession(session));
      this.#readOrRelease(session);
    } catch (error) {
      // The service responds with a timeout if no session has a message, which is not a failure.
      if (classifyError(error) === "timeout") {
        this.#setup.onAccessGranted();
        await clock.sleep(IDLE_TIMEOUT_MS, connection.ended);
      } else this.#reportAcceptFailure(error);
    }
    this.#pendingAcceptCount--;
    this.#acceptSessionsAsNeeded();
  }

  /** Reads a session's next message, unless its time or quota is used up or no more are wanted. */
  #readOrRelease(session: Session): void {
    const { messageCount, releaseAtMs } = session;
    const isHeldTooLong = messageCount >= MAX_MESSAGES_PER_SESSION ||
      (messageCount > 0 && this.#setup.clock.elapsed() > releaseAtMs);
    if (isHeldTooLong || this.#pendingReads.size >= this.#wantedCount) {
      return this.#releaseSession(session);
    }
    const waitMs = messageCount === 0 ? FIRST_MESSAGE_TIMEOUT_MS : IDLE_TIMEOUT_MS;
    const read = session.reader.next(waitMs).then((message) => {
      this.#pendingReads.delete(read);
      if (message === undefined || session.reader.ended) this.#releaseSession(session);
      else this.#deliver(session, message);
      this.#acceptSessionsAsNeeded();
    });
    this.#pendingReads.add(read);
  }

  #deliver(session: Session, message: ReceivedMessage): void {
    const { receiver } = session;
    session.messageCount++;
    this.#wantedCount--;
    this.#setup.onMessage({
      message,
      lockedUntil: receiver.sessionLockedUntilUtc,
      renew: async () => await requireLock(receiver).renewSessionLock(),
      settle: async (disposition) => {
        this.#pendingSettlementCount++;
        try {
          await sendDisposition(this.#setup, requireLock(receiver), message, disposition);
          this.#readOrRelease(session);
        } catch (error) {
          this.#releaseSession(session);
          throw error;
        } finally {
          this.#pendingSettlementCount--;
          this.#acceptSessionsAsNeeded();
        }
      },
      // Closing the session requeues its message without counting the delivery.
      release: async () => {
        const isLockLost = session.reader.ended;
        this.#releaseSession(session);
        if (isLockLost) throw lockLostError();
        const { clock, allLocksLost } = this.#setup;
        await sleep(clock, CLOSE_TIMEOUT_MS, raceAbort(session.closed!, allLocksLost));
      },
      forget: () => this.#releaseSession(session),
    });
  }

  #releaseSession(session: Session): void {
    if (!this.#sessions.has(session)) return;
    this.#sessions.delete(session);
    session.reader.end();
    session.closed = closeReceiver(session.receiver, lockLostError());
  }

  #reportAcceptFailure(cause: unknown): void {
    this.#wantedCount = 0;
    if (!this.#setup.feedAbort.signal.aborted) this.#setup.onError(cause);
  }
}

/** Returns the receiver. Throws if it is closed, because the service detaches a lost session. */
function requireLock(receiver: SessionReceiver): SessionReceiver {
  if (receiver.isClosed) throw lockLostError();
  return receiver;
}

/** Creates an error whose `code` makes `classifyError` classify it as `lockLost`. */
function lockLostError(): Error {
  return Object.assign(new Error("the session lock was lost"), { code: "SessionLockLost" });
}
