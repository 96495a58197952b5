/**
 * Tests what the probes' server (`features/process/probe_server.ts`) says about its address. It
 * uses a fake `node:http`, because a machine may have no forbidden port and no IPv6.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { ProbeServer } from "../../../features/process/probe_server.ts";
import { test } from "../../fixtures/harness.ts";
import { withFakeProcess } from "./fake_process.ts";

const CHOSEN_PORT = 9464;

/** Returns a `node:http` whose server listens on `CHOSEN_PORT`, or fails with `error`. */
function fakeHttp(error?: Error): object {
  const server: EventEmitter = Object.assign(new EventEmitter(), {
    listen: (_: object, onListening: () => void) =>
      error ? server.emit("error", error) : onListening(),
    address: () => ({ port: CHOSEN_PORT }),
  });
  return { createServer: () => server };
}

for (
  const { code, message } of [
    { code: "EADDRINUSE", message: /port 80: it is already in use/ },
    { code: "EACCES", message: /port 80: the system's reason/ },
  ]
) {
  test(`listen() names the port and the reason if it fails with ${code}`, () =>
    withFakeProcess(async ({ modules }) => {
      const cause = Object.assign(new Error("the system's reason"), { code });
      modules["node:http"] = fakeHttp(cause);

      const listening = new ProbeServer().listen(80, undefined);

      await assert.rejects(listening, { code: "invalid_option", message, cause });
    }));
}

for (
  const { what, host, url } of [
    { what: "no host", host: undefined, url: `http://localhost:${CHOSEN_PORT}` },
    { what: "an IPv6 host", host: "::1", url: `http://[::1]:${CHOSEN_PORT}` },
  ]
) {
  test(`listen() returns a valid URL for ${what}`, () =>
    withFakeProcess(async ({ modules }) => {
      modules["node:http"] = fakeHttp();

      assert.equal(await new ProbeServer().listen(0, host), url);
    }));
}
