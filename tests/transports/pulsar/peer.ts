/**
 * An independent Pulsar client, with which tests prepare and inspect topics without using the
 * transport. It sends raw frames to the WebSocket service, and calls the admin API.
 *
 * @module
 */

import { eventually } from "../../fixtures/harness.ts";

/** The addresses of a broker. */
export interface PulsarPlace {
  /** The WebSocket service. */
  readonly url: string;
  /** The admin API. */
  readonly adminUrl: string;
  /** The token for the admin API. */
  readonly adminToken?: string;
}

/** A message as the WebSocket service delivers it. */
export interface NativeMessage {
  readonly messageId: string;
  readonly payload: string;
  readonly properties: Readonly<Record<string, string>>;
  readonly redeliveryCount: number;
  readonly key?: string;
}

/** Returns a message's body, with one character per byte. */
export function nativeText({ payload }: NativeMessage): string {
  return atob(payload);
}

/** Encodes text as a frame's Base64 payload. */
export function payload(text: string): string {
  return btoa(text);
}

/**
 * Receives `count` messages as another consumer of the subscription, or rejects after 30 s.
 * Acknowledges the messages unless `settling` is `"look"`.
 */
export function takeFrames(
  { url }: PulsarPlace,
  queue: string,
  count: number = 1,
  settling: "acknowledge" | "look" = "acknowledge",
  token?: string,
): Promise<NativeMessage[]> {
  return new Promise((resolve, reject) => {
    const query = new URLSearchParams({
      subscriptionType: "Shared",
      subscriptionInitialPosition: "Earliest",
      pullMode: "true",
      receiverQueueSize: "0",
      ...(token === undefined ? {} : { token }),
    });
    const socket = new WebSocket(`${url}/ws/v2/consumer/${topicPath(queue)}/babelqueue?${query}`);
    const received: NativeMessage[] = [];
    const timeout = setTimeout(() => socket.close(), 30_000);
    socket.onopen = (): void => {
      socket.send(JSON.stringify({ type: "permit", permitMessages: count }));
    };
    socket.onerror = (): void => reject(new Error(`Cannot receive from '${queue}'`));
    socket.onmessage = ({ data }): void => {
      const message = JSON.parse(data) as NativeMessage;
      received.push(message);
      const { messageId } = message;
      if (settling === "acknowledge") socket.send(JSON.stringify({ messageId }));
      // The service can lose an acknowledgement that comes just before the close.
      if (received.length === count) setTimeout(() => socket.close(), 250);
    };
    socket.onclose = (): void => {
      clearTimeout(timeout);
      if (received.length === count) return resolve(received);
      reject(new Error(`Cannot take ${count} messages of '${queue}': ${received.length} received`));
    };
  });
}

/** Calls the admin API and returns the response body. Rejects on an error status. */
export async function callAdminApi(
  broker: PulsarPlace,
  method: string,
  path: string,
  body?: unknown,
): Promise<string> {
  const answer = await fetch(`${broker.adminUrl}/admin/v2/${path}`, {
    method,
    headers: {
      "content-type": "application/json",
      ...(broker.adminToken && { authorization: `Bearer ${broker.adminToken}` }),
    },
    ...(body === undefined ? {} : { body: JSON.stringify(body) }),
  });
  const text = await answer.text();
  if (!answer.ok) throw new Error(`Cannot ${method} '${path}': ${answer.status} ${text}`);
  return text;
}

/** The path of a queue's topic in the admin API. */
export function topicPath(queue: string): string {
  return `persistent/public/default/${queue}`;
}

/**
 * Returns a subscription's backlog, or undefined if the subscription is missing or the request
 * fails. This costs the broker far less than `size()`.
 */
export async function backlog(
  broker: PulsarPlace,
  queue: string,
  subscription: string = "babelqueue",
): Promise<number | undefined> {
  const path = `${topicPath(queue)}/stats?getPreciseBacklog=true`;
  const stats = await callAdminApi(broker, "GET", path).catch(() => "{}");
  return JSON.parse(stats).subscriptions?.[subscription]?.msgBacklog;
}

/** Sends one frame to a topic as another client would, and waits for its confirmation. */
export function sendFrame(
  broker: PulsarPlace,
  queue: string,
  frame: Readonly<Record<string, unknown>>,
): Promise<void> {
  return new Promise((resolve, reject) => {
    const socket = new WebSocket(`${broker.url}/ws/v2/producer/${topicPath(queue)}`);
    let answer: string | undefined;
    socket.onopen = (): void => socket.send(JSON.stringify(frame));
    socket.onerror = (): void => reject(new Error(`Cannot send to '${queue}'`));
    socket.onmessage = ({ data }): void => {
      answer = data;
      socket.close();
    };
    socket.onclose = (): void => {
      if (answer?.includes('"result":"ok"')) resolve();
      else reject(new Error(`Cannot send to '${queue}': ${answer}`));
    };
  });
}

/** Sends bodies as one batch, as the clients for Java, Go and Node do by default. */
export function sendBatch(
  broker: PulsarPlace,
  queue: string,
  bodies: readonly string[],
): Promise<void> {
  return new Promise((resolve, reject) => {
    const query =
      `batchingEnabled=true&batchingMaxMessages=${bodies.length}&batchingMaxPublishDelay=60000`;
    const socket = new WebSocket(`${broker.url}/ws/v2/producer/${topicPath(queue)}?${query}`);
    const answers: string[] = [];
    socket.onopen = (): void => {
      for (const body of bodies) socket.send(JSON.stringify({ payload: payload(body) }));
    };
    socket.onerror = (): void => reject(new Error(`Cannot send to '${queue}'`));
    socket.onmessage = ({ data }): void => {
      answers.push(JSON.parse(data).result);
      if (answers.length === bodies.length) socket.close();
    };
    socket.onclose = (): void => {
      if (answers.filter((answer) => answer === "ok").length === bodies.length) resolve();
      else reject(new Error(`Cannot send a batch to '${queue}': ${answers}`));
    };
  });
}

/** Makes a topic refuse messages by limiting their size to one byte, or removes that limit. */
export async function failSending(
  broker: PulsarPlace,
  queue: string,
  shouldFail: boolean,
): Promise<void> {
  const path = topicPath(queue);
  const existing = await fetch(`${broker.adminUrl}/admin/v2/${path}/stats`);
  await existing.body?.cancel();
  if (!existing.ok) await callAdminApi(broker, "PUT", path);
  if (shouldFail) await callAdminApi(broker, "POST", `${path}/maxMessageSize`, 1);
  else await callAdminApi(broker, "DELETE", `${path}/maxMessageSize`);
  // The broker applies the policy a moment later. The probe is never due, so no worker receives it.
  const probe = { payload: btoa("xx"), deliverAfterMs: 3_600_000 };
  await eventually(() => sendFrame(broker, queue, probe).then(() => !shouldFail, () => shouldFail));
  if (!shouldFail) {
    await callAdminApi(broker, "POST", `${path}/subscription/babelqueue/skip_all`).catch(() => {});
  }
}
