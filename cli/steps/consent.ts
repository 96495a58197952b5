/**
 * Asks before a command changes a queue, or looks at one where looking has a cost.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { type Look, lookCost } from "@bq/core/operations";
import { EXIT, UsageError } from "../terminal/exit.ts";
import type { Session } from "../setup/session.ts";
import { counted, unseenText, unsureText } from "../text/words.ts";

/** The person said no. */
export class Declined extends Error {
  override readonly name = "Declined";
}

/** True when a person can see a question and answer it. */
export function canAsk({ io }: Session): boolean {
  return Boolean(io.stdin.isTTY && io.stderr.isTTY);
}

/** Returns on a yes, and throws otherwise. */
export async function confirm(session: Session, question: string): Promise<void> {
  if (!await agrees(session, question)) throw new Declined("Nothing was changed.");
}

/** Returns true on a yes. Anything else, also the end of the input, is a no. */
export async function agrees(session: Session, question: string): Promise<boolean> {
  session.out.ask({ text: `${question} [y/N] `, style: "bold" });
  const answer = await session.answer();
  if (!answer.endsWith("\n")) session.out.note();
  session.io.signal.throwIfAborted();
  return /^y(es)?$/i.test(answer.trim());
}

/** The options with which an operation may look at a queue. Where that costs, it says so and asks. */
export async function mayLook(
  session: Session,
  bq: BabelQueue,
  agreed: boolean | undefined,
): Promise<Omit<Look, "where">> {
  const cost = lookCost(bq);
  if (cost !== undefined) {
    session.out.note({ text: cost, style: "yellow" });
    if (!agreed && !canAsk(session)) {
      throw new UsageError("Cannot ask without a terminal: pass --receive to browse anyway");
    }
    if (!agreed) await confirm(session, "Browse the messages?");
  }
  const onUnseen = (count: number): void => {
    session.out.note({ text: unseenText(count), style: "yellow" });
    session.exitCode = EXIT.partly;
  };
  const onUnsure = (workers: number): void => {
    session.out.note({ text: unsureText(workers), style: "yellow" });
  };
  const onWholeQueue = wholeQueueNotice(session);
  const { signal } = session.io;
  return { receive: cost !== undefined, signal, onUnseen, onUnsure, onWholeQueue };
}

/** Makes the function that announces a pass through a whole queue. */
export function wholeQueueNotice({ out }: Session): (count: number, queue: string) => void {
  return (count, queue) => {
    const text = `This goes through the whole of '${queue}', and republishes up to ${
      counted(count)
    }.`;
    out.note({ text, style: "yellow" });
  };
}

/** The same for a plan, whose own warnings say when it may not be complete. */
export async function mayPlan(
  session: Session,
  bq: BabelQueue,
  agreed: boolean | undefined,
): Promise<Omit<Look, "where">> {
  return { ...await mayLook(session, bq, agreed), onUnsure: undefined };
}
