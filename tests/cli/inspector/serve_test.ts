/**
 * Tests the HTTP server of `bq serve` (`cli/inspector/serve.ts`), and the sample shop of `bq demo`
 * (`cli/inspector/demo.ts`). The server's URL has a random token, which the first request exchanges
 * for a cookie.
 *
 * @module
 * @level short
 * @portable long
 */

import { groups, planEdit, planRedrive } from "@bq/core/operations";
import assert from "node:assert/strict";
import { once } from "node:events";
import { get, request } from "node:http";
import { startDemo } from "../../../cli/inspector/demo.ts";
import { serveInspector } from "../../../cli/inspector/serve.ts";
import { test, Visit } from "./site.ts";

test(
  "by default, serveInspector() listens on loopback, is read-only, and requires its token",
  async () => {
    const visit = new Visit();
    const server = await serveInspector(visit.bq);
    const otherServer = await serveInspector(visit.bq);
    try {
      const { origin, hostname, port, searchParams } = new URL(server.url);
      const token = searchParams.get("token")!;
      assert.equal(hostname, "127.0.0.1");
      // 32 random bytes take 43 characters in Base64url.
      assert.match(token, /^[\w-]{43}$/);
      const send = async (path: string, init: RequestInit = {}): Promise<Response> => {
        const response = await fetch(origin + path, { redirect: "manual", ...init });
        assert.ok(!(await response.text()).includes(token), `the body of ${path} has the token`);
        return response;
      };

      const invalidLogins = [
        { what: "no token", path: "/" },
        { what: "an empty token", path: "/?token=" },
        { what: "a truncated token", path: `/?token=${token.slice(1)}` },
        { what: "another server's token", path: `/${new URL(otherServer.url).search}` },
      ];
      for (const { what, path } of invalidLogins) {
        const { status } = await send(path);
        assert.equal(status, 401, `a request with ${what} got ${status}`);
      }
      assert.equal((await send("/", { headers: { cookie: `bq_${port}=x` } })).status, 401);

      // The right token sets a cookie, which allows reading but not writing.
      const login = await send(`/messages?queue=orders&token=${token}`);
      const cookiePath = /Path=(\/[\da-f]{32});/.exec(login.headers.get("set-cookie")!)![1];
      assert.equal(login.headers.get("location"), `${origin}${cookiePath}/messages?queue=orders`);
      assert.match(login.headers.get("set-cookie")!, /HttpOnly; SameSite=Lax/);
      const cookie = login.headers.get("set-cookie")!.split(";")[0]!;
      assert.equal((await send("/", { headers: { cookie } })).status, 200);
      const write = { method: "POST", headers: { cookie, origin }, body: "action=drop" };
      assert.equal((await send("/plan?queue=orders", write)).status, 403);

      // An unknown Host header, as in DNS rebinding, is refused even with the token.
      const [unknownHost] = await once(
        get(server.url, { headers: { host: "example.com" } }),
        "response",
      );
      assert.equal(unknownHost.resume().statusCode, 403);

      await assert.rejects(serveInspector(visit.bq, { port: Number(port) }), /the port is in use/);
      await assert.rejects(serveInspector(visit.bq, { host: "" }), /'host'/);
    } finally {
      await Promise.all([server.close(), otherServer.close()]);
    }
  },
  { sanitize: false },
);

test("the demo's dead letters have four causes, and are handled after a redrive or an edit", async () => {
  const { bq, stop } = await startDemo();
  try {
    const causes = (await groups(bq, "orders.dlq")).groups;
    assert.equal(causes.length, 4);

    const events = bq.events();
    const plans = [
      await planRedrive(bq, "orders.dlq", { where: "data.shop:7 error~timeout", max: 1 }),
      await planEdit(bq, "orders.dlq", {
        where: "data.currency:EURO -data.shop:7",
        max: 1,
        change: (data) => ({ ...data, currency: "EUR" }),
      }),
    ];
    const unhandledIds = new Set(plans.map(({ sample }) => sample[0]!.id));
    for (const plan of plans) assert.equal((await plan.apply()).done, 1);

    // The test times out unless the demo handles both messages.
    for await (const event of events) {
      if (event.type === "handled" && event.urn === "urn:shop:orders:placed") {
        unhandledIds.delete(event.messageId);
      }
      if (unhandledIds.size === 0) break;
    }
  } finally {
    await stop();
  }
});

test(
  "with an HTTPS publicUrl, serveInspector() accepts logins and forms through a reverse proxy",
  async () => {
    const visit = new Visit();
    const origin = "https://ops.example.com";
    const server = await serveInspector(visit.bq, { publicUrl: `${origin}/queues`, write: true });
    try {
      const { search } = new URL(server.url);
      assert.equal(server.url, `${origin}/queues/${search}`);
      const send = async (path: string, headers: Record<string, string>, method = "GET") => {
        const sent = request({ host: "127.0.0.1", port: server.port, path, method, headers }).end();
        return (await once(sent, "response"))[0].resume();
      };
      const proxies = [
        {
          what: "a proxy that keeps the host and path",
          prefix: "/queues",
          host: "ops.example.com",
        },
        { what: "a proxy that rewrites both", prefix: "", host: `127.0.0.1:${server.port}` },
      ];
      for (const { what, prefix, host } of proxies) {
        const login = await send(`${prefix}/${search}`, { host });
        const { location } = login.headers;
        assert.equal(location, `${origin}/queues/`, `${what} was redirected to ${location}`);
        assert.match(login.headers["set-cookie"][0], /Path=\/queues; HttpOnly; Secure/);
        const headers = { host, cookie: login.headers["set-cookie"][0].split(";")[0] };
        const overview = await send(`${prefix}/`, headers);
        assert.equal(overview.statusCode, 200, `${what} got ${overview.statusCode}`);

        // The path does not exist, so 404 means that the POST passed the origin check.
        const post = (from: string) =>
          send(
            `${prefix}/nowhere`,
            { ...headers, origin: from, "sec-fetch-site": "same-origin" },
            "POST",
          );
        const sameOrigin = await post(origin);
        assert.equal(sameOrigin.statusCode, 404, `${what} got ${sameOrigin.statusCode}`);
        const crossOrigin = await post("https://example.org");
        assert.equal(crossOrigin.statusCode, 403, `${what} got ${crossOrigin.statusCode}`);
      }

      assert.equal((await send("/", { host: "example.org" })).statusCode, 403);
      await assert.rejects(
        serveInspector(visit.bq, { publicUrl: "ops.example.com" }),
        /'publicUrl'/,
      );
    } finally {
      await server.close();
    }
  },
  { sanitize: false },
);
