/**
 * Tests that a password in a stored error stays out of the commands' output and the inspector's
 * pages and links (`cli/text/stored_errors.ts`, `features/operations/model/fingerprint.ts`).
 *
 * @module
 * @level short
 */

import { BabelQueue, memory } from "@bq/core";
import { groups, planDrop } from "@bq/core/operations";
import assert from "node:assert/strict";
import { redact } from "../../cli/text/secrets.ts";
import { redactDeadLetterText } from "../../cli/text/stored_errors.ts";
import { assertExitCode, valuesIn } from "./command.ts";
import { DEAD_LETTER_QUEUE, linkTo, test, URN, visibleText, Visit } from "./inspector/site.ts";
import { Shop } from "./shop.ts";

const ERROR = "cannot reach postgres://app:opensesame@warehouse/shop";
const REDACTED = "cannot reach postgres://***@warehouse/shop";
/** Data that `redact` would change if it were mistaken for an error. */
const LINK = "https://shop.example/?key=blue";

/** Creates one dead letter for each error. */
async function visitWith(errors: readonly string[]): Promise<Visit> {
  const visit = new Visit();
  const remaining = [...errors];
  visit.bq.use(() => Promise.reject(new Error(remaining.shift())));
  for (const _ of errors) await visit.bq.publish(URN, { error: LINK });
  await visit.bq.consume({ waitMs: 0 });
  return visit;
}

for (const command of ["dlq show", "dlq ls", "dlq groups", "peek"]) {
  test(`${command} --json redacts the error unless --reveal is set, but never the data`, async () => {
    const shop = await new Shop().fail({ fault: ERROR, error: LINK });
    const run = async (flags: string) => {
      const [row] = valuesIn(assertExitCode(await shop.bq(`${command} orders.dlq ${flags}`)));
      const { sample: message = row, ...group } = row.sample ? row : {};
      return { message, group };
    };
    const { message, group } = await run("--json");
    assert.equal(message.deadLetter.error, REDACTED);
    assert.deepEqual(message.data, { fault: ERROR, error: LINK });
    assert.doesNotMatch(JSON.stringify(group), /opensesame/);
    assert.equal((await run("--json --reveal")).message.deadLetter.error, ERROR);
  });
}

test("dlq show redacts the error unless --reveal is set", async () => {
  const shop = await new Shop().fail({ fault: ERROR });
  const shownError = async (line: string) =>
    /^error +(.*)/m.exec((await shop.bq(line)).stdout)?.[1];
  assert.equal(await shownError("dlq show orders.dlq"), REDACTED);
  assert.equal(await shownError("dlq show orders.dlq --reveal"), ERROR);
});

test("a message's page redacts the error, but neither the data nor the download", async () => {
  const visit = await visitWith([ERROR]);
  const page = await visit.get(linkTo("message", await visit.get(DEAD_LETTER_QUEUE)));
  assert.doesNotMatch(page.text, /opensesame/);
  assert.ok(visibleText(page).includes(`"error":"${REDACTED}"`), visibleText(page));
  assert.ok(visibleText(page).includes(`"error":"${LINK}"`), visibleText(page));
  const [body] = await visit.bodies("orders.dlq");
  assert.equal((await visit.get(linkTo("bytes", page))).text, body);
});

test("redactDeadLetterText() handles PHP's escapes and a cut-off text, and skips the data", () => {
  const data = String.raw`"data":{"dead_letter":{"error":"a:\/\/b:c@d"}}`;
  const error = String.raw`"dead_letter":{"error":"a:\/\/b:c@d`;
  const expected = `{${data},"dead_letter":{"error":"a://***@d`;
  assert.equal(redactDeadLetterText(`{${data},${error}"}}`, redact), `${expected}"}}`);
  assert.equal(redactDeadLetterText(`{${data},${error}`, redact), expected);
});

test("the links of a cause contain no password, and select only that cause", async () => {
  const visit = await visitWith([ERROR, ERROR, ERROR.replace("opensesame", "opensafe")]);
  const causes = await visit.get("/causes?queue=orders");
  assert.doesNotMatch(causes.text, /opens/);
  const href = /class="title" href="([^"]*)"/.exec(causes.text)![1]!.replaceAll("&amp;", "&");
  assert.match(visibleText(await visit.get(href)), /2 dead letters/);
});

const SECRET_FORMS = [
  "no mysql://app:sesame!two@db.example.com",
  "no app:sesame@tcp(db)",
  "GET /hook?key=sesame failed",
  "SharedAccessKey=sesame is wrong",
  'sent {"password": "sesame"}',
  String.raw`sent "{\"api-key\":\"sesame\"}"`,
];

for (const fault of SECRET_FORMS) {
  test(`the filter of the group '${fault}' selects it by a digest`, async () => {
    const { store } = await new Shop().fail({ fault }, { fault: "timeout" }, { fault: "timeout" });
    const bq = new BabelQueue(memory({ store }));
    const [plain, secret] = (await groups(bq, "orders.dlq")).groups;
    assert.match(plain!.filter, / fingerprint="#[0-9a-f]{16}"$/);
    assert.match(secret!.filter, / fingerprint="#[0-9a-f]{16}"$/);
    assert.equal((await planDrop(bq, "orders.dlq", { where: secret!.filter })).count, 1);
    await bq.close();
  });
}
