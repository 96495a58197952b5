/**
 * Generates the message bodies for the codec benchmarks.
 *
 * @module
 */

/** A source of bodies. Calls cycle through several copies, to defeat the engine's caches. */
export interface Sample {
  /** Returns an encoded envelope. */
  bytes(): Uint8Array;
  /** Returns a payload, ready to be encoded. */
  data(): object;
}

/** A kind of body, named for its approximate size and for what is special about it. */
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

/** The kinds that are not _canonical_: their layout differs from what the encoder writes. */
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

function createEnvelope(data: object, meta: object): object {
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

function createItem(index: number): object {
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

/** An item as an ORM returns it: a class instance with a null column. */
class OrderLine {
  constructor(index: number) {
    Object.assign(this, createItem(index), { note: null });
  }
}

function createPayload(size: Size): object {
  if (size === "128 KB flat list") {
    const createRow = (index: number): object => ({
      sku: `A-${1000 + index}`,
      amount: index % 7,
      cents: 1299 + index,
    });
    return { rows: Array.from({ length: LIST_ROWS }, (_, index) => createRow(index)) };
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
  const usesContainers = size === "64 KB containers";
  // Adds items up to the size limit. The initial 280 bytes allow for the rest of the envelope.
  for (let index = 0, length = 280; length < limit; index++) {
    const item = usesContainers ? { a: [index], b: {} } : createItem(index);
    length += encoder.encode(JSON.stringify(item)).length + 1;
    if (length < limit) items.push(item);
  }
  return data;
}

function applyLayout(envelope: object, size: Size): object {
  if (size === "2 KB with dead_letter") return { ...envelope, dead_letter: DEAD_LETTER };
  if (size !== "2 KB in another order") return envelope;
  return Object.fromEntries(Object.entries(envelope).reverse());
}

/** Creates a source of bodies of the given kind. */
export function bodiesOf(size: Size): Sample {
  const meta = size === "2 KB with meta.ext" ? { ext: { acme: { tenant: 7 } } } : {};
  const copies = Array.from({ length: COPIES }, () => {
    const data = createPayload(size);
    const bytes = encoder.encode(JSON.stringify(applyLayout(createEnvelope(data, meta), size)));
    // Parsing would turn the dates into strings, and the instances into plain objects.
    if (ROWS.some((kind) => kind === size)) return { bytes, data };
    return { bytes, data: (JSON.parse(decoder.decode(bytes)) as { data: object }).data };
  });
  let position = 0;
  const nextCopy = (): (typeof copies)[number] => {
    position = (position + 1) % COPIES;
    return copies[position] as (typeof copies)[number];
  };
  return { bytes: () => nextCopy().bytes, data: () => nextCopy().data };
}

/**
 * Returns named generators of malicious bodies of about `size` bytes. They are designed to expose
 * recursion, regex backtracking and repeated copying in a parser.
 */
export function hostileBodies(): readonly (readonly [string, (size: number) => string])[] {
  const inEnvelope = (data: string): string =>
    JSON.stringify(createEnvelope({}, {})).replace('"data":{}', () => `"data":${data}`);
  return [
    ["[[[…", (size) => "[".repeat(size)],
    ["[[[… in data", (size) => inEnvelope(`{"a":${"[".repeat(size)}}`)],
    ['"\\\\\\\\… without an end', (size) => `{"job":"${"\\".repeat(size)}`],
    ['"\\\\\\\\… in data', (size) => inEnvelope(`{"a":"${"\\".repeat(size - (size % 2))}"}`)],
    ["members", (size) => `{"job":"u"${',"a":0'.repeat(size / 6)}}`],
    ["members, each another", (size) => {
      const members = Array.from({ length: size / 12 }, (_, index) => `"m${index}":0`);
      return `{"job":"u",${members.join(",")}}`;
    }],
    ["urn members", (size) => `{"urn":"u"${',"urn":"u"'.repeat(size / 10)}}`],
    ["one number in data", (size) => inEnvelope(`{"n":${"1".repeat(size)}}`)],
    ["one number elsewhere", (size) => `{"job":"u","n":${"1".repeat(size)}}`],
    ["white space", (size) => `${" ".repeat(size)}{`],
  ];
}
