/**
 * Generates the message bodies for the codec benchmarks. A body is a JSON _envelope_: an object
 * that holds the payload in `data`, along with the message's type and metadata.
 *
 * @module
 */

/** A source of bodies. Calls cycle through several copies, to defeat the engine's caches. */
export interface BodySource {
  /** Returns an encoded envelope. */
  bytes(): Uint8Array;
  /** Returns a payload, ready to be encoded. */
  data(): object;
}

/** A kind of body, named for its approximate size and for what is special about it. */
export type BodyKind =
  | "0.3 KB"
  | "2 KB"
  | (typeof NON_CANONICAL_KINDS)[number]
  | (typeof ROW_KINDS)[number]
  | "64 KB"
  | "64 KB containers"
  | "128 KB flat list";

/** The kinds whose payload looks like database rows: every item has a `null` column. */
export const ROW_KINDS = ["2 KB date and nulls", "2 KB class and nulls"] as const;

/** The kinds that differ from what our encoder writes: they have extra or reordered members. */
export const NON_CANONICAL_KINDS = [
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

const COPY_COUNT = 16;
const ORDER_LINE_COUNT = 13;
const FLAT_LIST_LENGTH = 3_200;
const encoder = new TextEncoder();
const decoder = new TextDecoder();

function createEnvelope(data: object, extraMeta: object): object {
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
      ...extraMeta,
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

function createPayload(kind: BodyKind): object {
  if (kind === "128 KB flat list") {
    const createRow = (index: number): object => ({
      sku: `A-${1000 + index}`,
      amount: index % 7,
      cents: 1299 + index,
    });
    return { rows: Array.from({ length: FLAT_LIST_LENGTH }, (_, index) => createRow(index)) };
  }
  if (kind === "2 KB date and nulls" || kind === "2 KB class and nulls") {
    const items = Array.from({ length: ORDER_LINE_COUNT }, (_, index) => new OrderLine(index));
    if (kind === "2 KB class and nulls") return { order_id: 1042, items };
    const plainItems = items.map((item) => ({ ...item }));
    return { order_id: 1042, placed_at: new Date(1749132727000), items: plainItems };
  }
  if (kind === "0.3 KB") {
    return { order_id: 1042, customer: "c-77", total_cents: 12990, paid: true };
  }
  const items: unknown[] = [];
  const maxBytes = kind.startsWith("64") ? 65_536 : 2_048;
  const data = { order_id: 1042, items };
  const hasNestedItems = kind === "64 KB containers";
  // Add items until the body is full. The initial 280 bytes allow for the rest of the envelope.
  for (let index = 0, bodyBytes = 280; bodyBytes < maxBytes; index++) {
    const item = hasNestedItems ? { a: [index], b: {} } : createItem(index);
    bodyBytes += encoder.encode(JSON.stringify(item)).length + 1;
    if (bodyBytes < maxBytes) items.push(item);
  }
  return data;
}

function applyLayout(envelope: object, kind: BodyKind): object {
  if (kind === "2 KB with dead_letter") return { ...envelope, dead_letter: DEAD_LETTER };
  if (kind !== "2 KB in another order") return envelope;
  return Object.fromEntries(Object.entries(envelope).reverse());
}

export function createBodySource(kind: BodyKind): BodySource {
  const extraMeta = kind === "2 KB with meta.ext" ? { ext: { acme: { tenant: 7 } } } : {};
  const copies = Array.from({ length: COPY_COUNT }, () => {
    const data = createPayload(kind);
    const bytes = encoder.encode(
      JSON.stringify(applyLayout(createEnvelope(data, extraMeta), kind)),
    );
    // A payload is normally parsed back from its body. Row payloads are kept as they were built,
    // because parsing would turn their dates into strings and their instances into plain objects.
    if (ROW_KINDS.some((rowKind) => rowKind === kind)) return { bytes, data };
    return { bytes, data: (JSON.parse(decoder.decode(bytes)) as { data: object }).data };
  });
  let copyIndex = 0;
  const nextCopy = (): (typeof copies)[number] => {
    copyIndex = (copyIndex + 1) % COPY_COUNT;
    return copies[copyIndex] as (typeof copies)[number];
  };
  return { bytes: () => nextCopy().bytes, data: () => nextCopy().data };
}

/**
 * Returns named generators of malicious bodies of about `size` bytes. They are designed to expose
 * recursion, regex backtracking and repeated copying in a parser.
 */
export function hostileBodies(): readonly (readonly [string, (size: number) => string])[] {
  const wrapInEnvelope = (dataJson: string): string =>
    JSON.stringify(createEnvelope({}, {})).replace('"data":{}', () => `"data":${dataJson}`);
  return [
    ["[[[…", (size) => "[".repeat(size)],
    ["[[[… in data", (size) => wrapInEnvelope(`{"a":${"[".repeat(size)}}`)],
    ['"\\\\\\\\… without an end', (size) => `{"job":"${"\\".repeat(size)}`],
    ['"\\\\\\\\… in data', (size) => wrapInEnvelope(`{"a":"${"\\".repeat(size - (size % 2))}"}`)],
    ["members", (size) => `{"job":"u"${',"a":0'.repeat(size / 6)}}`],
    ["members, each another", (size) => {
      const members = Array.from({ length: size / 12 }, (_, index) => `"m${index}":0`);
      return `{"job":"u",${members.join(",")}}`;
    }],
    ["urn members", (size) => `{"urn":"u"${',"urn":"u"'.repeat(size / 10)}}`],
    ["one number in data", (size) => wrapInEnvelope(`{"n":${"1".repeat(size)}}`)],
    ["one number elsewhere", (size) => `{"job":"u","n":${"1".repeat(size)}}`],
    ["white space", (size) => `${" ".repeat(size)}{`],
  ];
}
