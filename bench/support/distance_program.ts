/**
 * The proxy process that `distance.ts` starts. Its arguments are the broker's port and a round-trip
 * time in milliseconds, and it delays each direction by half that time. It prints its own port, and
 * exits when its standard input closes.
 *
 * @module
 */

import process from "node:process";
import { startProxy } from "../../tests/fixtures/brokers/proxy.ts";

const [port, roundTripMs] = process.argv.slice(2).map(Number) as [number, number];
const proxy = await startProxy(port);
proxy.delay(roundTripMs / 2, roundTripMs / 2);
console.log(String(proxy.port));
process.stdin.on("end", () => process.exit(0)).resume();
