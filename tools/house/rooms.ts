/**
 * The rooms of the house, and where a file stands in it.
 *
 * @module
 */

/** A file of the repository, as the rules see it. */
export interface Place {
  /** Path from the repository's root. */
  readonly path: string;
  /** The room: the top folder, `transports/<broker>`, or `mod.ts` for a file at the root. */
  readonly room: string;
  /** The file's own name. */
  readonly name: string;
}

const root = new URL("../..", import.meta.url).pathname;

/** Rooms whose files are published. */
export const SHIPPED: readonly string[] = [
  "compat",
  "core",
  "runtime",
  "outbox",
  "otel",
  "gdpr",
  "edge",
  "webhook",
  "watch",
  "idempotency",
  "rate_limit",
  "schema",
  "redrive",
  "operations",
  "process",
  "testing",
  "sql",
  "transports",
  "cli",
  "mod.ts",
];

/** Rooms that run everywhere: web-standard globals only. */
export const WEB_ONLY: readonly string[] = [
  "compat",
  "core",
  "runtime",
  "outbox",
  "otel",
  "gdpr",
  "edge",
  "webhook",
  "watch",
  "idempotency",
  "rate_limit",
  "schema",
  "redrive",
  "operations",
  "testing",
  "sql",
  "transports/kit",
  "transports/memory",
  "mod.ts",
];

/**
 * Files of a room that other rooms of the same package may import beside its `mod.ts`. What is not
 * listed is private to its room.
 */
const OPEN: Readonly<Record<string, readonly string[]>> = {
  compat: [
    "health.ts",
    "kit.ts",
    "middleware.ts",
    "options.ts",
    "respell.ts",
    "transport.ts",
    "transport_types.ts",
  ],
  core: [
    "attempts.ts",
    "base64.ts",
    "blank.ts",
    "clock.ts",
    "codec.ts",
    "contract.ts",
    "dead_letter.ts",
    "encode.ts",
    "envelope.ts",
    "errors.ts",
    "fold.ts",
    "gate.ts",
    "headers.ts",
    "hmac.ts",
    "json.ts",
    "limits.ts",
    "numbers.ts",
    "pieces.ts",
    "poison.ts",
    "projection.ts",
    "reading.ts",
    "routing_fields.ts",
    "scan.ts",
    "splice.ts",
    "text.ts",
    "thrown.ts",
    "uuid.ts",
  ],
  runtime: [
    "babel_queue.ts",
    "context.ts",
    "decide.ts",
    "event_json.ts",
    "events.ts",
    "flow/store.ts",
    "internals.ts",
    "message.ts",
    "options.ts",
    "outage.ts",
    "plugin.ts",
    "publish_options.ts",
  ],
  "transports/kit": [
    "event_loop_yield.ts",
    "key_text.ts",
    "option_checks.ts",
    "permission.ts",
    "policy.ts",
    "rules.ts",
    "settle_each.ts",
    "text_file.ts",
    "deadlines.ts",
    "time_outs.ts",
    "trace_context.ts",
    "transport.ts",
    "typed_text.ts",
  ],
  schema: [
    "json_schema.ts",
    "mark_faults.ts",
    "marks.ts",
    "provider.ts",
    "subschemas.ts",
  ],
  redrive: ["batch.ts", "options.ts", "plan.ts", "source.ts"],
  idempotency: ["redis_client.ts", "store.ts"],
  sql: ["executor.ts", "names.ts", "store_table.ts"],
};

/** Places a file by its absolute path, or by its path from the repository's root. */
export function place(file: string): Place {
  const path = file.startsWith(root) ? file.slice(root.length) : file.replace(/^\.?\//, "");
  const parts = path.split("/");
  const name = parts.at(-1) ?? "";
  const top = parts[0] ?? "";
  if (parts.length === 1) return { path, room: "mod.ts", name };
  return { path, room: top === "transports" ? `${top}/${parts[1]}` : top, name };
}

/** Checks whether the room is one of the list; `transports` stands for every transport. */
export function within(room: string, rooms: readonly string[]): boolean {
  return rooms.includes(room) || (room.startsWith("transports/") && rooms.includes("transports"));
}

/** Checks whether files of other rooms may import it. */
export function isOpen({ room, name, path }: Place): boolean {
  if (name === "mod.ts" || room === "mod.ts") return true;
  const inside = path.slice(room.length + 1);
  return OPEN[room]?.includes(inside) ?? false;
}
