/**
 * Tests how long the consent to browse a queue lasts (`cli/inspector/consent.ts`).
 *
 * @module
 * @level long
 */

import { rabbitmq } from "@bq/rabbitmq";
import assert from "node:assert/strict";
import { absentRabbitmq, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import {
  DEAD_LETTER_QUEUE,
  linksTo,
  linkTo,
  memoryTransportWith,
  test,
  URN,
  visibleText,
  Visit,
} from "./site.ts";

const PROMPT = /browsing requires receiving the messages/;
const CLICK = { accept: "text/html", "sec-fetch-site": "same-origin" };

function consent(visit: Visit, path: string): Promise<Response> {
  const init = { method: "POST", headers: { origin: "http://localhost" } };
  return visit.handler(new Request(`http://localhost${path}`, init));
}

test("on RabbitMQ, one consent covers a visitor's own clicks on one queue", async () => {
  const broker = await startRabbitmq({ own: true });
  const visit = new Visit({}, rabbitmq(broker.url));
  try {
    for (const shop of [7, 8, 7]) await visit.bq.publish(URN, { shop });
    await visit.bq.consume({ maxMessages: 3 });
    const cookie = (await consent(visit, DEAD_LETTER_QUEUE)).headers.get("set-cookie")!
      .split(";")[0]!;
    const click = (path: string) => visit.get(path, { headers: { ...CLICK, cookie } });

    const list = await click(`${DEAD_LETTER_QUEUE}&where=data.shop:7`);
    assert.equal(linksTo("message", list).length, 2);
    assert.match(list.text, /<summary>Last browsed.*can reorder them\.<\/summary>/s);
    assert.match(visibleText(await click("/causes?queue=orders")), /3 dead letters, 1 cause/);
    const overHttp = { accept: "text/html", cookie, referer: "http://localhost/" };
    assert.doesNotMatch((await visit.get(DEAD_LETTER_QUEUE, { headers: overHttp })).text, PROMPT);

    assert.match((await click("/messages?queue=orders")).text, PROMPT);
    const others: Record<string, Record<string, string>> = {
      "another visitor": CLICK,
      "an invented visit": { ...CLICK, cookie: `bq_visit=${crypto.randomUUID()}` },
      "another port": { ...CLICK, cookie, "sec-fetch-site": "same-site" },
      "another port over HTTP": { ...overHttp, referer: "http://localhost:81/" },
      "a bookmark": { ...CLICK, cookie, "sec-fetch-site": "none" },
      "a prefetch": { ...CLICK, cookie, "sec-purpose": "prefetch" },
      "a live update": { ...CLICK, cookie, accept: "*/*" },
    };
    for (const [name, headers] of Object.entries(others)) {
      assert.match((await visit.get(DEAD_LETTER_QUEUE, { headers })).text, PROMPT, name);
    }

    // Going back receives nothing, unless a plan has changed the queue since.
    const plan = await visit.post(linkTo("plan", list), { action: "drop" });
    const backUrl = linkTo("messages", plan);
    assert.equal(backUrl, list.path);
    assert.equal((await click(backUrl)).path, backUrl);
    await visit.apply(plan);
    assert.match(visibleText(await click(backUrl)), /Nothing matches/);
  } finally {
    await visit.bq.close();
    await broker.stop();
  }
}, { ignore: await absentRabbitmq({ own: true }), sanitize: false });

test("where browsing uses up deliveries, every page asks", async () => {
  const transport = memoryTransportWith(({ capabilities }) => ({
    capabilities: { ...capabilities, peekReceives: true },
  }));
  const visit = new Visit({}, transport);
  await visit.fail(1);
  const { status, headers } = await consent(visit, DEAD_LETTER_QUEUE);
  assert.deepEqual([status, headers.get("set-cookie")], [303, null]);
  assert.match((await visit.get("/causes?queue=orders", { headers: CLICK })).text, PROMPT);
});
