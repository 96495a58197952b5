/**
 * Who gets into the inspector, and what a message or a request cannot do to it.
 *
 * @module
 * @level short
 */

import { BabelQueue, memory } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import { inject } from "@bq/core/testing";
import { inspector, type InspectorOptions } from "@bq/cli/inspector";
import assert from "node:assert/strict";
import { DEAD_LETTER_QUEUE, linksTo, linkTo, test, URN, visibleText, Visit } from "./site.ts";

test("inspector() needs authorize, and refuses a wrong option by its name", () => {
  const bq = new BabelQueue(memory());
  const make = (options: unknown) => () => inspector(bq, options as InspectorOptions);
  const authorize = (): boolean => true;
  assert.throws(make(undefined), /'authorize'/);
  assert.throws(make({ write: true }), /'authorize'/);
  assert.throws(make({ authorize: true }), /'authorize'/);
  assert.throws(make({ authorize, write: "false" }), /'write'/);
  assert.throws(make({ authorize, readOnly: true }), /readOnly/);
  assert.throws(make({ authorize, hosts: ["https://ops.example.com"] }), /'hosts\[0\]'/);
  for (const basePath of ["admin", "//example.com", "/a/../b", "/a?b"]) {
    assert.throws(make({ authorize, basePath }), /'basePath'/);
  }
});

test("the handler says what to pass instead of a framework's request", async () => {
  const handler = inspector(new BabelQueue(memory()), { authorize: () => true });
  const honoRequest = { method: "GET", url: "http://localhost/" };
  const expressRequest = { method: "GET", url: "/", headers: { host: "localhost" } };
  for (const request of [honoRequest, expressRequest]) {
    await assert.rejects(handler(request as Request), {
      code: "invalid_option",
      message: /pass c\.req\.raw.*getRequestListener\(\)/,
    });
  }
});

test("only true from authorize lets a request in, on every path", async () => {
  for (
    const verdict of [false, undefined, null, "yes", 1, { status: 200 }, Promise.resolve(false)]
  ) {
    const visit = new Visit({ authorize: () => verdict as boolean });
    for (
      const path of ["/", DEAD_LETTER_QUEUE, "/inspector.js", "/export?queue=orders", "/unknown"]
    ) {
      assert.equal((await visit.get(path)).status, 403);
    }
    assert.equal((await visit.post("/plan?queue=orders", { action: "drop" })).status, 403);
  }
  const login = new Visit({ authorize: () => new Response("log in", { status: 401 }) });
  assert.equal((await login.get("/")).text, "log in");
  const broken = new Visit({ authorize: () => Promise.reject(new Error("no sessions")) });
  await assert.rejects(broken.get("/"), /no sessions/);
});

test("a host name that is not listed is refused", async () => {
  const visit = new Visit({ hosts: ["Ops.example.com"] });
  const status = async (host: string) => (await visit.get("/", { headers: { host } })).status;
  for (const host of ["localhost:80", "127.0.0.1:8000", "[::1]:8000", "ops.example.com:8443"]) {
    assert.equal(await status(host), 200, host);
  }
  for (
    const host of ["example.com", "localhost.example.com", "127.0.0.1.example.com", "a@localhost"]
  ) {
    assert.equal(await status(host), 403, host);
  }
  const { text } = await visit.get("/", { headers: { host: "example.com" } });
  assert.match(text, /or pass --public-url/);
});

test("a write must come from the inspector's own page, whatever its content type", async () => {
  const visit = new Visit();
  await visit.fail(2);
  const apply = linkTo("apply", await visit.post("/plan?queue=orders", { action: "drop" }));
  const foreign = [
    {},
    { origin: "null" },
    { origin: "http://example.com" },
    { origin: "http://localhost:81" },
    { "sec-fetch-site": "cross-site" },
    { "sec-fetch-site": "same-site", origin: "http://localhost" },
    { "sec-fetch-site": "same-origin", origin: "http://example.com" },
  ] as Record<string, string>[];
  for (const type of ["application/json", "application/x-www-form-urlencoded", "text/plain"]) {
    for (const from of foreign) {
      const headers = { ...from, "content-type": type };
      assert.equal((await visit.get(apply, { method: "POST", headers, body: "{}" })).status, 403);
    }
  }
  assert.equal((await visit.get(apply)).status, 404);
  assert.equal((await visit.bodies("orders.dlq")).length, 2);
  const own = await visit.get(apply, {
    method: "POST",
    headers: { "sec-fetch-site": "same-origin" },
  });
  assert.match(await visit.report(own), /2 of 2 dropped/);
});

test("without write the server refuses every change, and the pages offer none", async () => {
  const visit = new Visit({ write: false });
  await visit.fail(1);
  for (const path of ["/plan?queue=orders", "/apply?id=1", "/stop?id=1"]) {
    const answer = await visit.post(path, { action: "drop" });
    assert.equal(answer.status, 403);
    assert.match(visibleText(answer), /read-only/);
  }
  const list = await visit.get(DEAD_LETTER_QUEUE);
  for (const page of [list, await visit.get(linkTo("message", list))]) {
    assert.doesNotMatch(page.text, /method="post"/);
  }
  assert.equal((await visit.bodies("orders.dlq")).length, 1);
});

test("with queues, no other queue can be read or changed", async () => {
  const visit = new Visit({ queues: ["orders"] });
  await visit.bq.publish(URN, {}, { queue: "salaries", traceId: crypto.randomUUID() });
  assert.doesNotMatch((await visit.get("/")).text, /salaries/);
  for (
    const page of ["messages", "causes", "message", "bytes", "export", "edit", "numbers", "trace"]
  ) {
    assert.equal((await visit.get(`/${page}?queue=salaries&ref=1&id=1`)).status, 404, page);
  }
  assert.equal((await visit.post("/plan?queue=salaries", { action: "drop" })).status, 404);
});

test("text stays text in every field, under a policy without inline script or style", async () => {
  const odd = `"'><odd-tag odd=1></textarea></title>\u202e\u001b`;
  const queue = `q"'><odd-tag>`;
  const visit = new Visit();
  const dead_letter = {
    reason: odd,
    error: odd,
    exception: odd,
    original_queue: queue,
    attempts: 1,
  };
  const meta = { id: odd, queue, lang: "js", schema_version: 1, created_at: 9e15 };
  const body = JSON.stringify({
    job: odd,
    trace_id: odd,
    data: { [odd]: odd },
    meta,
    attempts: 1,
    dead_letter,
  });
  await visit.bq.connect();
  await inject(visit.bq, `${queue}.dlq`, body, { key: odd, headers: { "<odd-tag>": odd } });
  await inject(visit.bq, `${queue}.dlq`, odd);
  await inject(visit.bq, queue, new Uint8Array([0xff, 0x3c]));

  const at = (query: Record<string, string>) =>
    new URLSearchParams({ queue, dead: "true", ...query });
  const list = await visit.get(`/messages?${at({})}`);
  const message = await visit.get(linkTo("message", list));
  assert.match(message.text, /&lt;odd-tag odd=1&gt;.*\\u202e/);
  const pages = [
    list,
    message,
    await visit.get("/"),
    await visit.get(linksTo("message", list)[1]!),
    await visit.get(linkTo("message", await visit.get(`/messages?${at({ dead: "" })}`))),
    await visit.get(`/causes?${at({})}`),
    await visit.get(linkTo("trace", message)),
    await visit.get(linkTo("edit", message)),
    await visit.post(`/plan?${at({})}`, { action: "redrive" }),
    await visit.post(`/plan?${at({})}`, { action: "edit", text: JSON.stringify({ odd }) }),
  ];
  assert.deepEqual(pages.map(({ status }) => status), pages.map(() => 200));
  pages.push(
    await visit.get(`/messages?${at({ where: odd })}`),
    await visit.get(`/edit?${at({ where: odd })}`),
    await visit.post(`/plan?${at({})}`, { action: "edit", text: odd }),
  );
  for (const { text, headers, path } of pages) {
    assert.doesNotMatch(
      text,
      /<odd-tag|<style|<script>| style=| on\w+=|(src|href)="(http|\/\/)/,
      path,
    );
    assert.match(
      headers.get("content-security-policy")!,
      /^default-src 'none'; script-src 'self';/,
    );
    assert.doesNotMatch(headers.get("content-security-policy")!, /unsafe|\*/);
    assert.equal(headers.get("cache-control"), "no-store");
  }
});

test("an encrypted field is masked on every page, and an edit keeps it", async () => {
  const visit = new Visit();
  const email = { type: "string", "x-gdpr-sensitive": "contact" };
  const schemas = mapProvider({ [URN]: { type: "object", properties: { email } } });
  visit.bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
  await visit.fail(1, { email: "customer@example.com" });
  const stored = JSON.parse((await visit.bodies("orders.dlq"))[0]!).data.email;
  const list = await visit.get(DEAD_LETTER_QUEUE);
  const message = await visit.get(linkTo("message", list));
  const editor = await visit.get(linkTo("edit", message));
  const edit = (data: object) =>
    visit.post(linkTo("plan", editor), {
      action: "edit",
      whole: "true",
      text: JSON.stringify(data),
    });
  const plan = await edit({ n: 5, email: "[encrypted]" });
  for (const { text } of [list, message, editor, plan]) {
    assert.match(text, /\[encrypted\]/);
    assert.ok(!text.includes(stored.slice(0, 16)) && !text.includes("customer@"));
  }
  assert.match(visibleText(await edit({ email: "other@example.com" })), /data.email is encrypted/);
  assert.match(
    visibleText(await edit({ mail: "[encrypted]" })),
    /data.mail contains the placeholder/,
  );
  await visit.apply(plan);
  assert.deepEqual(JSON.parse((await visit.bodies("orders"))[0]!).data, { n: 5, email: stored });
});

test("an edit that reorders a list gives no item the ciphertext of another", async () => {
  const visit = new Visit();
  await visit.fail(1, {
    to: ["Ada", "Bob"].map((name) => ({ name, iban: btoa(name.repeat(12)) })),
  });
  const edit = (...names: string[]) =>
    visit.post("/plan?queue=orders", {
      action: "edit",
      text: JSON.stringify({ to: names.map((name) => ({ name, iban: "[encrypted]" })) }),
    });
  assert.match(visibleText(await edit("Bob", "Ada")), /data.to.0.iban contains the placeholder/);
  assert.match(visibleText(await edit("Ada", "Robert")), /Nothing has changed yet/);
});

test("a message of 10 MB makes small pages, and downloads exactly", async () => {
  for (
    const data of [{ text: "é ".repeat(3_400_000) }, {
      list: Array(500_000).fill("some longer words"),
    }]
  ) {
    const visit = new Visit();
    await visit.fail(1, data);
    const list = await visit.get(DEAD_LETTER_QUEUE);
    const message = await visit.get(linkTo("message", list));
    const editor = await visit.get(linkTo("edit", message));
    assert.match(visibleText(message), /Only the start of this 10\.\d MB message is shown/);
    assert.match(visibleText(editor), /Patch/);
    for (const { text } of [list, message, editor]) assert.ok(text.length < 300_000);
    const bytes = await visit.get(linkTo("bytes", message));
    assert.match(bytes.headers.get("content-disposition")!, /^attachment/);
    assert.ok(bytes.text === (await visit.bodies("orders.dlq"))[0]);
  }
});

test("forms are bounded in size, and plans in number", async () => {
  const visit = new Visit();
  await visit.fail(1);
  const large = await visit.post("/plan?queue=orders", {
    action: "edit",
    text: "x".repeat(2 ** 20),
  });
  assert.equal(large.status, 413);
  const first = await visit.post("/plan?queue=orders", { action: "drop" });
  for (let i = 0; i < 20; i++) await visit.post("/plan?queue=orders", { action: "drop" });
  assert.equal((await visit.post(linkTo("apply", first))).status, 410);
  assert.equal((await visit.post("/plan?queue=orders&ref=", { action: "drop" })).status, 400);
  assert.equal((await visit.bodies("orders.dlq")).length, 1);
});
