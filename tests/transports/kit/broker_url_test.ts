/**
 * Tests the parsing of broker URLs.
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
  const hard = "pä€s@:/wörd%+#?&= 密码🔑";
  const coded = encodeURIComponent(hard);
  assert.deepEqual(read(`bq://${coded}:${coded}@host:7/${coded}?${coded}=${coded}`), {
    scheme: "bq",
    username: hard,
    password: hard,
    hosts: [{ host: "host", port: 7 }],
    path: hard,
    query: new Map([[hard, hard]]),
  });
  const raw = read("bq+ssl://jörg:wört+er:mehr@ein@host/pfäd/a+b?ä=ö+ü&ä=2&b&&c=");
  assert.deepEqual([raw.scheme, raw.username, raw.password], [
    "bq+ssl",
    "jörg",
    "wört+er:mehr@ein",
  ]);
  assert.deepEqual([raw.path, [...raw.query]], ["pfäd/a+b", [["ä", "ö ü"], ["b", ""], ["c", ""]]]);
});

test("a missing part of a broker's URL is undefined, and an empty part stays empty", () => {
  const parts = (url: string): unknown[] => {
    const { username, password, path, hosts: [{ host, port }] } = read(url);
    return [username, password, host, port, path];
  };
  const none = undefined;
  assert.deepEqual(parts("bq://h"), [none, none, "h", none, none]);
  assert.deepEqual(parts("bq://h/"), [none, none, "h", none, ""]);
  assert.deepEqual(parts("BQ://u@H:80"), ["u", none, "h", 80, none]);
  assert.deepEqual(parts("bq://:p@h:"), ["", "p", "h", none, none]);
  assert.deepEqual(parts("bq://"), [none, none, "", none, none]);
  assert.deepEqual(parts("bq://[::1]:5/"), [none, none, "::1", 5, ""]);
  assert.deepEqual(parts("bq://b%C3%BCcher.example"), [
    none,
    none,
    "xn--bcher-kva.example",
    none,
    none,
  ]);
});

test("a query value may contain an unescaped '@'", () => {
  assert.deepEqual(read("bq://h:1?flag&user=a@b").query, new Map([["flag", ""], ["user", "a@b"]]));
});

test("a broker's URL names several hosts where that is allowed", () => {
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

test("a broker's URL that cannot be read is refused, by the part and without its value", () => {
  const wrong: readonly (readonly [string, RegExp])[] = [
    ["h:1", /it must be a URL of the form bq:\/\/host:port\/path$/],
    ["redis://secret@h", /of the form bq:/],
    ["bq//u:secret@h", /of the form bq:/],
    [
      "bq://u:secret%zz@h",
      /the URL's password is not valid percent-encoded UTF-8; write a literal '%' as %25/,
    ],
    ["bq://u:secret%E4@h", /the URL's password is not/],
    ["bq://secret%:p@h", /the URL's user is not/],
    ["bq://h/secret%", /the URL's path is not/],
    ["bq://h?a=secret%zz", /the URL's query is not/],
    ["bq://h%zz", /the URL's host is not/],
    [
      "bq://u:secret#x@h",
      /unescaped '#' that may cause the wrong part to be read as the host.*'#' as %23/,
    ],
    [
      "bq://u:12/secret@h",
      /unescaped '\/' that may cause the wrong part to be read as the host.*'\/' as %2F/,
    ],
    ["bq://u:secret/x@h", /unescaped '\/' that may cause the wrong part to be read as the host/],
    ["bq://secret:x:y", /the URL's host must have the form host, host:port or \[IPv6\]:port/],
    [
      "bq://u:secret?x@h",
      /unescaped '\?' that may cause the wrong part to be read as the host.*'\?' as %3F/,
    ],
    ["bq://u:123?secret@h", /unescaped '\?' that may cause the wrong part to be read as the host/],
    [
      "bq://u:987654321?secret@h/0?a=b",
      /^\D*unescaped '\?' that may cause the wrong part to be read as the host/,
    ],
    ["bq://h:65536", /the URL's port must be from 1 to 65535, but is 65536/],
    ["bq://h:0", /the URL's port must be from 1 to 65535, but is 0/],
    ["bq://a b", /the URL's host is not a valid hostname/],
    ["bq://[::secret]", /the URL's host is not a valid hostname/],
  ];
  for (const [url, message] of wrong) {
    assert.throws(() => read(url), (error: Error & { code?: string }) => {
      assert.equal(error.code, "invalid_option");
      assert.match(error.message, message, url);
      assert.doesNotMatch(error.message, /secret/);
      assert.ok(error.message.startsWith("Cannot use option 'url': "));
      return true;
    });
  }
  assert.throws(() => read("x", { ...FORM, option: "cluster[1]" }), /option 'cluster\[1\]'/);
});
