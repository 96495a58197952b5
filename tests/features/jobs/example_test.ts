/**
 * Tests `examples/jobs/export.ts` with the requests that its web page makes.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";

test("the export example streams a job's progress and then its result, and returns 404 for an unknown job", async () => {
  const { default: app, bq } = await import("../../../examples/jobs/export.ts");
  try {
    assert.match(await (await app.request("/")).text(), /new EventSource/);

    const { id } = await (await app.request("/exports", { method: "POST" })).json();
    const response = await app.request(`/exports/${id}`);
    assert.match(response.headers.get("content-type")!, /^text\/event-stream/);
    const statuses = (await response.text()).match(/(?<=^data: ).*/gm)!
      .map((data) => JSON.parse(data));
    assert.ok(
      statuses.some(({ state, progress }) => state === "running" && progress.percent > 0),
      `no running status has progress: ${JSON.stringify(statuses)}`,
    );
    const { state, progress, result } = statuses.at(-1);
    assert.deepEqual(
      { state, progress, result },
      { state: "done", progress: { percent: 100 }, result: { url: "/files/7.csv" } },
    );

    assert.equal((await app.request(`/exports/${crypto.randomUUID()}`)).status, 404);
  } finally {
    await bq.close();
  }
});
