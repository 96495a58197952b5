/**
 * Tests connections to a frozen, silent or wrong server (`connection.ts` and `errors.ts` in
 * `transports/rabbitmq/`). No socket may keep the process alive after `close()`, and a failed
 * _dial_ (an attempt to connect and log in) must explain its cause.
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

const RUNTIME_ARGS: Readonly<Record<Platform, readonly string[]>> = {
  deno: ["run", "--no-prompt", "--allow-net", "--allow-read"],
  bun: ["run"],
  node: [],
};

/** Publishes two messages, waits until it loses a connection, and then calls `close()`. */
const PROGRAM = "tests/transports/rabbitmq/programs/lost.ts";
const PROGRAM_MODES = [
  { mode: "publish", what: "a publisher" },
  { mode: "work", what: "a worker" },
  { mode: "later", what: "a publisher that is already redialling" },
];

for (const platform of testedPlatforms(PLATFORMS)) {
  for (const { mode, what } of PROGRAM_MODES) {
    test(
      `on ${platform}, ${what} exits after close() while its broker is frozen`,
      () =>
        withFixture(broker(), async ({ admin, queue, url }) => {
          await admin.declare(queue);
          await admin.declare(`${queue}.work`);
          const args = [...RUNTIME_ARGS[platform], PROGRAM, url, queue, mode];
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
            const result = await running;
            const output = `${result.stdout}${result.stderr}`;
            assert.equal(result.timedOut, false, `still running: ${output}`);
            assert.equal(result.stdout.trim(), "closed in time", output);
          } finally {
            await broker().resume();
          }
        }),
      { ignore: ignore || isPlatformMissing(platform), timeoutMs: 120_000 },
    );
  }
}

/** Starts a TCP server that stays silent, unless `onConnection` writes to the socket. */
async function startServer(
  onConnection: (socket: Socket) => void = () => {},
): Promise<{ port: number; sockets: Set<Socket>; close(): Promise<void> }> {
  const sockets: Set<Socket> = new Set();
  const server: Server = createServer((socket) => {
    sockets.add(socket);
    socket.on("error", () => {});
    socket.on("close", () => sockets.delete(socket));
    socket.on("error", () => {});
    // A socket that is not read does not notice that its peer has closed.
    socket.resume();
    onConnection(socket);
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
  test(`an unanswered ${scheme} dial times out and is retried, and close() leaves no socket open`, async () => {
    const server = await startServer();
    try {
      const url = `${scheme}://127.0.0.1:${server.port}`;
      const bq = new BabelQueue(rabbitmq({ url, connectTimeoutMs: 300 }), { onEvent: () => {} });
      const connecting = bq.connect();
      connecting.catch(() => {});
      // Each dial opens a new socket.
      const dialledSockets = new Set<Socket>();
      await eventually(() => {
        for (const socket of server.sockets) dialledSockets.add(socket);
        return dialledSockets.size >= 3;
      }, { timeoutMs: 30_000 });

      const closeMs = await runningMs(() => bq.close());
      // The limit is only a margin for a slow machine.
      assert.ok(closeMs < 5_000, `close() took ${closeMs} ms`);
      await assert.rejects(connecting);
      await eventually(() => server.sockets.size === 0, { timeoutMs: 10_000 });
    } finally {
      await server.close();
    }
  });
}

const SLOW_FRAME_CASES = [
  {
    // The header consists of 0x01 bytes too, so it announces 16 MiB, which amqplib may refuse.
    result: "times out or is refused",
    what: "a huge frame",
    header: [],
    expected: /no answer from 127\.0\.0\.1|does not speak AMQP/,
  },
  {
    // A method frame on channel 0, with 0x0f00 bytes of payload.
    result: "times out",
    what: "a frame of a valid size",
    header: [1, 0, 0, 0, 0, 0x0f, 0],
    expected: /no answer from 127\.0\.0\.1/,
  },
];

for (const { result, what, header, expected } of SLOW_FRAME_CASES) {
  test(`a dial ${result} if the server keeps sending single bytes of ${what}`, async () => {
    const server = await startServer((socket) => {
      const unsent: number[] = [...header];
      const timer = setInterval(() => socket.write(Uint8Array.of(unsent.shift() ?? 0x01)), 50);
      socket.on("close", () => clearInterval(timer));
    });
    try {
      const transport = rabbitmq({ url: `amqp://127.0.0.1:${server.port}`, connectTimeoutMs: 500 });
      const bq = await afterFailedDial(transport);
      const publishing = bq.publish(SAMPLE_URN, {}, { timeoutMs: 2_000 });
      await assert.rejects(publishing, expected);
      await bq.close();
    } finally {
      await server.close();
    }
  });
}

test("publish() to a wrong port reports that the server does not speak AMQP, or that no server is listening", async () => {
  const http = await startServer((socket) => {
    socket.once("data", () => socket.end("HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n"));
  });
  const redis = await startServer((socket) => {
    socket.once("data", () => socket.end("-ERR unknown command 'AMQP'\r\n"));
  });
  const dropping = await startServer((socket) => void socket.once("data", () => socket.end()));
  const stopped = await startServer();
  await stopped.close();
  try {
    const notAmqp = /the server at 127\.0\.0\.1:\d+ does not speak AMQP 0-9-1/;
    const cases = [
      { what: "an HTTP server", port: http.port, expected: notAmqp },
      { what: "a Redis server", port: redis.port, expected: notAmqp },
      { what: "a server that hangs up", port: dropping.port, expected: /AMQP 0-9-1/ },
      {
        what: "a closed port",
        port: stopped.port,
        expected: /no server is listening at that address: check the host and port/,
      },
    ];
    for (const { what, port, expected } of cases) {
      const bq = await afterFailedDial(rabbitmq(`amqp://127.0.0.1:${port}`));
      await assert.rejects(bq.publish(SAMPLE_URN, {}, { timeoutMs: 1_500 }), (error) => {
        const text = `${(error as Error).message} ${(error as Error).cause}`;
        assert.match(text, expected, `${what}: ${text}`);
        return true;
      });
      await bq.close();
    }
  } finally {
    for (const server of [http, redis, dropping]) await server.close();
  }
});

test(
  "connect() rejects with a fatal error and advice for a wrong password, or an unknown or forbidden virtual host",
  () =>
    withFixture(broker(), async ({ url }) => {
      // A new user has access to no virtual host.
      await broker().ctl("add_user", "outsider", "secret");
      const cases = [
        {
          what: "a wrong password",
          wrongUrl: url.replace("guest:guest", "guest:wrong"),
          expected: /set the user and password in the URL/,
        },
        {
          what: "an unknown virtual host",
          wrongUrl: `${url}/nowhere`,
          expected: /vhost '?nowhere'? not found.*the URL's path names the virtual host/,
        },
        {
          what: "a forbidden virtual host",
          wrongUrl: url.replace("guest:guest", "outsider:secret"),
          expected: /grant the user access to the virtual host/,
        },
      ];
      for (const { what, wrongUrl, expected } of cases) {
        const bq = new BabelQueue(rabbitmq(wrongUrl), { onEvent: () => {} });
        await assert.rejects(bq.connect(), (error) => {
          assert.ok(error instanceof ConnectionError && error.fatal, `${what}: ${error}`);
          assert.match(error.message, expected);
          return true;
        }, `connect() accepted ${what}`);
        await bq.close();
      }
    }),
  { ignore },
);
