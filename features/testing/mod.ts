/**
 * Tools for testing an application or a transport: a fake clock, an event recorder, `inject` for
 * raw bytes, `drain` to run handlers and rethrow their errors, and the test suite for transports.
 *
 * @module
 */

export { type FakeClock, fakeClock } from "./fake_clock.ts";
export {
  type EventOf,
  type EventType,
  type Recorder,
  recorder,
  type WaitForOptions,
} from "./recorder.ts";
export { inject, type InjectOptions } from "./inject.ts";
export { drain, type DrainOptions } from "./drain.ts";
export {
  type HarnessTransportOptions,
  type SuiteFeatures,
  type TestFunction,
  testTransport,
  type TransportHarness,
} from "./suite/test_transport.ts";
