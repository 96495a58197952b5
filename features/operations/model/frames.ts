/**
 * Tells the frames of a stack trace from the message and the causes in the text of an error.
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

const CAUSE = /\r?\n(?: {4})?Caused by: /;

/** Returns the message and the causes. */
export function withoutFrames(error: string): string {
  return error.replace(FRAMES, "");
}

/** Returns the message alone. */
export function messageIn(error: string): string {
  return error.split(FRAMES, 1)[0]!.split(CAUSE, 1)[0]!;
}

/** Returns the causes, the outermost first. */
export function causesIn(error: string): string[] {
  return withoutFrames(error).split(CAUSE).slice(1);
}
