/**
 * A transaction of the package `postgres`. Its version 3 reconnects under an open transaction: later statements, and
 * the COMMIT or ROLLBACK of the client itself, then run in another session. This file keeps all of them back.
 * `Bun.sql` has the same interface.
 *
 * @module
 */

import { codeOf, orUndefined } from "../../core/thrown.ts";
import { type Copies, copiesOf, followCopy, liftLimitForReading } from "./postgres_copy.ts";
import type { TransactionScope } from "./transaction_scope.ts";

/** A query of the client. It is lazy: `handler` sends it when it is awaited. One of `Bun.sql` has none. */
interface Query extends Promise<unknown> {
  handler?: (query: Query) => void;
  readonly active: boolean;
  reject(error: unknown): void;
  cancel(): unknown;
  /** Only version 3 has it. Its `cancel` drops this promise, whose rejection would end the process. */
  readonly canceller?: ((query: Query) => unknown) | null;
}

type Callable = (...args: unknown[]) => unknown;

/** The codes with which a statement fails when its connection ends. */
const LOST =
  /^((ERR_POSTGRES_)?CONNECTION_(CLOSED|DESTROYED|ENDED)|ECONN(RESET|ABORTED)|EPIPE|ETIMEDOUT)$/;

/**
 * Runs work in a transaction of the client.
 *
 * @param scope The scope of the transaction.
 * @param begin `begin` of the client.
 * @param work Gets the guarded transaction of the client, and runs in the scope.
 * @param isLimited True if the work sets an idle limit.
 */
export async function inPostgresTransaction<Tx extends object, T>(
  scope: TransactionScope,
  begin: (callback: (tx: Tx) => Promise<void>) => Promise<unknown>,
  work: (tx: Tx) => Promise<T>,
  isLimited: boolean,
): Promise<T> {
  const running = new Set<Query>();
  let working: Promise<T> | undefined;
  let failed = false;
  try {
    await begin(async (tx) => {
      try {
        await (working = work(guarded(tx, scope, running, { streams: new Map(), isLimited })));
      } catch (error) {
        if (scope.lost) return await never();
        failed = true;
        // The ROLLBACK waits behind a statement that still runs.
        for (const query of running) if (query.active) void cancel(query);
        throw error;
      }
    });
  } catch (error) {
    // While the work runs, only the end of the connection makes `begin` reject.
    if (scope.refusal === undefined || (!failed && endsConnection(error))) scope.lose(error);
    await working?.catch(() => {});
    throw error;
  }
  return await working!;
}

/** The same transaction, whose queries are refused after the end of the scope. */
function guarded<Tx extends object>(
  tx: Tx,
  scope: TransactionScope,
  running: Set<Query>,
  copies: Copies,
): Tx {
  const track = (query: Query): void => {
    running.add(query);
    // The query's own `then` would send it, and it may be only a fragment of another.
    Promise.prototype.then.call(
      query,
      undefined,
      (error) => endsConnection(error) && scope.lose(error),
    )
      .finally(() => running.delete(query));
  };
  const send = (handler: (query: Query) => void, _this: unknown, [query]: [Query]): void => {
    const { refusal } = scope;
    if (refusal !== undefined) return query.reject(refusal);
    track(query);
    followCopy(copies, query);
    handler(query);
  };
  const watched = (made: unknown): unknown => {
    const query = made as Query | undefined;
    if (typeof query?.handler === "function") {
      query.handler = new Proxy(query.handler, { apply: send });
      if (copies.isLimited) liftLimitForReading(query, client);
    } else if (made instanceof Promise) {
      scope.check();
      track(query!);
    }
    return made;
  };
  /** After the end, the callback of a savepoint never ends, so the client sends no ROLLBACK TO. */
  const savepoint = (open: Callable, args: unknown[]): Promise<unknown> =>
    new Promise((resolve, reject) => {
      scope.check();
      const inside = (work: Callable) => async (inner: object): Promise<unknown> => {
        try {
          const result = work(guarded(inner, scope, running, copies));
          return await (Array.isArray(result) ? Promise.all(result) : result);
        } finally {
          if (scope.refusal !== undefined) {
            reject(scope.refusal);
            await never();
          }
        }
      };
      const given = args.map((arg) => typeof arg === "function" ? inside(arg as Callable) : arg);
      (open(...given) as Promise<unknown>).then(resolve, reject);
    });
  const client: Tx = new Proxy(tx, {
    apply: (target, _this, args) => watched((target as Callable)(...args)),
    get(target, name): unknown {
      const member = Reflect.get(target, name) as Callable;
      if (typeof member !== "function") return member;
      switch (name) {
        case "unsafe":
        case "file":
          return (...args: unknown[]) => watched(member.apply(target, args));
        case "savepoint":
          return (...args: unknown[]) => savepoint(member, args);
        case "notify":
          return async (...args: unknown[]) => (scope.check(), await member(...args));
        default:
          return member;
      }
    },
  });
  copiesOf.set(client, copies);
  return client;
}

/** True when a statement has failed because its connection ends. */
export function endsConnection(error: unknown): boolean {
  const severity = orUndefined(() => (error as { severity?: unknown }).severity);
  return severity === "FATAL" || LOST.test(String(codeOf(error)));
}

async function cancel(query: Query): Promise<void> {
  try {
    await (query.canceller ? query.canceller(query) : query.cancel());
  } catch {
    // The statement then runs to its end.
  }
}

function never(): Promise<never> {
  return new Promise(() => {});
}
