/**
 * Prints messages: as rows of a table, as JSON, and one in full.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";
import type { FoundMessage, FoundTimer } from "@bq/core/operations";
import { isBytes, toBase64Text } from "@bq/core/transport";
import { withExactNumbers } from "../text/exact_numbers.ts";
import { withoutFrames } from "../text/frames.ts";
import type { Column, Output } from "./output.ts";
import { jsonText } from "../text/printable.ts";
import { maskEncryptedText, redact, type Reveal } from "../text/secrets.ts";
import { age, due, moment, number, utc } from "../text/words.ts";

/** A message as it is printed: without its bytes, which hold ciphertexts, and with data that may be shown. */
export interface Shown extends Omit<FoundMessage, "body" | "key" | "cursor"> {
  readonly key: string | { readonly base64: string } | null;
  readonly bytes: number;
  /** Only a timer has these. */
  readonly dueAtMs?: number;
  readonly cancelable?: boolean;
  readonly parked?: string;
}

/** Makes what is printed of a message. */
export async function shownOf(found: FoundMessage | FoundTimer, reveal: Reveal): Promise<Shown> {
  const { queue, state, ref, id, urn, traceId, attempts, createdAtMs } = found;
  const { problem, deadLetter, headers, key = null, body } = found;
  const revealed = await reveal(found);
  const data: JsonObject | null = revealed && withExactNumbers(revealed, body);
  return {
    ...{ queue, state, ref, id, urn, traceId, attempts, createdAtMs, data, problem, deadLetter },
    headers,
    key: isBytes(key) ? { base64: toBase64Text(key) } : key,
    bytes: body.length,
    ...("dueAtMs" in found && { dueAtMs: found.dueAtMs, cancelable: found.cancelable }),
    ...("parked" in found && { parked: found.parked }),
  };
}

/** The name by which the next command finds a message. */
export function nameOf({ id, ref }: Pick<FoundMessage, "id" | "ref">): string {
  return /^[\w.-]{1,40}$/.test(id) ? id : `ref:${ref}`;
}

const ID: Column<Shown> = { title: "ID", cell: nameOf, whole: true };
const URN: Column<Shown> = { title: "URN", cell: ({ urn }) => urn || "-" };
const AGE: Column<Shown> = { title: "AGE", cell: (one) => age(one.createdAtMs), right: true };
const DATA: Column<Shown> = {
  title: "DATA",
  cell: ({ data, problem }) => problem === null ? jsonText(data) : { text: problem, style: "red" },
};
const ERROR: Column<Shown> = {
  title: "ERROR",
  cell: ({ deadLetter, problem }) =>
    withoutFrames(deadLetter?.error || deadLetter?.reason || problem || "-"),
  redacted: true,
};
const STATE: Column<Shown> = {
  title: "STATE",
  cell({ state, dueAtMs, parked, deadLetter }): string {
    if (dueAtMs !== undefined) return parked ? "timer, parked" : `timer, due ${due(dueAtMs)}`;
    return deadLetter ? "dead letter" : state;
  },
};

/** The columns of each list. */
export const COLUMNS: Readonly<
  Record<"peek" | "timers" | "dead" | "trace", readonly Column<Shown>[]>
> = {
  peek: [ID, URN, { title: "STATE", cell: ({ state }) => state }, AGE, DATA],
  timers: [
    { ...ID, title: "TIMER" },
    URN,
    {
      title: "DUE",
      cell: (one) => one.parked ? "parked" : due(one.dueAtMs),
      right: true,
      whole: true,
    },
    { title: "AT", cell: ({ dueAtMs, parked }) => parked ? "-" : utc(dueAtMs) },
    {
      ...DATA,
      cell: (one) => one.parked ? { text: redact(one.parked), style: "red" } : DATA.cell(one),
    },
  ],
  dead: [ID, URN, {
    title: "FAILED",
    cell: ({ deadLetter }) => age(deadLetter?.failedAtMs),
    right: true,
  }, ERROR],
  trace: [{ title: "QUEUE", cell: ({ queue }) => queue }, ID, URN, STATE, AGE, ERROR],
};

/** Rows that share the widths of their columns. More would have to wait in memory. */
const PAGE_ROWS = 1_000;

/** Prints a list as it is read, and returns its length. */
export async function printList(
  out: Output,
  columns: readonly Column<Shown>[],
  messages: AsyncIterable<FoundMessage> | Iterable<FoundMessage>,
  reveal: Reveal,
): Promise<number> {
  let [rows, total] = [[] as Shown[], 0];
  const print = (): void => {
    out.table(columns, rows, total === rows.length);
    rows = [];
  };
  try {
    for await (const found of messages) {
      rows.push(await shownOf(found, reveal));
      total++;
      if (out.json || rows.length === PAGE_ROWS) print();
      if (!await out.ready()) break;
    }
  } finally {
    print();
  }
  return total;
}

/** The characters of the data, of a body that is not an envelope, and of each other field, that fill a few screens. */
const MAX_DATA = 20_000;
const MAX_BODY = 2_000;
const MAX_FIELD = 8_000;

/**
 * Prints everything of one message. With `--json` nothing is cut.
 *
 * @param isFull True cuts no long text. Only a terminal gets less.
 */
export async function printMessage(
  out: Output,
  found: FoundMessage,
  reveal: Reveal,
  isFull: boolean,
): Promise<void> {
  const shown = await shownOf(found, reveal);
  if (out.json) return out.value(shown);
  const { deadLetter: dead, key } = shown;
  const fields: readonly (readonly [string, string | null | undefined])[] = [
    ["id", shown.id],
    ["ref", `ref:${shown.ref}`],
    ["urn", shown.urn],
    ["trace", shown.traceId],
    ["created", shown.createdAtMs === null ? null : moment(shown.createdAtMs)],
    ["attempts", number(dead?.attempts ?? shown.attempts)],
    ["failed", dead && moment(dead.failedAtMs)],
    ["from", dead?.originalQueue],
    ["reason", dead?.reason],
    ["exception", dead?.exception],
    ["error", dead?.error],
    ["problem", shown.problem],
    ["key", key === null ? null : jsonText(key)],
    ...Object.entries(shown.headers ?? {}).map(([name, value]) =>
      ["header", `${name}: ${value}`] as const
    ),
    ["size", `${number(shown.bytes)} bytes`],
  ];
  const print = (text: string, max: number, write: (start: string) => void): void => {
    const isCut = !isFull && text.length > max;
    write(isCut ? `${text.slice(0, max).toWellFormed()}…` : text);
    if (isCut) {
      out.note(`The first ${number(max)} of ${number(text.length)} characters; --full shows all.`);
    }
  };
  for (const [name, value] of fields) {
    if (!value) continue;
    // A stack trace keeps its lines, indented so that none passes for a field.
    print(
      value,
      MAX_FIELD,
      (start) =>
        start.split(/\r?\n/).forEach((line, at) =>
          out.line({ text: (at === 0 ? name : "").padEnd(11), style: "dim" }, line)
        ),
    );
  }
  out.line({ text: shown.data === null ? "body" : "data", style: "dim" });
  if (shown.data !== null) {
    return print(jsonText(shown.data, 2), MAX_DATA, (start) => out.text(start));
  }
  print(
    maskEncryptedText(new TextDecoder().decode(found.body)),
    MAX_BODY,
    (start) => out.line(start),
  );
}
