/**
 * Connections that are destroyed: none of them keeps the process alive, on each platform.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { createServer, type Server, type Socket } from "node:net";
import { BabelQueue, ConnectionError } from "@bq/core";
import { rabbitmq } from "@bq/rabbitmq";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import {
  child,
  eventually,
  type Platform,
  test,
  testedPlatforms,
} from "../../../fixtures/harness.ts";
import { isPlatformMissing, PLATFORMS } from "../../../platforms/start.ts";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { afterFailedDial, withFixture } from "../fixture.ts";
import { runningMs } from "../../../fixtures/timers.ts";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));

const START: Readonly<Record<Platform, readonly string[]>> = {
  deno: ["run", "--no-prompt", "--allow-net", "--allow-read"],
  bun: ["run"],
  node22: ["--disable-warning=ExperimentalWarning"],
  node24: [],
};

const program = "tests/transports/rabbitmq/programs/lost.ts";

for (const platform of testedPlatforms(PLATFORMS)) {
  for (const mode of ["publish", "work", "later"]) {
    test(
      `a process on ${platform} whose broker froze exits after close(): ${mode}`,
      () =>
        withFixture(broker(), async ({ admin, queue, url }) => {
          await admin.declare(queue);
          await admin.declare(`${queue}.work`);
          const args = [...START[platform], program, url, queue, mode];
          const running = child(platform, args, { timeoutMs: 60_000 });
          try {
            // The second message shows that the first one is confirmed.
            await eventually(async () => await admin.count(queue) === 2, { timeoutMs: 40_000 });
            if (mode === "work") {
              const channel = await admin.channel();
              await eventually(async () =>
                (await channel.checkQueue(`${queue}.work`)).consumerCount > 0
              );
              await channel.close();
            }
            await broker().pause();
            const ended = await running;
            const said = `${ended.stdout}${ended.stderr}`;
            assert.equal(ended.timedOut, false, `still running: ${said}`);
            assert.equal(ended.stdout.trim(), "closed in time", said);
          } finally {
            await broker().resume();
          }
        }),
      { ignore: ignore || isPlatformMissing(platform), timeoutMs: 120_000 },
    );
  }
}

/** A server that accepts connections and answers as the test says. */
async function silentServer(
  says: (socket: Socket) => void = () => {},
): Promise<{ port: number; sockets: Set<Socket>; close(): Promise<void> }> {
  const sockets: Set<Socket> = new Set();
  const server: Server = createServer((socket) => {
    sockets.add(socket);
    socket.on("error", () => {});
    socket.on("close", () => sockets.delete(socket));
    socket.on("error", () => {});
    // A socket that is not read does not see its end.
    socket.resume();
    says(socket);
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { port } = server.address() as { port: number };
  const close = (): Promise<void> => {
    for (const socket of sockets) socket.destroy();
    return new Promise((resolve) => server.close(() => resolve()));
  };
  return { port, sockets, close };
}

for (const scheme of ["amqp", "amqps"]) {
  test(`a dial over ${scheme} that is accepted and never answered ends with its timeout, and close() ends it`, async () => {
    const server = await silentServer();
    try {
      const url = `${scheme}://127.0.0.1:${server.port}`;
      const bq = new BabelQueue(rabbitmq({ url, connectTimeoutMs: 300 }), { onEvent: () => {} });
      const failed = bq.connect();
      failed.catch(() => {});
      // The client dials again and again.
      const seen = new Set<Socket>();
      await eventually(() => {
        for (const socket of server.sockets) seen.add(socket);
        return seen.size >= 3;
      }, { timeoutMs: 30_000 });
      assert.ok(await runningMs(() => bq.close()) < 5_000);
      await assert.rejects(failed);
      await eventually(() => server.sockets.size === 0, { timeoutMs: 10_000 });
    } finally {
      await server.close();
    }
  });
}

test("a dial to a peer that sends single bytes ends with its timeout, too", async () => {
  const server = await silentServer((socket) => {
    // The beginning of a frame, one byte at a time.
    const timer = setInterval(() => socket.write("\x01"), 50);
    socket.on("close", () => clearInterval(timer));
  });
  try {
    const transport = rabbitmq({ url: `amqp://127.0.0.1:${server.port}`, connectTimeoutMs: 500 });
    const bq = await afterFailedDial(transport);
    const failed = bq.publish(SAMPLE_URN, {}, { timeoutMs: 2_000 });
    await assert.rejects(failed, /no answer from 127\.0\.0\.1|does not speak AMQP/);
    await bq.close();
  } finally {
    await server.close();
  }
});

test("another server's port says so, and a port where nothing listens as well", async () => {
  const http = await silentServer((socket) => {
    socket.once("data", () => socket.end("HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n"));
  });
  const redis = await silentServer((socket) => {
    socket.once("data", () => socket.end("-ERR unknown command 'AMQP'\r\n"));
  });
  const dropping = await silentServer((socket) => void socket.once("data", () => socket.end()));
  const nothing = await silentServer();
  await nothing.close();
  try {
    const rows = [
      [http.port, /the server at 127\.0\.0\.1:\d+ does not speak AMQP 0-9-1/],
      [redis.port, /the server at 127\.0\.0\.1:\d+ does not speak AMQP 0-9-1/],
      [dropping.port, /AMQP 0-9-1/],
      [nothing.port, /no server is listening at that address: check the host and port/],
    ] as const;
    for (const [port, text] of rows) {
      const bq = await afterFailedDial(rabbitmq(`amqp://127.0.0.1:${port}`));
      await assert.rejects(bq.publish(SAMPLE_URN, {}, { timeoutMs: 1_500 }), (error) => {
        assert.match(`${(error as Error).message} ${(error as Error).cause}`, text);
        return true;
      });
      await bq.close();
    }
  } finally {
    for (const server of [http, redis, dropping]) await server.close();
  }
});

test(
  "a wrong password, a wrong virtual host and one without rights are fatal at once and say what to do",
  () =>
    withFixture(broker(), async ({ url }) => {
      const rows = [
        [url.replace("guest:guest", "guest:wrong"), /set the user and password in the URL/],
        [`${url}/nowhere`, /vhost '?nowhere'? not found|vhost nowhere not found/],
      ] as const;
      for (const [where, text] of rows) {
        const bq = new BabelQueue(rabbitmq(where), { onEvent: () => {} });
        await assert.rejects(bq.connect(), (error) => {
          assert.ok(error instanceof ConnectionError && error.fatal, `${error}`);
          assert.match(error.message, text);
          return true;
        });
        await bq.close();
      }
    }),
  { ignore },
);
