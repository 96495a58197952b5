/**
 * Tests that `isConflict` (`internal/sql/conflicts.ts`) recognizes a serialization failure or a
 * deadlock in each form in which Prisma reports it. Prisma is not a dependency, so these errors
 * have only the relevant fields of the real ones.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { isConflict } from "../../../internal/sql/conflicts.ts";
import { test } from "../../fixtures/harness.ts";

function prismaError(code: string, meta?: object): Error {
  return Object.assign(new Error("request failed"), { code, meta });
}

function adapterError(sqlState: string): Error {
  return new Error("adapter failed", { cause: { originalCode: sqlState } });
}

test("Prisma's P2034 is a conflict, and its other codes are not", () => {
  assert.equal(isConflict(prismaError("P2034")), true);
  for (const code of ["P2002", "P2010", "P2028"]) {
    assert.equal(isConflict(prismaError(code)), false, code);
  }
});

const ERRORS_BY_SOURCE: Readonly<Record<string, (sqlState: string) => Error>> = {
  "a commit": adapterError,
  "a raw statement on a driver adapter": (sqlState) =>
    prismaError("P2010", { driverAdapterError: adapterError(sqlState) }),
  "a raw statement on the engine": (sqlState) => prismaError("P2010", { code: sqlState }),
};

for (const [source, errorWith] of Object.entries(ERRORS_BY_SOURCE)) {
  test(`the SQLSTATE decides whether Prisma's error from ${source} is a conflict`, () => {
    assert.deepEqual({
      serializationFailure: isConflict(errorWith("40001")),
      deadlock: isConflict(errorWith("40P01")),
      duplicateKey: isConflict(errorWith("23505")),
    }, { serializationFailure: true, deadlock: true, duplicateKey: false });
  });
}
