/**
 * Warns about releases of Bun whose `Bun.sql` has unsafe transactions. There is no workaround here,
 * because none could protect the application's own calls of `sql.begin`.
 *
 * @module
 */

/** Matches `navigator.userAgent` on Bun before 1.4.4. */
const OLD_BUN = /^Bun\/1\.(?:[0-3]\.\d+|4\.[0-3])\b/;

const checkedClients: WeakSet<object> = new WeakSet();

/** Warns once for each `Bun.sql` client, if Bun is too old. */
export function warnOfOldBun(
  client: object,
  platform: { readonly navigator?: { readonly userAgent?: string } } = globalThis,
): void {
  // The `postgres` package has no `adapter` option.
  const isBunSql = Object(client).options?.adapter !== undefined;
  if (!isBunSql || checkedClients.has(client)) return;
  checkedClients.add(client);
  if (!OLD_BUN.test(platform.navigator?.userAgent ?? "")) return;
  console.warn(
    "BabelQueue: Bun.sql requires Bun 1.4.4 or newer. On this release, a transaction that waits " +
      "for a connection can run in another caller's async context, and the pool can run out of " +
      "connections. Upgrade Bun, or switch to the 'postgres' or 'pg' package",
  );
}
