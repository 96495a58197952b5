/**
 * An HTTP proxy in front of an SQS server. It records requests and injects the errors of AWS.
 *
 * @module
 */

import { withHttp } from "../../fixtures/http.ts";
import { absentSqs, ACCOUNT, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, type FixtureOptions, withFixture } from "./fixture.ts";

/** A request to SQS. */
export interface ProxiedRequest {
  readonly action: string;
  readonly headers: Headers;
  readonly input: { readonly Entries: readonly { readonly Id: string }[] };
  /** Sends the request to the server, with some fields replaced, and returns its answer. */
  forward(changed?: object): Promise<Response>;
}

/** Answers in place of the server. Without a response, the proxy forwards the request. */
export type Fault = (
  request: ProxiedRequest,
) => Response | undefined | Promise<Response | undefined>;

/** A running proxy. */
export interface FaultProxy {
  /** The options that lead a transport through it. */
  options: { readonly endpoint: string; readonly prefix: string };
  fault: Fault;
  /** Applies one fault to each of the next requests of an action. */
  next(action: string, ...faults: Fault[]): void;
  /** Returns the requests of an action. */
  of(action: string): ProxiedRequest[];
}

/** Answers with an error of AWS. */
export function awsError(status: number, type: string): Fault {
  return () =>
    Response.json({ __type: `com.amazonaws.sqs#${type}`, message: "injected" }, { status });
}

/** Refuses the first entry of a batch and forwards the others. */
export function refuseFirst(
  Code: string,
  SenderFault: boolean,
  Message: string = "injected",
): Fault {
  return async ({ input: { Entries: [first, ...Entries] }, forward }) => {
    const answer = Entries.length > 0 ? await (await forward({ Entries })).json() : {};
    const Failed = [...answer.Failed ?? [], { Id: first!.Id, Code, SenderFault, Message }];
    return Response.json({ Successful: [], ...answer, Failed });
  };
}

/** Runs a test with a fixture and a proxy to the same server. */
export async function withFaultProxy(
  url: string,
  work: (fixture: Fixture, proxy: FaultProxy) => Promise<void>,
  options?: FixtureOptions,
): Promise<void> {
  const requests: ProxiedRequest[] = [];
  const planned = new Map<string, Fault[]>();
  const proxy: Omit<FaultProxy, "options"> = {
    fault: ({ action, ...rest }) => planned.get(action)?.shift()?.({ action, ...rest }),
    next: (action, ...faults) => planned.set(action, faults),
    of: (action) => requests.filter((request) => request.action === action),
  };
  await withHttp(async (incoming) => {
    const headers = new Headers(incoming.headers);
    headers.delete("content-length");
    const input = await incoming.json();
    const forward = async (changed = {}): Promise<Response> => {
      const body = JSON.stringify({ ...input, ...changed });
      const answer = await fetch(url, { method: "POST", headers, body });
      return new Response(await answer.text(), { status: answer.status });
    };
    const request = {
      action: headers.get("x-amz-target")!.split(".")[1]!,
      headers,
      input,
      forward,
    };
    requests.push(request);
    return await proxy.fault(request) ?? await forward();
  }, (endpoint) => {
    const running = Object.assign(proxy, {
      options: { endpoint, prefix: `${endpoint}/${ACCOUNT}` },
    });
    return withFixture(url, (fixture) => work(fixture, running), options);
  });
}

/** Starts one SQS for a test file. Returns the function that registers a test behind a fault proxy. */
export async function faultTests(): Promise<
  (
    title: string,
    work: (fixture: Fixture, proxy: FaultProxy) => Promise<void>,
    options?: FixtureOptions,
  ) => void
> {
  const ignore = await absentSqs();
  const broker = brokerOfFile(ignore, () => startSqs());
  return (title, work, options) =>
    test(`SQS: ${title}`, () => withFaultProxy(broker().url, work, options), { ignore });
}
