/**
 * An HTTP proxy in front of an SQS server, which records requests and injects AWS errors.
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
  /** Sends the request to the server, with some fields replaced, and returns its response. */
  forward(changed?: object): Promise<Response>;
}

/** Responds in place of the server. If it returns undefined, the proxy forwards the request. */
export type Fault = (
  request: ProxiedRequest,
) => Response | undefined | Promise<Response | undefined>;

/** A running proxy. */
export interface FaultProxy {
  /** The transport options that route requests through the proxy. */
  options: { readonly endpoint: string; readonly prefix: string };
  /** Runs for every request. Replacing it disables `next`. */
  fault: Fault;
  /** Applies the faults in order to an action's next requests. Replaces its unused faults. */
  next(action: string, ...faults: Fault[]): void;
  /** Returns an action's requests so far, in order. */
  of(action: string): ProxiedRequest[];
}

/** Responds with an AWS error, without forwarding the request. */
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
    const response = Entries.length > 0 ? await (await forward({ Entries })).json() : {};
    const Failed = [...response.Failed ?? [], { Id: first!.Id, Code, SenderFault, Message }];
    return Response.json({ Successful: [], ...response, Failed });
  };
}

/** Runs a test with a fixture and a proxy to the same server. */
export async function withFaultProxy(
  url: string,
  work: (fixture: Fixture, proxy: FaultProxy) => Promise<void>,
  options?: FixtureOptions,
): Promise<void> {
  const requests: ProxiedRequest[] = [];
  const faultsByAction = new Map<string, Fault[]>();
  const proxy: Omit<FaultProxy, "options"> = {
    fault: ({ action, ...rest }) => faultsByAction.get(action)?.shift()?.({ action, ...rest }),
    next: (action, ...faults) => faultsByAction.set(action, faults),
    of: (action) => requests.filter((request) => request.action === action),
  };
  await withHttp(async (incoming) => {
    const headers = new Headers(incoming.headers);
    headers.delete("content-length");
    const input = await incoming.json();
    const forward = async (changed = {}): Promise<Response> => {
      const body = JSON.stringify({ ...input, ...changed });
      const response = await fetch(url, { method: "POST", headers, body });
      return new Response(await response.text(), { status: response.status });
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

/** Starts an SQS server for a file. Returns a function that registers a test with a proxy. */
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
