/**
 * Loopback gateways that speak the HTTP protocols of Neon and libSQL, in front of real databases.
 *
 * @module
 */

import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import pg from "pg";
import { messageOf } from "../../core/thrown.ts";
import { pgExecutor, type SqlRunner } from "../../internal/sql/mod.ts";
import { openSqlite } from "../fixtures/databases.ts";

/** A running gateway. Closing it also closes its database connections. */
export interface Gateway {
  readonly url: string;
  close(): Promise<void>;
}

/** Serves JSON on a free loopback port. If `answer` rejects, the response has status 400. */
async function serve<Body>(
  answer: (body: Body) => Promise<unknown>,
  closeDatabase: () => Promise<void>,
): Promise<Gateway> {
  const server = createServer(async (request, response) => {
    response.setHeader("content-type", "application/json");
    response.setHeader("connection", "close");
    try {
      response.end(JSON.stringify(await answer(await json(request) as Body)));
    } catch (error) {
      response.statusCode = 400;
      response.end(JSON.stringify({ message: messageOf(error), code: Object(error).code }));
    }
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  return {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    async close() {
      await new Promise((resolve) => server.close(resolve));
      await closeDatabase();
    },
  };
}

interface NeonQuery {
  readonly query: string;
  readonly params: unknown[];
}

/**
 * Serves a PostgreSQL database to Neon's client. Each request is one transaction. Rows are sent as
 * arrays of strings, which the client parses.
 */
export function neonGateway(connectionString: string): Promise<Gateway> {
  const pool = new pg.Pool({ connectionString, types: { getTypeParser: () => String } });
  const answer = (body: NeonQuery | { queries: NeonQuery[] }): Promise<unknown> =>
    pgExecutor(pool).transaction(async ({ client }) => {
      const run = ({ query, params }: NeonQuery): Promise<unknown> =>
        client.query({ text: query, rowMode: "array" } as never, params);
      if (!("queries" in body)) return await run(body);
      const results = [];
      for (const query of body.queries) results.push(await run(query));
      return { results };
    });
  return serve(answer, () => pool.end());
}

interface HranaValue {
  readonly type: string;
  readonly value?: string | number;
}

interface HranaStatement {
  readonly sql?: string;
  readonly sql_id?: number;
  readonly args?: HranaValue[];
}

type HranaCondition = { type: "ok"; step: number } | { type: "not"; cond: HranaCondition };

interface HranaStep {
  readonly stmt: HranaStatement;
  readonly condition?: HranaCondition;
}

type HranaRequest =
  | { type: "execute"; stmt: HranaStatement }
  | { type: "batch"; batch: { steps: HranaStep[] } }
  | { type: "store_sql"; sql_id: number; sql: string }
  | { type: "close" | "close_sql" };

/** Runs the requests of one HTTP call in Hrana 2, libSQL's protocol. */
class HranaStream {
  readonly #db: SqlRunner;
  readonly #sqlById = new Map<number | undefined, string>();

  constructor(db: SqlRunner) {
    this.#db = db;
  }

  async resultOf(request: HranaRequest): Promise<unknown> {
    if (request.type === "execute") return await this.#execute(request.stmt);
    if (request.type === "batch") return await this.#batch(request.batch.steps);
    if (request.type === "store_sql") this.#sqlById.set(request.sql_id, request.sql);
    return undefined;
  }

  async #execute(statement: HranaStatement): Promise<unknown> {
    const values = statement.args?.map(({ value }) => value ?? null);
    const rows = await this.#db.query(
      statement.sql ?? this.#sqlById.get(statement.sql_id)!,
      values,
    );
    const [count] = await this.#db.query("SELECT changes() AS affected_row_count");
    return {
      ...count,
      cols: Object.keys(rows[0] ?? {}).map((name) => ({ name })),
      rows: rows.map((row) => Object.values(row).map(hranaValue)),
    };
  }

  async #batch(steps: HranaStep[]): Promise<unknown> {
    const results: unknown[] = steps.map(() => null);
    const errors = [...results];
    const isMet = (condition: HranaCondition): boolean =>
      condition.type === "not" ? !isMet(condition.cond) : results[condition.step] !== null;
    for (const [index, { stmt, condition }] of steps.entries()) {
      if (condition && !isMet(condition)) continue;
      try {
        results[index] = await this.#execute(stmt);
      } catch (error) {
        errors[index] = { message: messageOf(error) };
      }
    }
    return { step_results: results, step_errors: errors };
  }
}

function hranaValue(value: unknown): HranaValue {
  if (value === null) return { type: "null" };
  return { type: typeof value === "number" ? "integer" : "text", value: String(value) };
}

/** Serves a new SQLite database to libSQL's client. It supports text and integer columns. */
export async function libsqlGateway(): Promise<Gateway> {
  const { executor, close } = await openSqlite(":memory:");
  return serve(async ({ requests }: { requests: HranaRequest[] }) => {
    const stream = new HranaStream(executor);
    const results = [];
    for (const request of requests) {
      results.push({
        type: "ok",
        response: { type: request.type, result: await stream.resultOf(request) },
      });
    }
    return { results };
  }, close);
}
