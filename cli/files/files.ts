/**
 * Reads the files that a command is given, as people save them. `-` is standard input.
 *
 * @module
 */

import { messageOf, readJsonFile, readTextFile } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { mkdtemp, open, rm, stat, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { codeOf } from "../terminal/exit.ts";
import type { Io } from "../terminal/io.ts";

const CHUNK_BYTES = 65_536;

const REASONS: Readonly<Record<string, string>> = {
  ENOENT: "there is no such file or folder",
  EISDIR: "it is a folder",
  EACCES: "permission is denied",
  EEXIST: "it already exists",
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
    if (path !== "-") return yield* fileChunks(resolve(io.cwd, path));
    const input = io.stdin[Symbol.asyncIterator]();
    for (let chunk; (chunk = await nextChunk(input, io.signal)) !== undefined;) yield chunk;
  } catch (error) {
    refusal(path)(reasonOf(error));
  }
  io.signal.throwIfAborted();
}

/** A read stream would read ahead, and so still be at work when its reader has stopped. */
async function* fileChunks(path: string): AsyncGenerator<Uint8Array> {
  const file = await open(path);
  try {
    while (true) {
      const { buffer, bytesRead } = await file.read(
        Buffer.alloc(CHUNK_BYTES),
        0,
        CHUNK_BYTES,
        null,
      );
      if (bytesRead === 0) return;
      yield buffer.subarray(0, bytesRead);
    }
  } finally {
    await file.close();
  }
}

/** The next bytes of an input that may stay silent forever; undefined at its end and after Ctrl-C. */
export function nextChunk(
  input: AsyncIterator<Uint8Array>,
  signal: AbortSignal,
): Promise<Uint8Array | undefined> {
  return new Promise((resolve, reject) => {
    const stop = (): void => resolve(undefined);
    if (signal.aborted) return stop();
    signal.addEventListener("abort", stop, { once: true });
    input.next().then(({ done, value }) => resolve(done ? undefined : value), reject)
      .finally(() => signal.removeEventListener("abort", stop));
  });
}

/** A path that can be read twice: that of a file, or of a temporary copy of a pipe. */
export async function rereadable(
  io: Io,
  path: string,
): Promise<{ readonly path: string; remove(): Promise<void> }> {
  const isFile = path !== "-" &&
    await stat(resolve(io.cwd, path)).then((found) => found.isFile(), () => true);
  if (isFile) return { path, remove: () => Promise.resolve() };
  const folder = await mkdtemp(join(io.env["TMPDIR"] || tmpdir(), "bq-"));
  const remove = (): Promise<void> => rm(folder, { recursive: true, force: true });
  try {
    await writeFile(join(folder, "input"), chunksOf(io, path));
  } catch (error) {
    await remove();
    throw error;
  }
  return { path: join(folder, "input"), remove };
}

/** The bytes of a file. It stops reading one that is too large for a message. */
export async function readBytes(
  io: Io,
  path: string,
  maxBytes: number = Infinity,
): Promise<Uint8Array> {
  const chunks: Uint8Array[] = [];
  let length = 0;
  for await (const chunk of chunksOf(io, path)) {
    if ((length += chunk.length) > maxBytes) {
      refusal(path)(`it has more than ${maxBytes} bytes, which is limits.maxBytes`);
    }
    chunks.push(chunk);
  }
  return Buffer.concat(chunks);
}

/** The text of a file in UTF-8 or UTF-16, without its byte order mark. */
export async function readText(io: Io, path: string, maxBytes?: number): Promise<string> {
  return readTextFile(await readBytes(io, path, maxBytes), refusal(path));
}

/** The value of a JSON file. An error names line and column. */
export async function readJson(io: Io, path: string): Promise<unknown> {
  return readJsonFile(await readBytes(io, path), refusal(path));
}
