/**
 * A proxy that delays both directions. It takes the broker's port and the round trip in milliseconds, prints its own
 * port, and ends with its standard input.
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
