/**
 * Encodes commands as RESP, the protocol of Redis.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { type CommandArgument, isLazy } from "../client.ts";

const DOLLAR = 0x24;
const ZERO = 0x30;
/** Bytes around an argument, without the digits of its length: `$` and two line ends. */
const FRAME_BYTES = 5;

/**
 * Encodes the commands of one client. The calls of a worker begin with the same strings (script, keys, time
 * in seconds), so it keeps the bytes of that head.
 */
export class CommandEncoder {
  #count = 0;
  #head: readonly string[] = [];
  #headBytes: Uint8Array = new Uint8Array();

  encode(args: readonly CommandArgument[]): Uint8Array {
    if (!this.#hasHead(args)) this.#keepHead(args);
    let size = this.#headBytes.length;
    for (let at = this.#head.length; at < args.length; at++) {
      const length = lengthOf(args[at]!);
      size += FRAME_BYTES + digitsOf(length) + length;
    }
    const bytes = Buffer.allocUnsafe(size);
    bytes.set(this.#headBytes);
    let end = this.#headBytes.length;
    for (let at = this.#head.length; at < args.length; at++) end = write(args[at]!, bytes, end);
    return bytes;
  }

  #hasHead(args: readonly CommandArgument[]): boolean {
    const head = this.#head;
    for (let at = 0; at < head.length; at++) if (head[at] !== args[at]) return false;
    return args.length === this.#count;
  }

  #keepHead(args: readonly CommandArgument[]): void {
    let strings = 0;
    while (typeof args[strings] === "string") strings++;
    this.#count = args.length;
    this.#head = args.slice(0, strings) as string[];
    const framed = this.#head.map((text) => `$${lengthOf(text)}\r\n${text}\r\n`);
    this.#headBytes = Buffer.from(`*${args.length}\r\n${framed.join("")}`);
  }
}

/** Writes one argument and returns the offset behind it. */
function write(argument: CommandArgument, bytes: Buffer, offset: number): number {
  const length = lengthOf(argument);
  const lastDigit = offset + digitsOf(length);
  bytes[offset] = DOLLAR;
  for (let at = lastDigit, left = length; at > offset; at--, left = Math.trunc(left / 10)) {
    bytes[at] = ZERO + left % 10;
  }
  const start = endLine(bytes, lastDigit + 1);
  if (typeof argument === "string") bytes.write(argument, start);
  else if (isLazy(argument)) argument.writeTo(bytes, start);
  else bytes.set(argument, start);
  return endLine(bytes, start + length);
}

function endLine(bytes: Uint8Array, offset: number): number {
  bytes[offset] = 0x0d;
  bytes[offset + 1] = 0x0a;
  return offset + 2;
}

function lengthOf(argument: CommandArgument): number {
  return typeof argument === "string" ? Buffer.byteLength(argument) : argument.length;
}

function digitsOf(length: number): number {
  let digits = 1;
  for (let limit = 10; limit <= length; limit *= 10) digits++;
  return digits;
}
