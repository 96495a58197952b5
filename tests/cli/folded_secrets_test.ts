/**
 * Tests that a secret stays hidden when grouping replaces its name or cuts off its URL
 * (`cli/text/secrets.ts` and `features/operations/model/fingerprint.ts`).
 *
 * @module
 * @level short
 */

import { memory, MemoryStore } from "@bq/core";
import { groups } from "@bq/core/operations";
import assert from "node:assert/strict";
import { redact } from "../../cli/text/secrets.ts";
import { folderWithConfig, runBq } from "./command.ts";
import { test, Visit } from "./inspector/site.ts";

const UPLOAD = "urn:shop:files:upload";

const ERRORS = {
  "whose name contains a digit": "S3_SECRET=swordfish was refused",
  "in a URL that is cut off": `${"x".repeat(165)} postgres://app:${"swordfish".repeat(4)}@db/shop`,
};

for (const [what, error] of Object.entries(ERRORS)) {
  test(`causes and their filters hide a secret ${what}`, async () => {
    const store = new MemoryStore();
    const visit = new Visit({}, memory({ store }));
    visit.bq.handle(UPLOAD, () => {
      throw new Error(error);
    });
    await visit.bq.publish(UPLOAD, { file: 1 });
    await visit.fail(1);
    const cwd = folderWithConfig({ transport: () => memory({ store }) });

    const page = await visit.get("/causes?queue=orders");
    const table = await runBq(["dlq", "groups", "orders.dlq"], { cwd });
    const json = await runBq(["dlq", "groups", "orders.dlq", "--json"], { cwd });

    for (const text of [page.text, table.stdout + table.stderr, json.stdout]) {
      assert.ok(text.includes(UPLOAD));
      assert.doesNotMatch(text, /swordfish/);
    }
    const all = await groups(visit.bq, "orders.dlq");
    const where = all.groups.find(({ urn }) => urn === UPLOAD)!.filter;
    assert.equal((await groups(visit.bq, "orders.dlq", { where })).matched, 1);
  });
}

test("a cause keeps its placeholders and a port", () => {
  for (const cause of ["<id>=<n>, <id>=<id>", "GET http://api:<n>/ord…", "GET http://api:<n>…"]) {
    assert.equal(redact(cause), cause);
  }
});
