/**
 * Generates lock files that pin older versions of the broker clients, for the `oldest` and
 * `ioredis5` runners. The repository's own `deno.lock` has the newest versions.
 *
 * @module
 */

import { clientRanges } from "../install/client_ranges.ts";
import { root } from "../shell.ts";

/** The fields used here: `scopes` is from `deno.json`, and the others are from `deno.lock`. */
interface DenoFileFields {
  readonly scopes: { readonly "file:///": Record<string, string> };
  readonly specifiers: Record<string, string>;
  readonly workspace: unknown;
}

let oldestLockPath: string | undefined;
let ioredis5LockPath: string | undefined;

/**
 * Returns the path of a lock file with the oldest supported version of each client. The first call
 * writes the file, which queries the npm registry.
 */
export function oldestLock(): string {
  return oldestLockPath ??= writeLock(".out/oldest", clientRanges());
}

/**
 * Like `oldestLock`, but for ioredis 5. `@bq/redis` depends on version 6, but an install from a git
 * URL uses whichever version the user's project has.
 */
export function ioredis5Lock(): string {
  return ioredis5LockPath ??= writeLock(".out/ioredis5", { ioredis: "5.11.1" });
}

/**
 * Writes a lock file that resolves each client to the lowest version in its range.
 *
 * Deno first locks those exact versions in a scratch project in `folder`. The repository's own
 * specifiers are then pointed at the results, so that the lock file works with our `deno.json`.
 */
function writeLock(folder: string, ranges: Readonly<Record<string, string>>): string {
  const imports = readJson("deno.json").scopes["file:///"];
  const repoLock = readJson("deno.lock");
  const pinnedByRange = new Map<string, string>();
  for (const [name, range] of Object.entries(ranges)) {
    const spec = Object.keys(repoLock.specifiers).find((key) => key.startsWith(`npm:${name}@`));
    // The first number in a range, such as `1.2.3` in `^1.2.3`, is its lowest version.
    if (spec) pinnedByRange.set(spec, imports[name] = `npm:${name}@${/[\d.]+/.exec(range)}`);
  }
  Deno.mkdirSync(root + folder, { recursive: true });
  writeJson(`${folder}/deno.json`, { imports, nodeModulesDir: "none" });
  writeJson(`${folder}/deno.lock`, repoLock);
  const args = ["install", "--lockfile-only", `--config=${root + folder}/deno.json`];
  const { success, stderr } = new Deno.Command(Deno.execPath(), { args }).outputSync();
  if (!success) {
    throw new Error(`Cannot lock the oldest clients: ${new TextDecoder().decode(stderr)}`);
  }
  const lock = readJson(`${folder}/deno.lock`);
  for (const [spec, pinned] of pinnedByRange) lock.specifiers[spec] = lock.specifiers[pinned]!;
  writeJson(`${folder}/deno.lock`, { ...lock, workspace: repoLock.workspace });
  return `${folder}/deno.lock`;
}

function readJson(file: string): DenoFileFields {
  return JSON.parse(Deno.readTextFileSync(root + file));
}

function writeJson(file: string, value: object): void {
  Deno.writeTextFileSync(root + file, JSON.stringify(value));
}
