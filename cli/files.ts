/**
 * Reads the files that a command is given, as people save them. `-` is standard input.
 *
 * @module
 */

import { messageOf, readJsonFile, readTextFile } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { createReadStream } from "node:fs";
import { resolve } from "node:path";
import { codeOf } from "./exit.ts";
import type { Io } from "./io.ts";

const REASONS: Readonly<Record<string, string>> = {
  ENOENT: "there is no such file or folder",
  EISDIR: "it is a folder",
  EACCES: "permission is denied",
  EEXIST: "it exists already",
};

/** Why a file cannot be used, in plain words. */
export function reasonOf(error: unknown): string {
  return REASONS[String(codeOf(error))] ?? messageOf(error);
}

/** The function that throws the error of a file. */
export function refusal(path: string): (why: string) => never {
  return (why) => {
    throw new Error(`Cannot read ${path === "-" ? "standard input" : `'${path}'`}: ${why}`);
  };
}

/** The bytes of a file, piece by piece. */
export async function* chunksOf(io: Io, path: string): AsyncGenerator<Uint8Array> {
  try {
    yield* path === "-" ? io.stdin : createReadStream(resolve(io.cwd, path));
  } catch (error) {
    refusal(path)(reasonOf(error));
  }
}

/** The bytes of a file. */
export async function readBytes(io: Io, path: string): Promise<Uint8Array> {
  return Buffer.concat(await Array.fromAsync(chunksOf(io, path)));
}

/** The text of a file in UTF-8 or UTF-16, without its byte order mark. */
export async function readText(io: Io, path: string): Promise<string> {
  return readTextFile(await readBytes(io, path), refusal(path));
}

/** The value of a JSON file. An error names line and column. */
export async function readJson(io: Io, path: string): Promise<unknown> {
  return readJsonFile(await readBytes(io, path), refusal(path));
}
