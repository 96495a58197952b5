/**
 * The message bodies of the benches.
 *
 * @module
 */

/** One kind of body, a new one on each call, so that no engine answers from its cache. */
export interface Sample {
  bytes(): Uint8Array;
  data(): object;
}

/** The kinds of bodies, by what is special about them. */
export type Size =
  | "0.3 KB"
  | "2 KB"
  | (typeof FOREIGN)[number]
  | (typeof ROWS)[number]
  | "64 KB"
  | "64 KB containers"
  | "128 KB flat list";

/** The kinds that are shaped like database rows. Each item has a `null`. */
export const ROWS = ["2 KB date and nulls", "2 KB class and nulls"] as const;

/** The kinds that are not of the canonical shape. */
export const FOREIGN = [
  "2 KB with meta.ext",
  "2 KB in another order",
  "2 KB with dead_letter",
] as const;

const DEAD_LETTER = {
  reason: "failed",
  error: "The card was declined",
  exception: "Error",
  failed_at: 1749132728000,
  original_queue: "orders",
  attempts: 3,
  lang: "php",
};

const COPIES = 16;
const ORDER_LINES = 13;
const LIST_ROWS = 3_200;
const encoder = new TextEncoder();
const decoder = new TextDecoder();

function envelopeOf(data: object, meta: object): object {
  return {
    job: "urn:babel:orders:created",
    trace_id: crypto.randomUUID(),
    data,
    meta: {
      id: crypto.randomUUID(),
      queue: "orders",
      lang: "node",
      schema_version: 1,
      created_at: 1749132727000,
      ...meta,
    },
    attempts: 0,
  };
}

function itemOf(index: number): object {
  return {
    sku: `A-${1000 + index}`,
    title: `A plain title of some length ${index}`,
    quantity: index % 7,
    price_cents: 1299 + index * 13,
    ratio: 0.125 * index,
    active: index % 2 === 0,
    note: "none",
  };
}

/** An item as an ORM returns it: a class instance with an empty column. */
class OrderLine {
  constructor(index: number) {
    Object.assign(this, itemOf(index), { note: null });
  }
}

function dataOf(size: Size): object {
  if (size === "128 KB flat list") {
    const rowOf = (index: number): object => ({
      sku: `A-${1000 + index}`,
      amount: index % 7,
      cents: 1299 + index,
    });
    return { rows: Array.from({ length: LIST_ROWS }, (_, index) => rowOf(index)) };
  }
  if (size === "2 KB date and nulls" || size === "2 KB class and nulls") {
    const items = Array.from({ length: ORDER_LINES }, (_, index) => new OrderLine(index));
    if (size === "2 KB class and nulls") return { order_id: 1042, items };
    const plainItems = items.map((item) => ({ ...item }));
    return { order_id: 1042, placed_at: new Date(1749132727000), items: plainItems };
  }
  if (size === "0.3 KB") {
    return { order_id: 1042, customer: "c-77", total_cents: 12990, paid: true };
  }
  const items: unknown[] = [];
  const limit = size.startsWith("64") ? 65_536 : 2_048;
  const data = { order_id: 1042, items };
  const isMany = size === "64 KB containers";
  for (let index = 0, length = 280; length < limit; index++) {
    const item = isMany ? { a: [index], b: {} } : itemOf(index);
    length += encoder.encode(JSON.stringify(item)).length + 1;
    if (length < limit) items.push(item);
  }
  return data;
}

function shaped(envelope: object, size: Size): object {
  if (size === "2 KB with dead_letter") return { ...envelope, dead_letter: DEAD_LETTER };
  if (size !== "2 KB in another order") return envelope;
  return Object.fromEntries(Object.entries(envelope).reverse());
}

/** Makes the bodies of a kind. */
export function bodiesOf(size: Size): Sample {
  const meta = size === "2 KB with meta.ext" ? { ext: { acme: { tenant: 7 } } } : {};
  const all = Array.from({ length: COPIES }, () => {
    const data = dataOf(size);
    const bytes = encoder.encode(JSON.stringify(shaped(envelopeOf(data, meta), size)));
    // Parsing would turn the dates into strings, and the instances into plain objects.
    if (ROWS.some((kind) => kind === size)) return { bytes, data };
    return { bytes, data: (JSON.parse(decoder.decode(bytes)) as { data: object }).data };
  });
  let next = 0;
  const one = (): (typeof all)[number] => {
    next = (next + 1) % COPIES;
    return all[next] as (typeof all)[number];
  };
  return { bytes: () => one().bytes, data: () => one().data };
}

/** Bodies that punish recursion, backtracking and copying. */
export function hostileBodies(): readonly (readonly [string, (size: number) => string])[] {
  const canonical = (data: string): string =>
    JSON.stringify(envelopeOf({}, {})).replace('"data":{}', () => `"data":${data}`);
  return [
    ["[[[…", (size) => "[".repeat(size)],
    ["[[[… in data", (size) => canonical(`{"a":${"[".repeat(size)}}`)],
    ['"\\\\\\\\… without an end', (size) => `{"job":"${"\\".repeat(size)}`],
    ['"\\\\\\\\… in data', (size) => canonical(`{"a":"${"\\".repeat(size - (size % 2))}"}`)],
    ["members", (size) => `{"job":"u"${',"a":0'.repeat(size / 6)}}`],
    ["members, each another", (size) => {
      const members = Array.from({ length: size / 12 }, (_, index) => `"m${index}":0`);
      return `{"job":"u",${members.join(",")}}`;
    }],
    ["urn members", (size) => `{"urn":"u"${',"urn":"u"'.repeat(size / 10)}}`],
    ["one number in data", (size) => canonical(`{"n":${"1".repeat(size)}}`)],
    ["one number elsewhere", (size) => `{"job":"u","n":${"1".repeat(size)}}`],
    ["white space", (size) => `${" ".repeat(size)}{`],
  ];
}
