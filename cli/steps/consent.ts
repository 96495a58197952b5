/**
 * Asks for the user's consent before a command changes a queue, or browses one on a broker where
 * browsing has side effects, such as reordering messages.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { type Look, lookCost } from "@bq/core/operations";
import { EXIT, UsageError } from "../terminal/exit.ts";
import type { Session } from "../setup/session.ts";
import { counted, unseenText, unsureText } from "../text/words.ts";

/** Thrown when the user does not confirm. */
export class Declined extends Error {
  override readonly name = "Declined";
}

/** Returns true if the user can see and answer a question on a terminal. */
export function canAsk({ io }: Session): boolean {
  return Boolean(io.stdin.isTTY && io.stderr.isTTY);
}

/** Asks a yes/no question, and throws {@linkcode Declined} unless the answer is yes. */
export async function confirm(session: Session, question: string): Promise<void> {
  if (await agrees(session, question)) return;
  throw new Declined(session.reassurance("Nothing was changed."));
}

/** Asks a yes/no question. Anything but yes, including the end of input, counts as no. */
export async function agrees(session: Session, question: string): Promise<boolean> {
  session.out.prompt({ text: `${question} [y/N] `, style: "bold" });
  const answer = await session.readLine();
  // After Ctrl-C or Ctrl-D the cursor is still on the question's line, so start a new line.
  if (!answer.endsWith("\n")) session.out.note();
  session.io.signal.throwIfAborted();
  return /^y(es)?$/i.test(answer.trim());
}

/**
 * Returns the options for browsing a queue. If browsing has side effects on this broker, it first
 * prints them and asks for consent, unless a flag such as `--receive` has set `hasConsent`.
 */
export async function confirmBrowse(
  session: Session,
  bq: BabelQueue,
  hasConsent: boolean | undefined,
): Promise<Omit<Look, "where">> {
  const sideEffects = lookCost(bq);
  if (sideEffects !== undefined) {
    session.out.note({ text: sideEffects, style: "yellow" });
    if (!hasConsent && !canAsk(session)) {
      throw new UsageError(
        "Cannot ask for confirmation without a terminal: pass --receive to browse anyway",
      );
    }
    if (!hasConsent) await confirm(session, "Browse the messages?");
  }
  // Browsing can miss messages that others hold. The operation calls `onUnseen` if the broker
  // counts those messages, and `onUnsure` if only the number of workers is known.
  const onUnseen = (count: number): void => {
    session.out.note({ text: unseenText(count), style: "yellow" });
    session.exitCode = EXIT.partly;
  };
  const onUnsure = (workerCount: number): void => {
    session.out.note({ text: unsureText(workerCount), style: "yellow" });
  };
  const onWholeQueue = wholeQueueNotice(session);
  const { signal } = session.io;
  return { receive: sideEffects !== undefined, signal, onUnseen, onUnsure, onWholeQueue };
}

/** Returns a callback that warns before an operation republishes a whole queue's messages. */
export function wholeQueueNotice({ out }: Session): (count: number, queue: string) => void {
  return (count, queue) => {
    const text = `This reads the entire queue '${queue}' and republishes up to ${counted(count)}.`;
    out.note({ text, style: "yellow" });
  };
}

/** Like `confirmBrowse`, but without `onUnsure`, because a plan of a change has its own such warning. */
export async function confirmBrowseForPlan(
  session: Session,
  bq: BabelQueue,
  hasConsent: boolean | undefined,
): Promise<Omit<Look, "where">> {
  return { ...await confirmBrowse(session, bq, hasConsent), onUnsure: undefined };
}
