/**
 * Receives from an entity with sessions. Several sessions run side by side. Each has at most one unsettled
 * message, and the session lock is the lease of that message.
 *
 * @module
 */

import { firstOf, sleep } from "@bq/core/transport";
import { type ReceivedMessage, receiverOptions, type SessionReceiver } from "../client.ts";
import { kindOf } from "../errors.ts";
import { closeReceiver, onSessionDetached } from "../internals.ts";
import { SessionReader } from "./session_reader.ts";
import { type FeedSetup, type MessageFeed, sendDisposition } from "./message_feed.ts";

/** Most open requests for the next free session. */
const MAX_ACCEPTS = 8;
/** A session is released after this many messages, so that a busy key does not block the others. */
const MAX_MESSAGES = 100;
/** Longest wait for the service to confirm that a session is closed. */
const CLOSE_TIMEOUT_MS = 2_000;
/** Waits for the first message of a session, which exists, and for a further one, which may not. */
const INITIAL_TIMEOUT_MS = 5_000;
const IDLE_TIMEOUT_MS = 25;
/** The shortest lock period of the service. It applies when a clock that is ahead hides the real one. */
const MIN_LOCK_MS = 5_000;

/** A locked session. */
interface Session {
  readonly receiver: SessionReceiver;
  readonly reader: SessionReader;
  /** Half of its first lock period, in milliseconds of `Clock.elapsed`. It gets no message after that. */
  readonly releaseAtMs: number;
  messages: number;
  /** Set at its release. Resolves when its link has closed. */
  closed?: Promise<void>;
}

/** The sessions of one subscription. */
export class SessionFeed implements MessageFeed {
  readonly minWaitMs: number = 1_000;
  readonly ready: Promise<void> = Promise.resolve();
  readonly #setup: FeedSetup;
  readonly #sessions: Set<Session> = new Set();
  readonly #receives: Set<Promise<void>> = new Set();
  #wanted = 0;
  #accepts = 0;
  #settling = 0;

  constructor(setup: FeedSetup) {
    this.#setup = setup;
    setup.feedAbort.signal.addEventListener("abort", () => {
      this.#wanted = 0;
      for (const session of this.#sessions) this.#release(session);
    });
  }

  request(count: number): void {
    this.#wanted = count;
    this.#acceptMore();
  }

  async drain(): Promise<void> {
    this.#wanted = 0;
    await Promise.all(this.#receives);
  }

  /** A session that waits for the answer to a settlement fills its slot again by itself. */
  #acceptMore(): void {
    const missing = this.#wanted - this.#receives.size - this.#settling;
    while (this.#accepts < Math.min(missing, MAX_ACCEPTS)) void this.#accept();
  }

  async #accept(): Promise<void> {
    const { connection, queue, clock } = this.#setup;
    this.#accepts++;
    try {
      const receiver = await connection.client.acceptNextSession(queue, receiverOptions());
      const leftMs = receiver.sessionLockedUntilUtc.getTime() - this.#setup.serverNowMs();
      const releaseAtMs = clock.elapsed() + (leftMs > 0 ? leftMs : MIN_LOCK_MS) / 2;
      const reader = new SessionReader(receiver, clock);
      const session = { receiver, reader, releaseAtMs, messages: 0 };
      this.#setup.accessGranted();
      this.#sessions.add(session);
      onSessionDetached(receiver, () => this.#release(session));
      this.#continue(session);
    } catch (error) {
      // The service answers with a timeout when no session has a message.
      if (kindOf(error) === "timeout") {
        this.#setup.accessGranted();
        await clock.sleep(IDLE_TIMEOUT_MS, connection.ended);
      } else this.#fail(error);
    }
    this.#accepts--;
    this.#acceptMore();
  }

  /** Receives the next message of a session, or releases the session when no slot is free for it. */
  #continue(session: Session): void {
    const { messages, releaseAtMs } = session;
    const over = messages >= MAX_MESSAGES ||
      (messages > 0 && this.#setup.clock.elapsed() > releaseAtMs);
    if (over || this.#receives.size >= this.#wanted) return this.#release(session);
    const waitMs = messages === 0 ? INITIAL_TIMEOUT_MS : IDLE_TIMEOUT_MS;
    const receive = session.reader.next(waitMs).then((message) => {
      this.#receives.delete(receive);
      if (message === undefined || session.reader.ended) this.#release(session);
      else this.#arrived(session, message);
      this.#acceptMore();
    });
    this.#receives.add(receive);
  }

  #arrived(session: Session, message: ReceivedMessage): void {
    const { receiver } = session;
    session.messages++;
    this.#wanted--;
    this.#setup.arrived({
      message,
      lockedUntil: receiver.sessionLockedUntilUtc,
      renew: async () => await locked(receiver).renewSessionLock(),
      settle: async (disposition) => {
        this.#settling++;
        try {
          await sendDisposition(this.#setup, locked(receiver), message, disposition);
          this.#continue(session);
        } catch (error) {
          this.#release(session);
          throw error;
        } finally {
          this.#settling--;
          this.#acceptMore();
        }
      },
      // A session that closes frees its message without counting the delivery.
      release: async () => {
        const isLost = session.reader.ended;
        this.#release(session);
        if (isLost) throw lockLost();
        const { clock, allLocksLost } = this.#setup;
        await sleep(clock, CLOSE_TIMEOUT_MS, firstOf(session.closed!, allLocksLost));
      },
      forget: () => this.#release(session),
    });
  }

  #release(session: Session): void {
    if (!this.#sessions.delete(session)) return;
    session.reader.end();
    session.closed = closeReceiver(session.receiver, lockLost());
  }

  #fail(cause: unknown): void {
    this.#wanted = 0;
    if (!this.#setup.feedAbort.signal.aborted) this.#setup.failed(cause);
  }
}

/** Returns a receiver that still has its lock. The service detaches the link when the lock ends. */
function locked(receiver: SessionReceiver): SessionReceiver {
  if (receiver.isClosed) throw lockLost();
  return receiver;
}

function lockLost(): Error {
  return Object.assign(new Error("the session lock is lost"), { code: "SessionLockLost" });
}
