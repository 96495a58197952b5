/**
 * Tests `transports/sqs/fetch/sigv4.ts` against AWS's published Signature Version 4 test suite, and
 * against the AWS SDK.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { SendMessageBatchCommand, SQSClient } from "@aws-sdk/client-sqs";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { signRequest } from "../../../transports/sqs/fetch/sigv4.ts";

/** The example credentials from the published test suite. */
const CREDENTIALS = {
  accessKeyId: "AKIDEXAMPLE",
  secretAccessKey: "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY",
};
const SCOPE = { region: "us-east-1", service: "service", nowMs: Date.UTC(2015, 7, 30, 12, 36) };
const TOKEN =
  "AQoDYXdzEPT//////////wEXAMPLEtc764bNrC9SAPBSM22wDOk4x4HIZ8j4FZTwdQWLWsKWHGBuFqwAeMicRXmxfpSPfIeo" +
  "IYRqTflfKD8YUuwthAx7mSEI/qkPpKPi/kMcGdQrmGdeehM4IC1NtBmUpp2wUE8phUZampKsburEDy0KPkyQDYwT7WZ0wq5VS" +
  "XDvp75YU9HFvlRd8Tx6q6fE8YQcHNVXAkiY9q6d+xo0rKwT38xVqr7ZD0u0iPPkUL64lIZbqBAz+scqKmlzm8FDrypNC9Yjc8" +
  "fPOLn9FX9KSYvKTr4rvx3iSIlTJabIQwj2ICCR/oLxBA==";

interface Vector {
  readonly name: string;
  readonly method: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: string;
  readonly sessionToken?: string;
  readonly signedHeaders: string;
  readonly signature: string;
}

/** The published vectors that resemble an SQS request, which has no query string. */
const VECTORS: readonly Vector[] = [
  {
    name: "get-vanilla",
    method: "GET",
    signedHeaders: "host;x-amz-date",
    signature: "5fa00fa31553b73ebf1942676e86291e8372ff2a2260956d9b8aae1d763fbf31",
  },
  {
    name: "post-vanilla",
    method: "POST",
    signedHeaders: "host;x-amz-date",
    signature: "5da7c1a2acd57cee7505fc6676e4e544621c30862966e37dddb68e92efbe5d6b",
  },
  {
    name: "post-header-key-sort",
    method: "POST",
    headers: { "My-Header1": "value1" },
    signedHeaders: "host;my-header1;x-amz-date",
    signature: "c5410059b04c1ee005303aed430f6e6645f61f4dc9e1461ec8f8916fdf18852c",
  },
  {
    name: "post-header-value-case",
    method: "POST",
    headers: { "My-Header1": "VALUE1" },
    signedHeaders: "host;my-header1;x-amz-date",
    signature: "cdbc9802e29d2942e5e10b5bccfdd67c5f22c7c4e8ae67b53629efa58b974b7d",
  },
  {
    name: "get-header-value-trim",
    method: "GET",
    headers: { "My-Header1": " value1", "My-Header2": ' "a   b   c"' },
    signedHeaders: "host;my-header1;my-header2;x-amz-date",
    signature: "acc3ed3afb60bb290fc8d2dd0098b9911fcaa05412b367055dee359757a9c736",
  },
  {
    name: "post-x-www-form-urlencoded",
    method: "POST",
    headers: { "Content-Type": "application/x-www-form-urlencoded" },
    body: "Param1=value1",
    signedHeaders: "content-type;host;x-amz-date",
    signature: "ff11897932ad3f4e8b18135d722051e5ac45fc38421b1da7b9d196a0fe09473a",
  },
  {
    name: "post-sts-header-before",
    method: "POST",
    sessionToken: TOKEN,
    signedHeaders: "host;x-amz-date;x-amz-security-token",
    signature: "85d96828115b5dc0cfc3bd16ad9e210dd772bbebba041836c64533a82be05ead",
  },
];

for (
  const { name, method, headers = {}, body = "", sessionToken, signedHeaders, signature } of VECTORS
) {
  test(`signRequest() produces the published signature for ${name}`, async () => {
    const request = {
      method,
      url: new URL("https://example.amazonaws.com/"),
      headers,
      body: bytes(body).slice(),
    };
    const credentials = { ...CREDENTIALS, ...(sessionToken === undefined ? {} : { sessionToken }) };
    const { authorization } = await signRequest(request, credentials, SCOPE);
    assert.equal(
      authorization,
      "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/us-east-1/service/aws4_request, " +
        `SignedHeaders=${signedHeaders}, Signature=${signature}`,
    );
  });
}

test("signRequest() produces the same signature as the AWS SDK for the same request", async () => {
  // Capture the SDK's signed request without sending it.
  let sdkRequest:
    | { headers: Record<string, string>; body: Uint8Array<ArrayBuffer>; hostname: string }
    | undefined;
  const credentials = { ...CREDENTIALS, sessionToken: TOKEN };
  const client = new SQSClient({
    region: "eu-central-1",
    credentials,
    maxAttempts: 1,
    defaultUserAgentProvider: () => Promise.resolve([["test"]]),
    requestHandler: {
      handle(request: unknown) {
        sdkRequest = request as typeof sdkRequest;
        throw new Error("seen");
      },
    } as never,
  });
  const Entries = [{ Id: "0", MessageBody: "žluťoučký {}" }];
  const QueueUrl = "https://sqs.eu-central-1.amazonaws.com/000000000000/orders";
  await assert.rejects(client.send(new SendMessageBatchCommand({ QueueUrl, Entries })), /seen/);

  // Sign the same headers and body with the same timestamp.
  const sdkHeaders = Object.fromEntries(
    Object.entries(sdkRequest!.headers).map(([name, value]) => [name.toLowerCase(), value]),
  );
  const signedHeaders = /SignedHeaders=([^,]+)/.exec(sdkHeaders["authorization"]!)![1]!.split(";");
  const addedBySigner = new Set(["host", "x-amz-date", "x-amz-security-token"]);
  const headers = Object.fromEntries(
    signedHeaders.filter((name) => !addedBySigner.has(name))
      .map((name) => [name, sdkHeaders[name]!]),
  );
  const signedAt = sdkHeaders["x-amz-date"]!.replace(
    /^(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)Z$/,
    "$1-$2-$3T$4:$5:$6Z",
  );
  const request = {
    method: "POST",
    url: new URL(`https://${sdkRequest!.hostname}/`),
    headers,
    body: new Uint8Array(sdkRequest!.body),
  };
  const scope = { region: "eu-central-1", service: "sqs", nowMs: Date.parse(signedAt) };
  const { authorization } = await signRequest(request, credentials, scope);
  assert.equal(authorization, sdkHeaders["authorization"]);
});
