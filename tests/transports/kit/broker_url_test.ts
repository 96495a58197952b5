/**
 * Tests `readBrokerUrl()` (`transports/kit/broker_url.ts`), with the made-up schemes `bq` and
 * `bq+ssl`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { type BrokerUrl, type BrokerUrlForm, readBrokerUrl } from "@bq/core/transport";
import { test } from "../../fixtures/harness.ts";

const FORM: BrokerUrlForm = { form: "bq://host:port/path", schemes: ["bq", "bq+ssl"] };
const read = (url: string, form: BrokerUrlForm = FORM): BrokerUrl => readBrokerUrl(url, form);

test("every part of a broker's URL is decoded as UTF-8", () => {
  const special = "pä€s@:/wörd%+#?&= 密码🔑";
  const encoded = encodeURIComponent(special);
  assert.deepEqual(read(`bq://${encoded}:${encoded}@host:7/${encoded}?${encoded}=${encoded}`), {
    scheme: "bq",
    username: special,
    password: special,
    hosts: [{ host: "host", port: 7 }],
    path: special,
    query: new Map([[special, special]]),
  });
});

test("a URL may contain unescaped characters, and '+' is a space only in its query", () => {
  const raw = read("bq+ssl://jörg:wört+er:mehr@ein@host/pfäd/a+b?ä=ö+ü&ä=2&b&&c=");
  assert.equal(raw.scheme, "bq+ssl");
  assert.equal(raw.username, "jörg");
  assert.equal(raw.password, "wört+er:mehr@ein");
  assert.equal(read("bq://a+b@host").username, "a+b");
  assert.equal(raw.path, "pfäd/a+b");
  assert.deepEqual([...raw.query], [["ä", "ö ü"], ["b", ""], ["c", ""]]);
});

const NO_PARTS = { username: undefined, password: undefined, port: undefined, path: undefined };

const PARTIAL_URLS = [
  { url: "bq://h", parts: { host: "h" } },
  { url: "bq://h/", parts: { host: "h", path: "" } },
  { url: "BQ://u@H:80", parts: { username: "u", host: "h", port: 80 } },
  { url: "bq://:p@h:", parts: { username: "", password: "p", host: "h" } },
  { url: "bq://", parts: { host: "" } },
  { url: "bq://[::1]:5/", parts: { host: "::1", port: 5, path: "" } },
  { url: "bq://b%C3%BCcher.example", parts: { host: "xn--bcher-kva.example" } },
];

for (const { url, parts } of PARTIAL_URLS) {
  test(`in '${url}', missing parts are undefined and empty parts stay empty`, () => {
    const { username, password, path, hosts: [{ host, port }] } = read(url);
    assert.deepEqual({ username, password, host, port, path }, { ...NO_PARTS, ...parts });
  });
}

test("a query value may contain an unescaped '@'", () => {
  assert.deepEqual(read("bq://h:1?flag&user=a@b").query, new Map([["flag", ""], ["user", "a@b"]]));
});

test("a query value may contain an unescaped '?' that begins no token or password", () => {
  assert.deepEqual(read("bq://h?password=a?b=c").query, new Map([["password", "a?b=c"]]));
});

const AMQP_FORM: BrokerUrlForm = { form: "amqp://host/vhost", schemes: ["amqp", "amqps"] };

for (
  const { url, path } of [
    { url: "amqp://u:p@h/team@prod", path: "team@prod" },
    { url: "amqps://u:p@h:1/team@prod/eu", path: "team@prod/eu" },
    { url: "amqp://u:p@h/team@prod%3Aeu", path: "team@prod:eu" },
    { url: "amqp://u:p@h/team:eu", path: "team:eu" },
  ]
) {
  test(`'${url}' has the virtual host '${path}'`, () => {
    assert.equal(read(url, AMQP_FORM).path, path);
  });
}

test("a URL may list several hosts only with manyHosts", () => {
  const many = read("bq://u:p@one:1,two,[::1]:3", { ...FORM, manyHosts: true });
  assert.deepEqual(many.hosts, [
    { host: "one", port: 1 },
    { host: "two", port: undefined },
    { host: "::1", port: 3 },
  ]);
  assert.throws(() => read("bq://one:1,two:2"), {
    code: "invalid_option",
    message: /the URL's host must/,
  });
});

const INVALID_URLS = [
  { url: "h:1", message: /it must be a URL of the form bq:\/\/host:port\/path$/ },
  { url: "redis://secret@h", message: /of the form bq:/ },
  { url: "bq//u:secret@h", message: /of the form bq:/ },
  {
    url: "bq://u:secret%zz@h",
    message: /the URL's password is not valid percent-encoded UTF-8; write a literal '%' as %25/,
  },
  { url: "bq://u:secret%E4@h", message: /the URL's password is not/ },
  { url: "bq://secret%:p@h", message: /the URL's user is not/ },
  { url: "bq://h/secret%", message: /the URL's path is not/ },
  { url: "bq://h?a=secret%zz", message: /the URL's query is not/ },
  { url: "bq://h%zz", message: /the URL's host is not/ },
  {
    url: "bq://u:secret#x@h",
    message: /unescaped '#' that may cause the wrong part to be read as the host.*'#' as %23/,
  },
  {
    url: "bq://u:12/secret@h",
    message: /unescaped '\/' that may cause the wrong part to be read as the host.*'\/' as %2F/,
  },
  {
    url: "bq://u:secret/x@h",
    message: /unescaped '\/' that may cause the wrong part to be read as the host/,
  },
  {
    url: "bq://secret:x:y",
    message: /the URL's host must have the form host, host:port or \[IPv6\]:port/,
  },
  {
    url: "bq://u:secret?x@h",
    message: /unescaped '\?' that may cause the wrong part to be read as the host.*'\?' as %3F/,
  },
  {
    url: "bq://u:123?secret@h",
    message: /unescaped '\?' that may cause the wrong part to be read as the host/,
  },
  {
    url: "bq://u:987654321?secret@h/0?a=b",
    message: /^\D*unescaped '\?' that may cause the wrong part to be read as the host/,
  },
  { url: "bq://u:x@y/secret@h", message: /unescaped '\/'/ },
  { url: "bq://u:x@y?secret@h", message: /unescaped '\?'/ },
  { url: "bq://u:x@y?a=b&secret@h", message: /unescaped '\?'/ },
  { url: "bq://h?a=b?token=secret", message: /a second '\?' before a token or password.*'&'/ },
  { url: "bq://h?a=b?password=secret", message: /a second '\?'/ },
  { url: "bq://h?a=b?sentinelPassword=secret", message: /a second '\?'/ },
  { url: "bq://h?a=b;token=secret", message: /a ';' or a second '\?'/ },
  { url: "bq://h&token=secret", message: /the URL's host is not a valid hostname/ },
  { url: "bq://h:65536", message: /the URL's port must be from 1 to 65535, but is 65536/ },
  { url: "bq://h:0", message: /the URL's port must be from 1 to 65535, but is 0/ },
  { url: "bq://a b", message: /the URL's host is not a valid hostname/ },
  { url: "bq://[::secret]", message: /the URL's host is not a valid hostname/ },
];

for (const { url, message } of INVALID_URLS) {
  test(`'${url}' is rejected with an error that names the problem and reveals no secret`, () => {
    assert.throws(() => read(url), (error: Error & { code?: string }) => {
      assert.equal(error.code, "invalid_option");
      assert.match(error.message, message);
      assert.doesNotMatch(error.message, /secret/);
      assert.ok(error.message.startsWith("Cannot use option 'url': "), error.message);
      return true;
    });
  });
}

test("the error for an invalid URL names the option that the URL came from", () => {
  assert.throws(() => read("x", { ...FORM, option: "cluster[1]" }), /option 'cluster\[1\]'/);
});
