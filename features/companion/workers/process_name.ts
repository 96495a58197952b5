/**
 * Provides the default name under which operators see this process in the list of workers.
 *
 * @module
 */

/** The globals used here. Any of them may be missing, depending on the runtime. */
interface Platform {
  readonly Deno?: {
    readonly pid?: number;
    readonly permissions?: { querySync(permission: object): { readonly state: string } };
    hostname(): string;
  };
  readonly process?: {
    readonly pid?: number;
    getBuiltinModule?(name: string): { hostname(): string } | undefined;
  };
}

/**
 * Returns `host:pid`, or whichever part is available. It never prompts for a Deno permission.
 *
 * @returns The name, or undefined on a platform without processes.
 * @internal Exported for the packages of this library.
 */
export function processName(): string | undefined {
  const platform = globalThis as unknown as Platform;
  const pid = platform.Deno?.pid ?? platform.process?.pid;
  const host = readHostname(platform);
  if (!pid) return host;
  return host === undefined ? `pid ${pid}` : `${host}:${pid}`;
}

function readHostname({ Deno: deno, process: node }: Platform): string | undefined {
  try {
    if (deno === undefined) return node?.getBuiltinModule?.("node:os")?.hostname() || undefined;
    const permission = deno.permissions?.querySync({ name: "sys", kind: "hostname" });
    return permission?.state === "granted" ? deno.hostname() : undefined;
  } catch {
    return undefined;
  }
}
