/**
 * Removes the frames of a stack trace from an error, for lists and plans.
 * The filter has the same rule in `features/operations/model/frames.ts`, which is not public.
 *
 * @module
 */

/**
 * A line of a message can begin with "at" too. So the first frame of JavaScript, Java or .NET must
 * show a call or a position. The later ones need not, because the last may be cut.
 */
const FIRST_FRAME =
  /[ \t]+at (?:(?:async |new |get |set )*[^\s(]+(?: \[as \S+\])? ?\(|<anonymous>|.*[^\s\d]\d*:\d+:\d+\)?$).*/;
const NEXT_FRAME = /[ \t]+(?:at |\.\.\. \d+ ).*/;

/** Consecutive frames, each with the line break before it. */
const FRAMES: RegExp = new RegExp(
  String.raw`\r?\n${FIRST_FRAME.source}(?:\r?\n${NEXT_FRAME.source})*`,
  "gm",
);

/** Returns the message and the causes. */
export function withoutFrames(error: string): string {
  return error.replace(FRAMES, "");
}
