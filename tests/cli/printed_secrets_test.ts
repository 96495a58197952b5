/**
 * Tests that errors hide secrets in their usual printed forms, but not reasons
 * (`cli/text/printed_secrets.ts`). A _cause_ is an error as grouping has folded it.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { maskEncryptedText, redact } from "../../cli/text/secrets.ts";
import { foldError } from "../../features/operations/model/fold_error.ts";
import { test } from "../fixtures/harness.ts";
import { assertExitCode } from "./command.ts";
import { Shop } from "./shop.ts";

const MASKED = {
  "{ user: 'app', password: 'sesame' } failed": "{ user: 'app', password: '***' } failed",
  "auth: { user: 'app', pass: 'sesame' }": "auth: { user: 'app', pass: '***' }",
  "{ passphrase: 'sesame' }": "{ passphrase: '***' }",
  "{ password: sesame4 }": "{ password: *** }",
  "login failed (password: sesame-4711)": "login failed (password: ***)",
  "Invalid token: password: sesame4": "Invalid token: password: ***",
  "User Id=sa;Pwd=sesame;": "User Id=sa;Pwd=***;",
  "PASSWORD = sesame4": "PASSWORD = ***",
  "connect(password='sesame') failed": "connect(password='***') failed",
  '{:api_key=>"sesame"}': '{:api_key=>"***"}',
  "[secret] => sesame4": "[secret] => ***",
  "token=> sesame4": "token=> ***",
  "token=sesame4&page=2": "token=***&page=2",
  "{ S3_SECRET: 'sesame' }": "{ S3_SECRET: '***' }",
  "Authorization: Bearer sesame": "Authorization: Bearer ***",
  "Authorization: Bearer sk_live_sesame was refused": "Authorization: Bearer *** was refused",
  "Authorization: SSWS a-sesame": "Authorization: SSWS ***",
  "Authorization: sk_live_sesame": "Authorization: ***",
  "{ authorization: 'Basic sesameAb==' }": "{ authorization: 'Basic ***' }",
  '{\\"Authorization\\":\\"Bearer sesame.a.b\\"}': '{\\"Authorization\\":\\"Bearer ***\\"}',
  "db password: Sesame": "db password: ***",
  "db password: Sesame refused by the host": "db password: *** refused by the host",
  "login failed (password: sesame)": "login failed (password: ***)",
  "password: sesame, user: app": "password: ***, user: app",
  "password: Sesame was refused": "password: *** was refused",
  "mysql -u app -pSesame -P3306 shop": "mysql -u app -p*** -P3306 shop",
  "mysqldump -p'open sesame' shop": "mysqldump -p*** shop",
  "mysql -pa1b!sesame": "mysql -p***",
  "pg_dump --password Sesame shop": "pg_dump --password *** shop",
  'deploy --api-token "open sesame"': "deploy --api-token ***",
  "curl -s -u admin:Sesame https://example.com": "curl -s -u admin:*** https://example.com",
  "curl --user 'admin:sesame'": "curl --user 'admin:***'",
  "<password>open sesame 4</password>": "<password>***</password>",
  '<wsse:Password Type="text">sesame</wsse:Password>':
    '<wsse:Password Type="text">***</wsse:Password>',
  "<apiKey><![CDATA[sesame]]></apiKey>": "<apiKey>***</apiKey>",
  "Invalid API Key provided: sk_live_sesame": "Invalid API Key provided: sk_live_***",
  "xoxb-12-34-sesame was revoked": "xoxb-*** was revoked",
  "Cookie: theme=dark; sid=sesame was refused": "Cookie: *** was refused",
  "{ 'set-cookie': [ 'sid=sesame; Path=/' ] }": "{ 'set-cookie': [ '***' ] }",
  "{ 'set-cookie': [\n  'a=b; Expires=Wed, 21 Oct 2026 07:28:00 GMT',\n  'sid=sesame'\n] }":
    "{ 'set-cookie': [\n  '***'\n] }",
  '{"set-cookie":["a=b; Path=/","sid=sesame"],"age":"1"}': '{"set-cookie":["***"],"age":"1"}',
  'Cookie: theme=; sid="sesame"': "Cookie: ***",
  "curl -su admin:sesame https://example.com": "curl -su admin:*** https://example.com",
  "db password: !sesame": "db password: ***",
  "db password: 12345678": "db password: ***",
  '<Password Type="http://example.com/2004/01">sesame</Password>':
    '<Password Type="http://example.com/2004/01">***</Password>',
  "POST https://hooks.slack.com/services/T01/B02/sesame failed":
    "POST https://hooks.slack.com/services/*** failed",
  "login failed with password: 83920471": "login failed with password: ***",
  '{"user":"shop","password":59201837}': '{"user":"shop","password":***}',
  "password=83920471&page=2": "password=***&page=2",
  "cannot verify eyJhbGci9.eyJzdWI0.sesame47.": "cannot verify eyJ***.",
  "401 for Bearer Qm7x-sesame-T2vLp9Rk (expired)": "401 for Bearer *** (expired)",
  "AccountName=shop;AccountKey=Zm9vQmFy+sesame/MTIzZm9v==;EndpointSuffix=example.net":
    "AccountName=shop;AccountKey=***;EndpointSuffix=example.net",
  "-----BEGIN PRIVATE KEY-----\nMIIEvQIBADANBgkqhkiG9w0B\nsesame==\n-----END PRIVATE KEY-----":
    "-----BEGIN PRIVATE KEY-----\n***\n-----END PRIVATE KEY-----",
  '{"pem":"-----BEGIN RSA PRIVATE KEY-----\\nMIIEpAIBAAKCAQEA4/sesame\\nsesame"}':
    '{"pem":"-----BEGIN RSA PRIVATE KEY-----\\n***"}',
};

for (const [error, masked] of Object.entries(MASKED)) {
  test(`the secret in ${error} is hidden in the error and its cause`, () => {
    assert.equal(redact(error), masked);
    const cause = foldError(error);
    assert.doesNotMatch(redact(cause), /sesame/i);
  });
}

test("a quoted secret is hidden in a cause that is cut off inside it", () => {
  const cause = foldError(`${"x".repeat(170)} password: '${"sesame".repeat(9)}'`);
  assert.match(redact(cause), / password: '\*\*\*…$/);
});

const REASONS = [
  "password: Required",
  "password: Too small: expected string to have 8 characters",
  "Invalid token: jwt expired",
  "cannot refresh token: 401 Unauthorized",
  "{ password: 'is too short' }",
  "{ password: '' }",
  "Authorization: Bearer token is missing",
  "Authorization: Required",
  "{ bypass: 'cache', pass: 2 }",
  "exited with signal = SIGTERM",
  "Access denied for user app (using password: YES)",
  "Cannot reset the password: Throttled",
  "db password: not set",
  "{ password: undefined }",
  "password: Passwords do not match",
  "mkdir -pv out",
  "mysql -P 3306 -p shop",
  "option --password is required",
  "pg_dump --no-password shop",
  "usage: login --password <password> <user>",
  "docker run -u app:staff shop",
  "task_live_update failed",
  "database password: connection refused",
  "db password: authentication failed",
  "Cannot load database password: AccessDenied",
  "Failed to decrypt db password: bad padding",
  "The --token parameter is deprecated",
  "Unexpected <token> at line 1, expected </a>",
  "Invalid cookie: signature mismatch",
  "cannot change the password: 403",
  "Bearer authentication has failed with status 401",
  "no account for accountKey=4711",
  "the file must start with -----BEGIN PRIVATE KEY----- but it is empty",
];

for (const reason of REASONS) {
  test(`the reason ${reason} stays visible in the error and its cause`, () => {
    assert.equal(redact(reason), reason);
    assert.equal(redact(foldError(reason)), foldError(reason));
  });
}

// These tests read no clock. At this length, a pattern that rescans the rest of the text from each
// repetition takes about 10^11 steps, and so would not finish.
const LENGTH = 1_000_000;
const REPEATED = [
  "a://",
  "/a:",
  "sig",
  "token:",
  "token:\\",
  "token ",
  "authorization:",
  " ",
  "\\",
  "password:",
  "mysql -p ",
  " -p",
  "--token a ",
  "curl -u ",
  "<token>",
  "<token ",
  "<token><![CDATA[",
  " -u ",
  'cookie:a="b',
  "cookie:",
  "eyJ-",
  "eyJa.",
  "Bearer ",
  "AccountKey=",
  "BEGIN PRIVATE KEY----- ",
];

for (const part of REPEATED) {
  test(`redact() takes linear time for a text that repeats '${part}'`, () => {
    const text = `@ token${part.repeat(LENGTH / part.length)}`;
    assert.ok(redact(`${text} password: 'sesame'`).endsWith(" password: '***'"));
    assert.ok(redact(`${text}<email> a:b@c`).endsWith(" ***@c"));
  });
}

test("a word of ten million characters does not overflow a pattern's stack", () => {
  const word = "x".repeat(10_000_000);
  assert.equal(redact(`password: '${word}'`), "password: '***'");
  assert.equal(redact(`password: 1${word}`), "password: ***");
  assert.equal(redact(`Authorization: ${word}`), "Authorization: ***");
  assert.equal(redact(`Bearer 1${word}`), "Bearer ***");
  assert.equal(redact(`eyJ${word}.a.b`), "eyJ***");
  assert.equal(redact(`BEGIN PRIVATE KEY-----${word}`), "BEGIN PRIVATE KEY-----***");
  assert.equal(maskEncryptedText(`"${word}"`).length, word.length + 2);
});

test("dlq ls, show and groups finish for an error that repeats a://", async () => {
  const shop = await new Shop().fail({ fault: "a://".repeat(LENGTH / 4) });
  for (const command of ["ls", "show", "groups", "ls --json"]) {
    assert.match(assertExitCode(await shop.bq(`dlq ${command} orders.dlq`)).stdout, /a:\/\/a:/);
  }
});
