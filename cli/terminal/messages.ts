/**
 * Prints queue messages on the terminal: as table rows, as JSON, or one message in detail.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";
import type { FoundMessage, FoundTimer } from "@bq/core/operations";
import { isBytes, toBase64Text } from "@bq/core/transport";
import { withExactNumbers } from "../text/exact_numbers.ts";
import { oneLineError } from "../text/one_line.ts";
import type { Column, Output } from "./output.ts";
import { jsonText } from "../text/printable.ts";
import { maskEncryptedText, redact, type Reveal } from "../text/secrets.ts";
import { redactDeadLetterText, redactErrorHeaders } from "../text/stored_errors.ts";
import { age, due, moment, number, utc } from "../text/words.ts";

/**
 * A message prepared for printing. Its `data` is masked or decrypted, and its raw body is omitted
 * because that contains the ciphertexts.
 */
export interface PrintableMessage extends Omit<FoundMessage, "body" | "key" | "cursor"> {
  readonly key: string | { readonly base64: string } | null;
  /** The length of the omitted raw body. */
  readonly bytes: number;
  /** When the message is due. Set only for a _timer_, a delayed message in the companion store. */
  readonly dueAtMs?: number;
  /** Set only for a timer. */
  readonly cancelable?: boolean;
  /** Why workers have stopped trying to send the timer, if they have. */
  readonly parked?: string;
}

/** Prepares a message for printing. `reveal` masks or decrypts its encrypted fields. */
export async function toPrintable(
  out: Output,
  message: FoundMessage | FoundTimer,
  reveal: Reveal,
): Promise<PrintableMessage> {
  const { queue, state, ref, id, urn, traceId, attempts, createdAtMs } = message;
  const { problem, deadLetter, key = null, body } = message;
  const displayData = await reveal(message);
  const data: JsonObject | null = displayData && withExactNumbers(displayData, body);
  return {
    ...{ queue, state, ref, id, urn, traceId, attempts, createdAtMs, data, problem, deadLetter },
    headers: redactErrorHeaders(message, (text) => out.redactStored(text)),
    key: isBytes(key) ? { base64: toBase64Text(key) } : key,
    bytes: body.length,
    ...("dueAtMs" in message && { dueAtMs: message.dueAtMs, cancelable: message.cancelable }),
    ...("parked" in message && { parked: message.parked }),
  };
}

/**
 * Returns the name by which the user can select a message in a later command: its id if that is
 * short and simple, or else its `ref`, a hash of its content.
 */
export function nameOf({ id, ref }: Pick<FoundMessage, "id" | "ref">): string {
  return /^[\w.-]{1,40}$/.test(id) ? id : `ref:${ref}`;
}

const ID: Column<PrintableMessage> = { title: "ID", cell: nameOf, whole: true };
const URN: Column<PrintableMessage> = { title: "URN", cell: ({ urn }) => urn || "-" };
const AGE: Column<PrintableMessage> = {
  title: "AGE",
  cell: (row) => age(row.createdAtMs),
  right: true,
};
const DATA: Column<PrintableMessage> = {
  title: "DATA",
  cell: ({ data, problem }) => problem === null ? jsonText(data) : { text: problem, style: "red" },
};
const ERROR: Column<PrintableMessage> = {
  title: "ERROR",
  cell: ({ deadLetter, problem }) =>
    oneLineError(deadLetter?.error || deadLetter?.reason || problem || "-"),
  redacted: true,
};
const STATE: Column<PrintableMessage> = {
  title: "STATE",
  cell({ state, dueAtMs, parked, deadLetter }): string {
    if (dueAtMs !== undefined) return parked ? "timer, parked" : `timer, due ${due(dueAtMs)}`;
    return deadLetter ? "dead letter" : state;
  },
};

/** The table columns for each kind of message list. */
export const COLUMNS: Readonly<
  Record<"peek" | "timers" | "dead" | "trace", readonly Column<PrintableMessage>[]>
> = {
  peek: [ID, URN, { title: "STATE", cell: ({ state }) => state }, AGE, DATA],
  timers: [
    { ...ID, title: "TIMER" },
    URN,
    {
      title: "DUE",
      cell: (row) => row.parked ? "parked" : due(row.dueAtMs),
      right: true,
      whole: true,
    },
    { title: "AT", cell: ({ dueAtMs, parked }) => parked ? "-" : utc(dueAtMs) },
    {
      ...DATA,
      cell: (row) => row.parked ? { text: redact(row.parked), style: "red" } : DATA.cell(row),
    },
  ],
  dead: [ID, URN, {
    title: "FAILED",
    cell: ({ deadLetter }) => age(deadLetter?.failedAtMs),
    right: true,
  }, ERROR],
  trace: [{ title: "QUEUE", cell: ({ queue }) => queue }, ID, URN, STATE, AGE, ERROR],
};

/** Number of rows buffered so that their columns can be aligned. It bounds the memory used. */
const ROWS_PER_PAGE = 1_000;

/** Prints messages as they are read, and returns how many were printed. */
export async function printList(
  out: Output,
  columns: readonly Column<PrintableMessage>[],
  messages: AsyncIterable<FoundMessage> | Iterable<FoundMessage>,
  reveal: Reveal,
): Promise<number> {
  let [rows, total] = [[] as PrintableMessage[], 0];
  const flushRows = (): void => {
    // Only the first page gets column titles.
    out.table(columns, rows, total === rows.length);
    rows = [];
  };
  try {
    for await (const message of messages) {
      rows.push(await toPrintable(out, message, reveal));
      total++;
      if (out.json || rows.length === ROWS_PER_PAGE) flushRows();
      if (!await out.ready()) break;
    }
  } finally {
    flushRows();
  }
  return total;
}

/**
 * Maximum number of characters shown of the data, of a body that is not an envelope, and of any
 * other field. Each limit fills a few screens.
 */
const MAX_DATA_LENGTH = 20_000;
const MAX_BODY_LENGTH = 2_000;
const MAX_FIELD_LENGTH = 8_000;

/**
 * Prints every field of one message. Long texts are truncated, except with `--json`.
 *
 * @param showsFullText Disables truncation. Set it for `--full`, or if stdout is not a terminal.
 */
export async function printMessage(
  out: Output,
  message: FoundMessage,
  reveal: Reveal,
  showsFullText: boolean,
): Promise<void> {
  const view = await toPrintable(out, message, reveal);
  if (out.json) return out.jsonLine(view);
  const { deadLetter, key } = view;
  const redactStored = (text: string): string => out.redactStored(text);
  const fields: readonly (readonly [string, string | null | undefined])[] = [
    ["id", view.id],
    ["ref", `ref:${view.ref}`],
    ["urn", view.urn],
    ["trace", view.traceId],
    ["created", view.createdAtMs === null ? null : moment(view.createdAtMs)],
    ["attempts", number(deadLetter?.attempts ?? view.attempts)],
    ["failed", deadLetter && moment(deadLetter.failedAtMs)],
    ["from", deadLetter?.originalQueue],
    ["reason", deadLetter?.reason],
    ["exception", deadLetter?.exception],
    ["error", deadLetter && redactStored(deadLetter.error)],
    ["problem", view.problem && redactStored(view.problem)],
    ["key", key === null ? null : jsonText(key)],
    ...Object.entries(view.headers ?? {}).map(([name, value]) =>
      ["header", `${name}: ${value}`] as const
    ),
    ["size", `${number(view.bytes)} bytes`],
  ];
  const printTruncated = (text: string, max: number, write: (visible: string) => void): void => {
    const isTruncated = !showsFullText && text.length > max;
    write(isTruncated ? `${text.slice(0, max).toWellFormed()}…` : text);
    if (isTruncated) {
      out.note(
        `Showing the first ${number(max)} of ${
          number(text.length)
        } characters; pass --full to see everything.`,
      );
    }
  };
  for (const [name, value] of fields) {
    if (!value) continue;
    // Keep a stack trace's line breaks, but indent its lines so that none looks like a field.
    printTruncated(
      value,
      MAX_FIELD_LENGTH,
      (visible) =>
        visible.split(/\r?\n/).forEach((line, index) =>
          out.line({ text: (index === 0 ? name : "").padEnd(11), style: "dim" }, line)
        ),
    );
  }
  out.line({ text: view.data === null ? "body" : "data", style: "dim" });
  if (view.data !== null) {
    return printTruncated(jsonText(view.data, 2), MAX_DATA_LENGTH, (visible) => out.text(visible));
  }
  printTruncated(
    maskEncryptedText(redactDeadLetterText(new TextDecoder().decode(message.body), redactStored)),
    MAX_BODY_LENGTH,
    (visible) => out.line(visible),
  );
}
