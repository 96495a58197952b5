/**
 * Removes stack frames from an error's text, for display in lists and previews. The message filter
 * uses the same patterns in `features/operations/model/frames.ts`, but that module is not public.
 *
 * @module
 */

/**
 * The first frame of a JavaScript, Java or .NET stack trace. A line of the error message can also
 * begin with "at", so this frame must show a call, `<anonymous>` or a source position.
 */
const FIRST_FRAME =
  /[ \t]+at (?:(?:async |new |get |set )*[^\s(]+(?: \[as \S+\])? ?\(|<anonymous>|.*[^\s\d]\d*:\d+:\d+\)?$).*/;
/** A later frame or Java's `... 3 more`. It is lenient, because the last frame may be truncated. */
const NEXT_FRAME = /[ \t]+(?:at |\.\.\. \d+ ).*/;

/** Consecutive frames, each with the line break before it. */
const FRAMES: RegExp = new RegExp(
  String.raw`\r?\n${FIRST_FRAME.source}(?:\r?\n${NEXT_FRAME.source})*`,
  "gm",
);

/** Removes the stack frames, which leaves the message and the causes. */
export function withoutFrames(error: string): string {
  return error.replace(FRAMES, "");
}
