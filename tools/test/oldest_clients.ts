/**
 * Makes lock files with older versions of the brokers' clients. `deno.lock` has the newest.
 *
 * @module
 */

import { clientRanges } from "../install/client_ranges.ts";
import { root } from "../shell.ts";

/** The fields of the manifests and the lock file that are used here. */
interface Files {
  readonly imports: Record<string, string>;
  readonly specifiers: Record<string, string>;
  readonly workspace: unknown;
}

let oldest: string | undefined;
let ioredis5: string | undefined;

/** Returns the path of a lock file with the oldest client of each range. The first call asks the registry. */
export function oldestLock(): string {
  return oldest ??= writeLock(".out/oldest", clientRanges());
}

/** The same for ioredis 5. `@bq/redis` brings version 6, but an install from a git URL takes the project's. */
export function ioredis5Lock(): string {
  return ioredis5 ??= writeLock(".out/ioredis5", { ioredis: "5.11.1" });
}

/** Locks exact versions in a project of its own, and then files them under our ranges. */
function writeLock(folder: string, ranges: Readonly<Record<string, string>>): string {
  const [{ imports }, ours] = [read("deno.json"), read("deno.lock")];
  const exact = new Map<string, string>();
  for (const [name, range] of Object.entries(ranges)) {
    const ranged = Object.keys(ours.specifiers).find((one) => one.startsWith(`npm:${name}@`));
    if (ranged) exact.set(ranged, imports[name] = `npm:${name}@${/[\d.]+/.exec(range)}`);
  }
  Deno.mkdirSync(root + folder, { recursive: true });
  write(`${folder}/deno.json`, { imports, nodeModulesDir: "none" });
  write(`${folder}/deno.lock`, ours);
  const args = ["install", "--lockfile-only", `--config=${root + folder}/deno.json`];
  const { success, stderr } = new Deno.Command(Deno.execPath(), { args }).outputSync();
  if (!success) {
    throw new Error(`Cannot lock the oldest clients: ${new TextDecoder().decode(stderr)}`);
  }
  const lock = read(`${folder}/deno.lock`);
  for (const [ranged, pinned] of exact) lock.specifiers[ranged] = lock.specifiers[pinned]!;
  write(`${folder}/deno.lock`, { ...lock, workspace: ours.workspace });
  return `${folder}/deno.lock`;
}

function read(file: string): Files {
  return JSON.parse(Deno.readTextFileSync(root + file));
}

function write(file: string, value: object): void {
  Deno.writeTextFileSync(root + file, JSON.stringify(value));
}
