/**
 * Wraps each SASL login of kafkajs, so that `../own_client.ts` can supply fresh credentials first.
 *
 * @module
 */

type AuthenticationProvider = (socket: unknown) => { authenticate(): Promise<void> };

/**
 * Runs each login through `logIn`. kafkajs has no hook for this. But at the first login it assigns
 * its built-in provider to `sasl.authenticationProvider`, so an accessor can capture and wrap it.
 * The provider reads the user and password from `sasl`.
 */
export function wrapLogins(
  sasl: object,
  logIn: (authenticate: () => Promise<void>) => Promise<void>,
): void {
  let builtInProvider: AuthenticationProvider | undefined;
  const wrappedProvider: AuthenticationProvider = (socket) => ({
    authenticate: () => logIn(() => builtInProvider!(socket).authenticate()),
  });
  Object.defineProperty(sasl, "authenticationProvider", {
    // Stays undefined until kafkajs assigns its provider, which it does only if none is set.
    get: () => builtInProvider && wrappedProvider,
    set: (provider: AuthenticationProvider) => void (builtInProvider = provider),
  });
}
