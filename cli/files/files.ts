/**
 * Reads the input files of commands, and reports failures in plain words. The path `-` means
 * standard input.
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

const CHUNK_BYTES = 262_144;

const REASONS_BY_CODE: Readonly<Record<string, string>> = {
  ENOENT: "there is no such file or folder",
  EISDIR: "it is a folder",
  EACCES: "permission denied",
  EEXIST: "it already exists",
};

/** Describes a file system error in plain words. */
export function reasonOf(error: unknown): string {
  return REASONS_BY_CODE[String(codeOf(error))] ?? messageOf(error);
}

/** Returns a function that takes a reason and throws the error "Cannot read <path>: <reason>". */
export function readErrorThrower(path: string): (why: string) => never {
  return (why) => {
    throw new Error(`Cannot read ${path === "-" ? "standard input" : `'${path}'`}: ${why}`);
  };
}

/** Reads a file in chunks. Throws if Ctrl-C has cut standard input short. */
export async function* chunksOf(io: Io, path: string): AsyncGenerator<Uint8Array> {
  try {
    if (path !== "-") return yield* fileChunks(resolve(io.cwd, path));
    const input = io.stdin[Symbol.asyncIterator]();
    while (true) {
      const chunk = await nextChunk(input, io.signal);
      if (chunk === undefined) break;
      yield chunk;
    }
  } catch (error) {
    readErrorThrower(path)(reasonOf(error));
  }
  io.signal.throwIfAborted();
}

/** Does not read ahead as a stream does, so no read is left pending if the caller stops early. */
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

/** Returns the next chunk, or undefined at the end of the input or as soon as `signal` aborts. */
export function nextChunk(
  input: AsyncIterator<Uint8Array>,
  signal: AbortSignal,
): Promise<Uint8Array | undefined> {
  return new Promise((resolve, reject) => {
    const onAbort = (): void => resolve(undefined);
    if (signal.aborted) return onAbort();
    signal.addEventListener("abort", onAbort, { once: true });
    input.next().then(({ done, value }) => resolve(done ? undefined : value), reject)
      .finally(() => signal.removeEventListener("abort", onAbort));
  });
}

/** Returns a path that can be read twice, copying standard input or a pipe to a temporary file. */
export async function rereadable(
  io: Io,
  path: string,
): Promise<{ readonly path: string; remove(): Promise<void> }> {
  // If `stat` fails, keep the path, so that reading it reports the error.
  const isFile = path !== "-" &&
    await stat(resolve(io.cwd, path)).then((stats) => stats.isFile(), () => true);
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

/** Reads a whole file. Throws as soon as it exceeds `maxBytes`, the size limit of a message. */
export async function readBytes(
  io: Io,
  path: string,
  maxBytes: number = Infinity,
): Promise<Uint8Array> {
  const chunks: Uint8Array[] = [];
  let length = 0;
  for await (const chunk of chunksOf(io, path)) {
    length += chunk.length;
    if (length > maxBytes) {
      readErrorThrower(path)(`it is larger than limits.maxBytes (${maxBytes} bytes)`);
    }
    chunks.push(chunk);
  }
  return Buffer.concat(chunks);
}

/** Reads a UTF-8 text file, and drops its byte order mark. */
export async function readText(io: Io, path: string, maxBytes?: number): Promise<string> {
  return readTextFile(await readBytes(io, path, maxBytes), readErrorThrower(path));
}

export async function readJson(io: Io, path: string): Promise<unknown> {
  return readJsonFile(await readBytes(io, path), readErrorThrower(path));
}
