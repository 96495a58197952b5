/**
 * Describes the repository's folders for the lint rules in `plugin.ts`: which are published, which
 * must use only web standards, and which files a folder lets other folders import.
 *
 * @module
 */

import { sep } from "node:path";
import { fileURLToPath } from "node:url";

/** A file's location in the repository. */
export interface FileLocation {
  /** The path relative to the repository root. */
  readonly path: string;
  /**
   * The top-level folder, such as `core`, or a subfolder of one of the {@linkcode GROUPS},
   * such as `features/jobs`. All files at the repository root share the pseudo-folder `mod.ts`.
   */
  readonly folder: string;
  readonly name: string;
}

const root = fileURLToPath(new URL("../..", import.meta.url)).replaceAll(sep, "/");

/** Folders that only group other folders. The rules treat each subfolder as a separate unit. */
const GROUPS: readonly string[] = ["features", "internal", "transports"];

/** Folders whose files are published. */
export const PUBLISHED_FOLDERS: readonly string[] = [
  "cli",
  "core",
  "features",
  "gdpr",
  "internal",
  "nestjs",
  "otel",
  "outbox",
  "runtime",
  "transports",
  "mod.ts",
];

/** Folders that must run on every platform, and so may use only web-standard globals. */
export const WEB_ONLY_FOLDERS: readonly string[] = [
  "core",
  "features/companion",
  "features/edge",
  "features/idempotency",
  "features/jobs",
  "features/operations",
  "features/rate_limit",
  "features/redrive",
  "features/schema",
  "features/testing",
  "features/watch",
  "features/webhook",
  "gdpr",
  "internal",
  "otel",
  "outbox",
  "runtime",
  "transports/kit",
  "transports/memory",
  "mod.ts",
];

/**
 * The files that are _open_: other folders of the same package may import them. Every `mod.ts` is
 * open too, as is every file in `internal/util` or at the root. The rest are private to a folder.
 */
const OPEN: Readonly<Record<string, readonly string[]>> = {
  core: [
    "attempts.ts",
    "base64.ts",
    "blank.ts",
    "body_count.ts",
    "bytes.ts",
    "clock.ts",
    "codec.ts",
    "contract.ts",
    "dead_letter.ts",
    "encode.ts",
    "envelope.ts",
    "errors.ts",
    "exact_numbers.ts",
    "fold.ts",
    "headers.ts",
    "hex.ts",
    "hmac.ts",
    "json.ts",
    "limits.ts",
    "make.ts",
    "numbers.ts",
    "once.ts",
    "parsed_copy.ts",
    "pieces.ts",
    "poison.ts",
    "portable.ts",
    "projection.ts",
    "reading.ts",
    "routing_fields.ts",
    "scan.ts",
    "splice.ts",
    "stored_limits.ts",
    "surrogate_check.ts",
    "text.ts",
    "shorten.ts",
    "thrown.ts",
    "writable.ts",
    "uuid.ts",
    "version_gate.ts",
  ],
  "features/jobs": [
    "cancelling.ts",
    "committed_jobs.ts",
    "ending.ts",
    "erasing.ts",
    "groups.ts",
    "outbox_rows.ts",
    "output_fields.ts",
    "record_format.ts",
    "record_store.ts",
    "redriving.ts",
    "retrying.ts",
    "running_jobs.ts",
    "sealed.ts",
    "split_messages.ts",
  ],
  runtime: [
    "api/context.ts",
    "delivery/claimed_error.ts",
    "delivery/limited_error.ts",
    "api/event_json.ts",
    "api/events.ts",
    "api/internals.ts",
    "api/marks.ts",
    "api/message.ts",
    "api/options.ts",
    "api/plugin.ts",
    "api/publish_options.ts",
    "api/booking.ts",
    "api/rate_limit_store.ts",
    "api/repeated_plugins.ts",
    "api/text_encryption.ts",
    "api/retry.ts",
    "api/router.ts",
    "api/run_options.ts",
    "api/stop_signal.ts",
    "api/summary.ts",
    "api/waits.ts",
    "babel_queue.ts",
    "connection/connection.ts",
    "connection/transport_argument.ts",
    "delivery/active_delivery.ts",
    "delivery/companion_link.ts",
    "delivery/decide.ts",
    "delivery/decision.ts",
    "delivery/fit_integers.ts",
    "delivery/lease.ts",
    "delivery/long_integers.ts",
    "delivery/outage.ts",
    "delivery/permit_holder.ts",
    "delivery/rerun_error.ts",
    "delivery/worker_link.ts",
    "publish/body_change.ts",
    "publish/publish_errors.ts",
    "publish/publisher.ts",
  ],
  "transports/kit": [
    "broker_url.ts",
    "companion_support.ts",
    "browse_support.ts",
    "tool_support.ts",
    "delivery_limit_copies.ts",
    "policy.ts",
    "refusal_kinds.ts",
    "rules.ts",
    "settle_each.ts",
    "transport.ts",
  ],
  "features/schema": [
    "json_schema.ts",
    "library_export.ts",
    "mark_faults.ts",
    "marks.ts",
    "provider.ts",
    "standard.ts",
    "subschemas.ts",
  ],
  "features/companion": [
    "admin.ts",
    "companion.ts",
    "fair/line_reader.ts",
    "link.ts",
    "schedule_ticks.ts",
    "store/call_kinds.ts",
    "store/call_lane.ts",
    "store/call_line.ts",
    "store/find_pieces.ts",
    "store/store.ts",
    "store/store_calls.ts",
    "timer_changes.ts",
    "timer_restores.ts",
    "timer_sends.ts",
    "timers/publish_due.ts",
    "timers/stored_queues.ts",
    "timers/timer.ts",
    "timers/versions.ts",
    "timers/waiting_timers.ts",
    "timers/with_meta.ts",
    "workers/reports.ts",
    "workers/error_text.ts",
    "workers/worker_row.ts",
  ],
  "features/redrive": [
    "batch.ts",
    "fan_out.ts",
    "head.ts",
    "home.ts",
    "options.ts",
    "plan.ts",
    "source.ts",
    "targets.ts",
  ],
  "features/operations": ["model/location.ts"],
  "features/rate_limit": [
    "memory_windows.ts",
    "script.ts",
    "sql_text.ts",
    "step.ts",
    "window_table.ts",
  ],
  "features/watch": ["monitor.ts"],
  "features/idempotency": ["redis_client.ts", "store.ts"],
  "internal/sql": [
    "conflicts.ts",
    "executor.ts",
    "failover.ts",
    "missing_table.ts",
    "mysql.ts",
    "names.ts",
    "placeholders.ts",
    "postgres.ts",
    "sqlite.ts",
    "store_table.ts",
  ],
};

/** Returns a file's location, given an absolute path or a path relative to the repository root. */
export function place(filename: string): FileLocation {
  const file = filename.replaceAll(sep, "/");
  const path = file.startsWith(root) ? file.slice(root.length) : file.replace(/^\.?\//, "");
  const parts = path.split("/");
  const name = parts.at(-1) ?? "";
  const top = parts[0] ?? "";
  if (parts.length === 1) return { path, folder: "mod.ts", name };
  return { path, folder: GROUPS.includes(top) ? `${top}/${parts[1]}` : top, name };
}

/** Returns true if `folders` lists `folder` or its group (`features` for `features/jobs`). */
export function isInFolders(folder: string, folders: readonly string[]): boolean {
  return folders.includes(folder) || folders.includes(folder.split("/")[0]!);
}

/** Returns true if other folders may import the file. */
export function isOpen({ folder, name, path }: FileLocation): boolean {
  if (name === "mod.ts" || folder === "mod.ts" || folder === "internal/util") return true;
  const pathInFolder = path.slice(folder.length + 1);
  return OPEN[folder]?.includes(pathInFolder) ?? false;
}
