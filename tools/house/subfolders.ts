/**
 * The order of imports between the subfolders of the large folders.
 *
 * @module
 */

import type { Place } from "./folders.ts";

/** The rows of each folder. A subfolder imports only from earlier rows, and the folder's own files from all. */
const ROWS: Readonly<Record<string, readonly (readonly string[])[]>> = {
  runtime: [
    ["api"],
    ["connection"],
    ["isolation"],
    ["delivery"],
    ["publish"],
    ["settle"],
    ["flow"],
    ["worker"],
  ],
  "features/companion": [["store"], ["ticks"], ["timers"], ["workers"], ["sql"], [
    "fair",
    "schedules",
  ]],
  "features/operations": [["model"], ["filter"], ["reading"], ["status"], ["changing"]],
  cli: [["text"], ["terminal"], ["files"], ["setup"], ["steps"], ["inspector", "contracts"], [
    "commands",
  ]],
  "transports/redis": [["lua", "clients"], ["layouts", "connecting"], ["receiving", "companion"], [
    "http",
    "admin",
  ]],
  "transports/rabbitmq": [["connecting"], ["publishing"], ["receiving"], ["admin"]],
  "transports/kafka": [["records"], ["groups"], ["clients", "tiers"], ["admin"]],
  "transports/artemis": [["wire", "connecting"], ["receiving"], ["admin"]],
  "transports/pulsar": [["connecting"], ["clients"], ["receiving"], ["admin"]],
  "transports/azure-service-bus": [["connecting"], ["receiving"], ["rest", "admin"]],
  "transports/sqs": [["connecting", "publishing"], ["receiving"], ["fetch", "lambda", "admin"]],
};

/** The files at the top of a transport that may import its `admin/`. The others are the path of a message. */
const JOINS_ADMIN = /\/(mod|transport|compat)\.ts$/;

/** Returns what is wrong with an import between two files of one folder, or null. */
export function orderProblemOf(from: Place, to: Place): string | null {
  const rows = ROWS[from.folder];
  const [own, other] = [subfolderOf(from), subfolderOf(to)];
  if (rows === undefined || own === other) return null;
  if (from.folder.startsWith("transports/")) {
    // The top of a transport has its options, errors and client, which all subfolders need.
    if (other === "") return null;
    if (own === "" && other === "admin" && !JOINS_ADMIN.test(from.path)) {
      return `${from.path} may not import ${to.path}: move what a worker needs out of admin/`;
    }
  }
  const rowOf = (name: string): number =>
    name === "" ? rows.length : rows.findIndex((row) => row.includes(name));
  const unlisted = [own, other].find((name) => rowOf(name) === -1);
  if (unlisted !== undefined) {
    return `${from.folder}/${unlisted}/ needs a row in tools/house/subfolders.ts`;
  }
  if (rowOf(other) < rowOf(own)) return null;
  return `${from.path} may not import ${to.path}, which is not in an earlier row of tools/house/subfolders.ts`;
}

/** Returns "" for one of the folder's own files. */
function subfolderOf({ folder, path }: Place): string {
  const parts = path.slice(folder.length + 1).split("/");
  return parts.length > 1 ? parts[0]! : "";
}
