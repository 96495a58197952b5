/**
 * Chooses the host that `@platformatic/kafka` queries for cluster metadata. The library always uses
 * the first host that accepts a connection, but a frozen node still accepts connections. So hosts
 * that have lost a connection are tried last. A request timeout also counts as a lost connection.
 *
 * @module
 */

interface Address {
  readonly host: string;
  readonly port: number;
}

/** The part of a client that chooses a host. */
export interface HostChooser {
  readonly closed: boolean;
  readonly connections: {
    getFirstAvailable(hosts: Address[], callback: never): unknown;
  };
  on(event: "client:broker:disconnect", listener: (event: { broker: Address }) => void): unknown;
}

/** Sorts hosts by their last lost connection, most recent last. Shared by a transport's clients. */
export class HostOrder {
  /** The value of `#disconnectCount` at each host's last disconnect. A higher value is newer. */
  readonly #lastDisconnect: Map<string, number> = new Map();
  #disconnectCount = 0;

  /** Makes a client try hosts in this order, and records its disconnects. */
  watch(client: HostChooser): void {
    const { connections } = client;
    const getFirstAvailable = connections.getFirstAvailable.bind(connections);
    const rank = (address: Address): number => this.#lastDisconnect.get(addressKey(address)) ?? 0;
    connections.getFirstAvailable = (hosts, callback) =>
      getFirstAvailable(hosts.toSorted((a, b) => rank(a) - rank(b)), callback);
    client.on("client:broker:disconnect", ({ broker }) => {
      if (client.closed) return;
      this.#disconnectCount++;
      this.#lastDisconnect.set(addressKey(broker), this.#disconnectCount);
    });
  }
}

function addressKey({ host, port }: Address): string {
  return `${host}:${port}`;
}
