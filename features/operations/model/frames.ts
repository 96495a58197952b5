/**
 * Splits an error's text into its message, its stack frames and its `Caused by:` chain, so that a
 * filter can treat them differently.
 *
 * A search for a single plain word or number ignores the frames, unless it is negated. Any other
 * search includes them. `error=` matches either the message alone or the whole text.
 *
 * @module
 */

/**
 * The first frame of a JavaScript, Java or .NET stack trace. A line of the message can also begin
 * with "at", so this frame must show a call or a source position. Later frames need not, because
 * the last one may be truncated.
 */
const FIRST_FRAME =
  /[ \t]+at (?:(?:async |new |get |set )*[^\s(]+(?: \[as \S+\])? ?\(|<anonymous>|.*[^\s\d]\d*:\d+:\d+\)?$).*/;
/** A later frame, or a line such as Java's `... 12 more`. */
const NEXT_FRAME = /[ \t]+(?:at |\.\.\. \d+ ).*/;

/** Consecutive frames, each with the line break before it. */
const FRAMES: RegExp = new RegExp(
  String.raw`\r?\n${FIRST_FRAME.source}(?:\r?\n${NEXT_FRAME.source})*`,
  "gm",
);

const CAUSE_SEPARATOR = /\r?\n(?: {4})?Caused by: /;

/**
 * Removes the stack frames, which leaves the message and the causes.
 *
 * @internal Exported for the packages of this library.
 */
export function withoutFrames(error: string): string {
  return error.replace(FRAMES, "");
}

/** Returns the error's own message, without frames or causes. */
export function messageIn(error: string): string {
  return error.split(FRAMES, 1)[0]!.split(CAUSE_SEPARATOR, 1)[0]!;
}

/** Returns the text of each `Caused by:` entry, outermost first. */
export function causesIn(error: string): string[] {
  return withoutFrames(error).split(CAUSE_SEPARATOR).slice(1);
}
