/**
 * Reads the fields of the records in one uncompressed Kafka batch, for `batches.ts`.
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import type { RecordHeaders } from "../client.ts";

/** A decoded header and its byte positions. The name and the value each include a length prefix. */
interface CachedHeader {
  readonly header: RecordHeaders[number];
  readonly start: number;
  readonly valueStart: number;
  readonly end: number;
}

/** Each method reads one field at the current position, and moves past it. */
export class RecordCursor {
  readonly #data: Buffer;
  /** The header that was last decoded at each index of a record's header list. */
  readonly #cachedHeaders: CachedHeader[] = [];
  /** The position of the next byte to read. */
  position: number;

  constructor(data: Buffer, position: number) {
    this.#data = data;
    this.position = position;
  }

  get ended(): boolean {
    return this.position === this.#data.length;
  }

  skip(count: number): void {
    this.position += count;
  }

  /** Reads a signed, zigzag-encoded varint. Values beyond 53 bits lose precision. */
  varint(): number {
    const firstByte = this.#data[this.position];
    // Most varints have a single byte, which needs no floating-point arithmetic.
    if (firstByte !== undefined && firstByte < 128) {
      this.position++;
      return (firstByte >> 1) ^ -(firstByte & 1);
    }
    // Each byte holds seven bits, least significant first. Its top bit means that more follow.
    let value = 0;
    for (let factor = 1;; factor *= 128) {
      const byte = this.#data[this.position++];
      if (byte === undefined || factor > 2 ** 63) {
        throw new Error("a record in the batch is truncated");
      }
      value += (byte & 127) * factor;
      if (byte < 128) break;
    }
    // Zigzag: the lowest bit is the sign.
    return value % 2 === 0 ? value / 2 : -(value + 1) / 2;
  }

  /** Reads a length-prefixed byte string, without copying it. A length of -1 means null. */
  bytes(): Buffer | null {
    const length = this.varint();
    if (length < 0) return null;
    const start = this.position;
    this.position = start + length;
    if (this.position > this.#data.length) throw new Error("a record in the batch is truncated");
    return this.#data.subarray(start, this.position);
  }

  headers(): RecordHeaders {
    const count = this.varint();
    const headers: RecordHeaders[number][] = [];
    for (let index = 0; index < count; index++) headers.push(this.#readHeader(index));
    return headers;
  }

  /**
   * Reads one header. Most headers repeat those of the previous record, and comparing bytes is far
   * cheaper than creating a `Buffer` view. So an identical header, or an identical name, is reused.
   */
  #readHeader(index: number): RecordHeaders[number] {
    const cached = this.#cachedHeaders[index];
    const start = this.position;
    const isSameName = cached !== undefined && this.#skipIfEqual(cached.start, cached.valueStart);
    if (isSameName && this.#skipIfEqual(cached.valueStart, cached.end)) return cached.header;
    const name = isSameName ? cached.header[0] : this.bytes()?.toString("utf8") ?? "";
    const valueStart = this.position;
    const header = [name, this.bytes()] as const;
    this.#cachedHeaders[index] = { header, start, valueStart, end: this.position };
    return header;
  }

  /** If the next bytes equal the bytes from `start` to `end`, skips them and returns true. */
  #skipIfEqual(start: number, end: number): boolean {
    const data = this.#data;
    let { position } = this;
    for (let i = start; i < end; i++) if (data[i] !== data[position++]) return false;
    this.position = position;
    return true;
  }
}
