/**
 * Decodes UTF-8 text files, and locates syntax errors in JSON files.
 *
 * @module
 */

import { decodeUtf8, decodeUtf8Lossy } from "../../core/text.ts";

/**
 * Decodes UTF-8, with or without a byte order mark. Line endings are preserved.
 *
 * @param bytes The content of the file.
 * @param refuse Throws the caller's error, which names the file.
 * @returns The text, without the byte order mark.
 * @internal Exported for the packages of this library.
 */
export function readTextFile(bytes: Uint8Array, refuse: (why: string) => never): string {
  const text = decodeUtf8(bytes);
  if (text !== null) return text.replace(/^\ufeff/, "");
  const lossyText = decodeUtf8Lossy(bytes);
  return refuse(
    `it is not UTF-8 at ${positionAt(lossyText, lossyText.indexOf("\ufffd"))}; save it as UTF-8`,
  );
}

/**
 * Parses a JSON file. Syntax errors are located here, because each engine reports them differently.
 *
 * @param content The file's bytes or text.
 * @param refuse Throws the caller's error, which names the file. It is given the line and column.
 * @returns The parsed value.
 * @internal Exported for the packages of this library.
 */
export function readJsonFile(
  content: Uint8Array | string,
  refuse: (why: string) => never,
): unknown {
  const text = typeof content === "string"
    ? content.replace(/^\ufeff/, "")
    : readTextFile(content, refuse);
  try {
    return JSON.parse(text);
  } catch {
    if (text.trim() === "") return refuse("it is not JSON: it is empty");
    const [offset, problem] = findSyntaxError(text);
    return refuse(`it is not JSON: ${problem} at ${positionAt(text, offset)}`);
  }
}

/** Skips whitespace, then captures a string, another scalar, or one character (none at the end). */
const TOKEN =
  // deno-lint-ignore no-control-regex
  /[ \t\r\n]*(?:("(?:[^"\\\0-\x1f]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*")|(-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?|true|false|null)|(.|$))/gsy;

/** Descriptions of common mistakes, keyed by the unexpected character. */
const MISTAKES: Readonly<Record<string, string>> = {
  "": "unexpected end of input",
  "/": "a comment",
  "#": "a comment",
  "'": "a single quote",
  '"': "an unterminated string or invalid escape",
};

/**
 * Finds the first syntax error in invalid JSON, token by token. `expected` is the parser's state,
 * worded for use in the message. `closers` is the stack of brackets that must still be closed.
 */
function findSyntaxError(text: string): readonly [at: number, what: string] {
  const closers: string[] = [];
  let expected: "a value" | "a name in double quotes" | "a colon" | "a comma" = "a value";
  let lastToken = "";
  let lastOffset = 0;
  for (const { 0: whole, 1: string, 2: scalar, 3: character, index } of text.matchAll(TOKEN)) {
    const token = string ?? scalar ?? character!;
    const offset = index + whole.length - token.length;
    const closer = closers.at(-1);
    if (token === closer && lastToken === ",") return [lastOffset, "a trailing comma"];
    if (token === closer && (expected === "a comma" || lastToken === "[" || lastToken === "{")) {
      closers.pop();
      expected = "a comma";
    } else if (expected === "a value" && (token === "[" || token === "{")) {
      closers.push(token === "[" ? "]" : "}");
      if (token === "{") expected = "a name in double quotes";
    } else if (expected === "a value" && character === undefined) expected = "a comma";
    else if (expected === "a name in double quotes" && string !== undefined) expected = "a colon";
    else if (expected === "a colon" && token === ":") expected = "a value";
    else if (expected === "a comma" && token === "," && closer !== undefined) {
      expected = closer === "}" ? "a name in double quotes" : "a value";
    } else if (expected === "a comma" && closer === undefined) {
      return [offset, "unexpected text after the value"];
    } else return [offset, MISTAKES[character ?? "none"] ?? `${expected} is missing`];
    lastToken = token;
    lastOffset = offset;
  }
  return [text.length, MISTAKES[""]!];
}

function positionAt(text: string, offset: number): string {
  const lines = text.slice(0, offset).split(/\r\n?|\n/);
  return `line ${lines.length}, column ${lines.at(-1)!.length + 1}`;
}
