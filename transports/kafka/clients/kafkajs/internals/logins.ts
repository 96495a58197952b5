/**
 * Adds a hook around each SASL login of kafkajs.
 *
 * @module
 */

type Provider = (socket: unknown) => { authenticate(): Promise<void> };

/**
 * Runs each login through `logIn`. kafkajs has no hook for that. It stores the provider of its mechanism in the
 * option `sasl`, and that provider reads user and password from there.
 */
export function aroundLogins(
  sasl: object,
  logIn: (authenticate: () => Promise<void>) => Promise<void>,
): void {
  let provider: Provider | undefined;
  const around: Provider = (socket) => ({
    authenticate: () => logIn(() => provider!(socket).authenticate()),
  });
  Object.defineProperty(sasl, "authenticationProvider", {
    get: () => provider && around,
    set: (given: Provider) => void (provider = given),
  });
}
