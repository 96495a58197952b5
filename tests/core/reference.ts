/**
 * The _reference reader_: a slow, simple reader of message bodies, written from the wire contract
 * alone. Property tests compare the codec (`core/`) with it.
 *
 * @module
 */

/** A parsed JSON value that keeps its source text, and any repeated fields. */
export interface Node {
  readonly kind: "null" | "boolean" | "number" | "string" | "array" | "object";
  /** The value exactly as it was written. */
  readonly raw: string;
  /** A string's unescaped content. */
  readonly text?: string;
  readonly items?: readonly Node[];
  readonly members?: readonly (readonly [name: string, value: Node])[];
}

/** Parses one strict JSON text; throws on anything else. */
export function parseJson(text: string): Node {
  let position = 0;
  const skipSpace = (): void => {
    while (" \t\n\r".includes(text.charAt(position)) && position < text.length) position++;
  };
  const readToken = (pattern: RegExp): string => {
    pattern.lastIndex = position;
    const found = pattern.exec(text)?.[0];
    if (found === undefined) throw new SyntaxError(`unexpected text at ${position}`);
    position += found.length;
    return found;
  };
  const readString = (): string =>
    JSON.parse(
      readToken(/"(?:[^"\\\p{Cc}]|[\u007f-\u009f]|\\(?:["\\/bfnrt]|u[0-9a-fA-F]{4}))*"/uy),
    );
  const readList = <T>(close: string, readItem: () => T): T[] => {
    position++;
    const found: T[] = [];
    skipSpace();
    if (text[position] === close) position++;
    else {
      for (;;) {
        skipSpace();
        found.push(readItem());
        skipSpace();
        const delimiter = text[position];
        position++;
        if (delimiter === close) break;
        if (delimiter !== ",") throw new SyntaxError(`no comma at ${position}`);
      }
    }
    return found;
  };
  const readValue = (): Node => {
    const start = position;
    const node = (kind: Node["kind"], rest: Partial<Node> = {}): Node => ({
      kind,
      raw: text.slice(start, position),
      ...rest,
    });
    switch (text[position]) {
      case "{": {
        const members = readList("}", () => {
          const name = readString();
          skipSpace();
          readToken(/:/y);
          skipSpace();
          return [name, readValue()] as const;
        });
        return node("object", { members });
      }
      case "[": {
        const items = readList("]", readValue);
        return node("array", { items });
      }
      case '"': {
        const content = readString();
        return node("string", { text: content });
      }
      case "t":
      case "f":
        readToken(/true|false/y);
        return node("boolean");
      case "n":
        readToken(/null/y);
        return node("null");
      default:
        readToken(/-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?/y);
        return node("number");
    }
  };
  skipSpace();
  const root = readValue();
  skipSpace();
  if (position !== text.length) throw new SyntaxError(`text after the value at ${position}`);
  return root;
}

const BLANK = /^[ \t\n\v\f\r]*$/;

function isNonBlankString(node: Node | undefined): node is Node & { text: string } {
  return node?.kind === "string" && !BLANK.test(node.text ?? "");
}

function allValuesOf(object: Node, name: string): Node[] {
  return (object.members ?? []).filter(([key]) => key === name).map(([, value]) => value);
}

function lastValueOf(object: Node | undefined, name: string): Node | undefined {
  return object && allValuesOf(object, name).at(-1);
}

/** The required field types, by the name of the enclosing object. `""` is the envelope itself. */
const TYPES: Record<string, Record<string, string>> = {
  "": {
    trace_id: "string",
    data: "object",
    meta: "object",
    attempts: "int",
    dead_letter: "object",
  },
  meta: { id: "string", queue: "string", lang: "string", schema_version: "int", created_at: "int" },
  dead_letter: {
    reason: "string",
    error: "string",
    exception: "string",
    failed_at: "int",
    original_queue: "string",
    attempts: "int",
    lang: "string",
  },
};

function isOfType(node: Node, type: string): boolean {
  if (node.kind === "null") return true;
  if (type !== "int") return node.kind === type;
  if (!/^-?[0-9]+$/.test(node.raw) || node.raw.length > 40) return false;
  return BigInt.asIntN(64, BigInt(node.raw)) === BigInt(node.raw);
}

function everyNumber(node: Node, test: (raw: string) => boolean): boolean {
  if (node.kind === "number") return test(node.raw);
  return [...(node.items ?? []), ...(node.members ?? []).map(([, value]) => value)]
    .every((inner) => everyNumber(inner, test));
}

function depthOf(node: Node): number {
  const inner = [...(node.items ?? []), ...(node.members ?? []).map(([, value]) => value)];
  const ownLevel = node.kind === "array" || node.kind === "object" ? 1 : 0;
  return ownLevel + inner.reduce((deepest, value) => Math.max(deepest, depthOf(value)), 0);
}

/** The reading that the contract requires for a body. */
export interface Reference {
  readonly status: "ok" | "no_identity" | "poison";
  readonly urn: string;
  readonly traceId: string | null;
  readonly messageId: string;
  readonly metaQueue: string | null;
  readonly attempts: number | null;
  readonly inexactIntegers: boolean;
}

/** Reads a body as the contract requires. Returns null unless it is one strict JSON object. */
export function referenceRead(text: string): Reference | null {
  if (!text.isWellFormed()) return null;
  let root: Node;
  try {
    root = parseJson(text);
  } catch {
    return null;
  }
  if (root.kind !== "object" || depthOf(root) > 1000) return null;
  const hasValidTypes = Object.entries(TYPES).every(([outer, members]) =>
    (outer === "" ? [root] : allValuesOf(root, outer)).every((object) =>
      Object.entries(members).every(([name, type]) =>
        allValuesOf(object, name).every((node) => isOfType(node, type))
      )
    )
  );
  const hasOnlyFiniteData = allValuesOf(root, "data").filter(({ kind }) => kind === "object")
    .every((data) => everyNumber(data, (raw) => Number.isFinite(Number(raw))));
  const job = lastValueOf(root, "job");
  const urn = lastValueOf(root, "urn");
  const identity = isNonBlankString(job) ? job.text : isNonBlankString(urn) ? urn.text : "";
  const meta = lastValueOf(root, "meta");
  const trace = lastValueOf(root, "trace_id");
  const queue = lastValueOf(meta, "queue");
  const attempts = lastValueOf(root, "attempts");
  const hasCount = attempts !== undefined && attempts.kind === "number" &&
    isOfType(attempts, "int");
  const data = lastValueOf(root, "data");
  return {
    status: !hasValidTypes || !hasOnlyFiniteData
      ? "poison"
      : identity === ""
      ? "no_identity"
      : "ok",
    urn: identity,
    traceId: isNonBlankString(trace) ? trace.text : null,
    messageId: lastValueOf(meta, "id")?.text ?? "",
    metaQueue: isNonBlankString(queue) ? queue.text : null,
    attempts: hasCount
      ? Math.min(Math.max(Number(attempts.raw), 0), Number.MAX_SAFE_INTEGER)
      : null,
    inexactIntegers: data?.kind === "object" &&
      !everyNumber(data, (raw) => !/^-?[0-9]+$/.test(raw) || Number.isSafeInteger(Number(raw))),
  };
}
