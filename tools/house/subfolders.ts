/**
 * Defines the layering of the subfolders inside each large folder, for the rule in `layers.ts`.
 *
 * @module
 */

import type { FileLocation } from "./folders.ts";

/**
 * Each folder's subfolders, in rows from the lowest layer to the highest. A subfolder may import
 * only from earlier rows. Files directly in the folder count as a final row, above all subfolders.
 */
const ROWS_BY_FOLDER: Readonly<Record<string, readonly (readonly string[])[]>> = {
  runtime: [
    ["api"],
    ["connection"],
    ["isolation"],
    ["delivery"],
    ["publish"],
    ["settle"],
    ["limits"],
    ["flow"],
    ["priority"],
    ["worker"],
  ],
  "features/companion": [["store"], ["ticks"], ["timers"], ["workers"], ["sql"], [
    "fair",
    "limits",
    "schedules",
  ]],
  "features/operations": [["model"], ["filter"], ["reading"], ["status"], ["changing"]],
  cli: [["text"], ["terminal"], ["files"], ["setup"], ["steps"], ["inspector", "contracts"], [
    "commands",
  ]],
  "transports/redis": [["lua", "clients"], ["layouts", "connecting"], [
    "publishing",
    "receiving",
    "companion",
  ], [
    "http",
    "admin",
  ]],
  "transports/rabbitmq": [["connecting"], ["publishing"], ["receiving"], ["admin"]],
  "transports/kafka": [["records"], ["groups"], ["clients", "tiers"], ["admin"]],
  "transports/artemis": [["wire", "connecting"], ["receiving"], ["publishing", "admin"]],
  "transports/pulsar": [["connecting"], ["clients"], ["receiving"], ["admin"]],
  "transports/azure-service-bus": [["connecting"], ["receiving"], ["rest", "admin"]],
  "transports/sqs": [["connecting", "publishing"], ["receiving"], ["fetch", "lambda", "admin"]],
};

/**
 * The top-level files of a transport that may import its `admin/` subfolder. The other top-level
 * files are used when publishing and receiving messages, and must not depend on `admin/`.
 */
const ADMIN_IMPORTER_PATH = /\/(mod|transport)\.ts$/;

/** Returns why an import within one folder is forbidden, or `null` if it is allowed. */
export function findOrderProblem(from: FileLocation, to: FileLocation): string | null {
  const rows = ROWS_BY_FOLDER[from.folder];
  const [fromSubfolder, toSubfolder] = [subfolderOf(from), subfolderOf(to)];
  if (rows === undefined || fromSubfolder === toSubfolder) return null;
  if (from.folder.startsWith("transports/")) {
    // A transport's top-level files hold its options, errors and client, which all subfolders need.
    if (toSubfolder === "") return null;
    if (fromSubfolder === "" && toSubfolder === "admin" && !ADMIN_IMPORTER_PATH.test(from.path)) {
      return `${from.path} may not import ${to.path}: move what a worker needs out of admin/`;
    }
  }
  const findRowIndex = (subfolder: string): number =>
    subfolder === "" ? rows.length : rows.findIndex((row) => row.includes(subfolder));
  const unlistedSubfolder = [fromSubfolder, toSubfolder].find((name) => findRowIndex(name) === -1);
  if (unlistedSubfolder !== undefined) {
    return `${from.folder}/${unlistedSubfolder}/ needs a row in tools/house/subfolders.ts`;
  }
  if (findRowIndex(toSubfolder) < findRowIndex(fromSubfolder)) return null;
  return `${from.path} may not import ${to.path}, which is not in an earlier row of tools/house/subfolders.ts`;
}

/** Returns the subfolder that contains the file, or `""` if the file is directly in its folder. */
function subfolderOf({ folder, path }: FileLocation): string {
  const parts = path.slice(folder.length + 1).split("/");
  return parts.length > 1 ? parts[0]! : "";
}
