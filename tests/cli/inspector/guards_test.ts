/**
 * Tests the inspector's access control (`inspector.ts`, `guards.ts` and `options.ts` in
 * `cli/inspector/`), and how its pages handle markup, encrypted fields and very large input.
 *
 * A _plan_ previews a change, which a second request applies. `visit.fail(count)` creates dead
 * letters in `orders.dlq`.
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
import { eventually } from "../../fixtures/harness.ts";
import { DEAD_LETTER_QUEUE, linksTo, linkTo, test, URN, visibleText, Visit } from "./site.ts";

const authorize = (): boolean => true;

const INVALID_OPTIONS: readonly { what: string; options: unknown; error: RegExp }[] = [
  { what: "missing options", options: undefined, error: /'authorize'/ },
  { what: "options without authorize", options: { write: true }, error: /'authorize'/ },
  { what: "a boolean for authorize", options: { authorize: true }, error: /'authorize'/ },
  { what: "a string for write", options: { authorize, write: "false" }, error: /'write'/ },
  { what: "an unknown option", options: { authorize, readOnly: true }, error: /readOnly/ },
  {
    what: "a URL in hosts",
    options: { authorize, hosts: ["https://ops.example.com"] },
    error: /'hosts\[0\]'/,
  },
  ...["admin", "//example.com", "/a/../b", "/a?b"].map((basePath) => ({
    what: `the basePath '${basePath}'`,
    options: { authorize, basePath },
    error: /'basePath'/,
  })),
];

for (const { what, options, error } of INVALID_OPTIONS) {
  test(`inspector() rejects ${what}, and names the option`, () => {
    const bq = new BabelQueue(memory());
    assert.throws(() => inspector(bq, options as InspectorOptions), error);
  });
}

const FRAMEWORK_REQUESTS = [
  { framework: "Hono", request: { method: "GET", url: "http://localhost/" } },
  { framework: "Express", request: { method: "GET", url: "/", headers: { host: "localhost" } } },
];

for (const { framework, request } of FRAMEWORK_REQUESTS) {
  test(`the handler rejects ${framework}'s request object, and says what to pass`, async () => {
    const handler = inspector(new BabelQueue(memory()), { authorize: () => true });
    await assert.rejects(handler(request as unknown as Request), {
      code: "invalid_option",
      message: /pass c\.req\.raw.*getRequestListener\(\)/,
    });
  });
}

const DENYING_VERDICTS: readonly { what: string; verdict: unknown }[] = [
  { what: "false", verdict: false },
  { what: "undefined", verdict: undefined },
  { what: "null", verdict: null },
  { what: "a truthy string", verdict: "yes" },
  { what: "a truthy number", verdict: 1 },
  { what: "an object that is not a Response", verdict: { status: 200 } },
  { what: "a promise of false", verdict: Promise.resolve(false) },
];

for (const { what, verdict } of DENYING_VERDICTS) {
  test(`every path returns 403 if authorize returns ${what}`, async () => {
    const visit = new Visit({ authorize: () => verdict as boolean });
    const paths = ["/", DEAD_LETTER_QUEUE, "/inspector.js", "/export?queue=orders", "/unknown"];
    for (const path of paths) {
      const { status } = await visit.get(path);
      assert.equal(status, 403, `${path} returned ${status}`);
    }
    assert.equal((await visit.post("/plan?queue=orders", { action: "drop" })).status, 403);
  });
}

test("a Response from authorize is sent instead of the page", async () => {
  const visit = new Visit({ authorize: () => new Response("log in", { status: 401 }) });
  assert.equal((await visit.get("/")).text, "log in");
});

test("the handler rejects if authorize rejects", async () => {
  const visit = new Visit({ authorize: () => Promise.reject(new Error("no sessions")) });
  await assert.rejects(visit.get("/"), /no sessions/);
});

// `localhost` and IP addresses are always allowed. A name in `hosts` ignores case and port.
const HOST_HEADERS = [
  { host: "localhost:80", status: 200 },
  { host: "127.0.0.1:8000", status: 200 },
  { host: "[::1]:8000", status: 200 },
  { host: "ops.example.com:8443", status: 200 },
  { host: "example.com", status: 403 },
  { host: "localhost.example.com", status: 403 },
  { host: "127.0.0.1.example.com", status: 403 },
  { host: "a@localhost", status: 403 },
];

for (const { host, status } of HOST_HEADERS) {
  test(`if 'hosts' lists Ops.example.com, the Host header '${host}' gets ${status}`, async () => {
    const visit = new Visit({ hosts: ["Ops.example.com"] });
    assert.equal((await visit.get("/", { headers: { host } })).status, status);
  });
}

test("the error for an unlisted host name suggests --public-url", async () => {
  const visit = new Visit({ hosts: ["Ops.example.com"] });
  const { text } = await visit.get("/", { headers: { host: "example.com" } });
  assert.match(text, /or pass --public-url/);
});

test("a write must come from the inspector's own page, whatever its content type", async () => {
  const visit = new Visit();
  await visit.fail(2);
  const applyPath = linkTo("apply", await visit.post("/plan?queue=orders", { action: "drop" }));
  const untrustedHeaders: Record<string, string>[] = [
    {},
    { origin: "null" },
    { origin: "http://example.com" },
    { origin: "http://localhost:81" },
    { "sec-fetch-site": "cross-site" },
    { "sec-fetch-site": "same-site", origin: "http://localhost" },
    { "sec-fetch-site": "same-origin", origin: "http://example.com" },
  ];
  for (const type of ["application/json", "application/x-www-form-urlencoded", "text/plain"]) {
    for (const untrusted of untrustedHeaders) {
      const headers = { ...untrusted, "content-type": type };
      const { status } = await visit.get(applyPath, { method: "POST", headers, body: "{}" });
      assert.equal(status, 403, `${JSON.stringify(headers)} got ${status}`);
    }
  }
  // A GET cannot apply the plan either.
  assert.equal((await visit.get(applyPath)).status, 404);
  assert.equal((await visit.bodies("orders.dlq")).length, 2);

  const sameOrigin = await visit.get(applyPath, {
    method: "POST",
    headers: { "sec-fetch-site": "same-origin" },
  });
  assert.match(await visit.report(sameOrigin), /2 of 2 dropped/);
});

test("without 'write', the server refuses every change, and the pages offer none", async () => {
  const visit = new Visit({ write: false });
  await visit.fail(1);
  const paths = [
    "/plan?queue=orders",
    "/apply?id=1",
    "/stop?id=1",
    "/retry?all=true",
    "/cancel?id=1",
    "/pause?all=true",
    "/resume?all=true",
    "/unschedule?schedule=nightly",
  ];
  for (const path of paths) {
    const answer = await visit.post(path, { action: "drop" });
    assert.equal(answer.status, 403, `${path} returned ${answer.status}`);
    assert.match(visibleText(answer), /read-only/);
  }
  const list = await visit.get(DEAD_LETTER_QUEUE);
  for (const page of [list, await visit.get(linkTo("message", list))]) {
    assert.doesNotMatch(page.text, /method="post"/, `${page.path} has a POST form`);
  }
  assert.equal((await visit.bodies("orders.dlq")).length, 1);
});

test("with 'queues', no other queue can be read or changed", async () => {
  const visit = new Visit({ queues: ["orders"] });
  await visit.bq.publish(URN, {}, { queue: "salaries", traceId: crypto.randomUUID() });
  assert.doesNotMatch((await visit.get("/")).text, /salaries/);
  const routes = ["messages", "causes", "message", "bytes", "export", "edit", "numbers", "trace"];
  for (const route of routes) {
    const { status } = await visit.get(`/${route}?queue=salaries&ref=1&id=1`);
    assert.equal(status, 404, `/${route} returned ${status}`);
  }
  assert.equal((await visit.post("/plan?queue=salaries", { action: "drop" })).status, 404);
});

test("pages escape markup in every field, and their security policy forbids inline code", async () => {
  // This text closes attributes and elements, and ends with a right-to-left override and ESC.
  const markup = `"'><odd-tag odd=1></textarea></title>\u202e\u001b`;
  const queue = `q"'><odd-tag>`;
  const visit = new Visit();
  const dead_letter = {
    reason: markup,
    error: markup,
    exception: markup,
    original_queue: queue,
    attempts: 1,
  };
  const meta = { id: markup, queue, lang: "js", schema_version: 1, created_at: 9e15 };
  const body = JSON.stringify({
    job: markup,
    trace_id: markup,
    data: { [markup]: markup },
    meta,
    attempts: 1,
    dead_letter,
  });
  await visit.bq.connect();
  await inject(visit.bq, `${queue}.dlq`, body, { key: markup, headers: { "<odd-tag>": markup } });
  await inject(visit.bq, `${queue}.dlq`, markup);
  await inject(visit.bq, queue, new Uint8Array([0xff, 0x3c]));

  const queryWith = (query: Record<string, string>) =>
    new URLSearchParams({ queue, dead: "true", ...query });
  const list = await visit.get(`/messages?${queryWith({})}`);
  const message = await visit.get(linkTo("message", list));
  assert.match(message.text, /&lt;odd-tag odd=1&gt;.*\\u202e/);
  const pages = [
    list,
    message,
    await visit.get("/"),
    await visit.get(linksTo("message", list)[1]!),
    await visit.get(linkTo("message", await visit.get(`/messages?${queryWith({ dead: "" })}`))),
    await visit.get(`/causes?${queryWith({})}`),
    await visit.get(linkTo("trace", message)),
    await visit.get(linkTo("edit", message)),
    await visit.post(`/plan?${queryWith({})}`, { action: "redrive" }),
    await visit.post(`/plan?${queryWith({})}`, {
      action: "edit",
      text: JSON.stringify({ odd: markup }),
    }),
  ];
  for (const { status, path } of pages) assert.equal(status, 200, `${path} returned ${status}`);

  // These requests carry the markup themselves, as a filter or as an edit.
  pages.push(
    await visit.get(`/messages?${queryWith({ where: markup })}`),
    await visit.get(`/edit?${queryWith({ where: markup })}`),
    await visit.post(`/plan?${queryWith({})}`, { action: "edit", text: markup }),
  );
  for (const { text, headers, path } of pages) {
    assert.doesNotMatch(
      text,
      /<odd-tag|<style|<script>| style=| on\w+=|(src|href)="(http|\/\/)/,
      `${path} has unescaped markup, inline code or an external URL: ${text}`,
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
  const ciphertext = JSON.parse((await visit.bodies("orders.dlq"))[0]!).data.email;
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
  for (const { text, path } of [list, message, editor, plan]) {
    assert.match(text, /\[encrypted\]/, `${path} shows no placeholder`);
  }
  const causes = await visit.get("/causes?queue=orders");
  assert.match(visibleText(causes), /1 dead letter, 1 cause/);
  // A slow search shows its progress first.
  const search = await visit.get(linkTo("trace", message));
  const trace = await eventually(async () => {
    const page = await visit.get(search.path);
    assert.match(page.text, /<ol class="trace">/);
    return page;
  });
  for (const { text, path } of [list, message, editor, plan, causes, trace]) {
    assert.ok(!text.includes(ciphertext.slice(0, 16)), `${path} shows the ciphertext`);
    assert.ok(!text.includes("customer@"), `${path} shows the plaintext`);
  }

  // An edit can neither overwrite the field nor move its placeholder to another field.
  assert.match(visibleText(await edit({ email: "other@example.com" })), /data.email is encrypted/);
  assert.match(
    visibleText(await edit({ mail: "[encrypted]" })),
    /data.mail contains the placeholder/,
  );

  await visit.apply(plan);
  assert.deepEqual(JSON.parse((await visit.bodies("orders"))[0]!).data, {
    n: 5,
    email: ciphertext,
  });
});

const LARGE_MESSAGES = [
  { what: "one long string", createData: () => ({ text: "é ".repeat(3_400_000) }) },
  { what: "a long list", createData: () => ({ list: Array(500_000).fill("some longer words") }) },
];

for (const { what, createData } of LARGE_MESSAGES) {
  test(`a 10 MB message with ${what} is truncated on pages, but downloads intact`, async () => {
    const visit = new Visit();
    await visit.fail(1, createData());
    const list = await visit.get(DEAD_LETTER_QUEUE);
    const message = await visit.get(linkTo("message", list));
    const editor = await visit.get(linkTo("edit", message));
    assert.match(visibleText(message), /Only the start of this 10\.\d MB message is shown/);
    assert.match(visibleText(editor), /Patch/);
    // The limit is only a budget, far below the size of the message.
    for (const { text, path } of [list, message, editor]) {
      assert.ok(text.length < 300_000, `${path} has ${text.length} characters`);
    }

    const bytes = await visit.get(linkTo("bytes", message));
    assert.match(bytes.headers.get("content-disposition")!, /^attachment/);
    // Avoid `assert.equal`, which would compute a diff of 10 MB if it failed.
    const stored = (await visit.bodies("orders.dlq"))[0];
    assert.ok(bytes.text === stored, `the download of ${bytes.text.length} characters differs`);
  });
}

test("a form larger than 1 MiB returns 413, and changes nothing", async () => {
  const visit = new Visit();
  await visit.fail(1);
  const large = await visit.post("/plan?queue=orders", {
    action: "edit",
    text: "x".repeat(2 ** 20),
  });
  assert.equal(large.status, 413);
  assert.equal((await visit.bodies("orders.dlq")).length, 1);
});

test("applying a plan returns 410 once 20 newer plans have evicted it", async () => {
  const visit = new Visit();
  await visit.fail(1);
  const first = await visit.post("/plan?queue=orders", { action: "drop" });
  for (let i = 0; i < 20; i++) await visit.post("/plan?queue=orders", { action: "drop" });
  assert.equal((await visit.post(linkTo("apply", first))).status, 410);
  assert.equal((await visit.bodies("orders.dlq")).length, 1);
});

test("a drop with an empty ref returns 400, and drops nothing", async () => {
  const visit = new Visit();
  await visit.fail(1);
  assert.equal((await visit.post("/plan?queue=orders&ref=", { action: "drop" })).status, 400);
  assert.equal((await visit.bodies("orders.dlq")).length, 1);
});
