/**
 * Calls an edge host that serves `program/edge.ts`.
 *
 * @module
 */

import assert from "node:assert/strict";

/** Asserts that two requests succeed, because the first could leave the shared cipher stuck. */
export async function assertPublishesTwice(url: string, readLog: () => string): Promise<void> {
  for (const request of ["first", "second"]) {
    const response = await fetch(url, { method: "POST" });
    const body = await response.text();
    // The messages are 100 signups and one reminder.
    assert.equal(body, "101 published", `the ${request} response is '${body}':\n${readLog()}`);
  }
}
