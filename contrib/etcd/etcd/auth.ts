/**
 * The `Auth` service. The server has tokens instead of users and roles.
 *
 * @module
 */
import { etcdError } from "./errors.ts";
import { type Method, unary } from "./service.ts";
import type { EtcdStore } from "./store.ts";

/** The passwords of clients. */
export interface AuthOptions {
  /**
   * Returns true if a password is valid. Clients can use any user name.
   * Default: clients need no password.
   */
  readonly authenticate?: ((password: string) => boolean) | undefined;
  /**
   * Returns true if the password belongs to an administrator. Only
   * administrators can change the members or the leader, save a snapshot,
   * compute a hash or defragment. Default: all clients can.
   */
  readonly authenticateAdmin?: ((password: string) => boolean) | undefined;
  /** If set, all calls for administrators fail with this message. */
  readonly adminRefusal?: string | undefined;
}

export function authMethods(
  store: EtcdStore,
  options: AuthOptions,
): Readonly<Record<string, Method>> {
  // If only administrators need a password, other clients can log in with any
  // password, and `authorize` checks the password of each protected call.
  const authenticate = options.authenticate ??
    (options.authenticateAdmin && (() => true));
  return {
    Authenticate: {
      ...unary(
        "AuthenticateRequest",
        "AuthenticateResponse",
        ({ name, password }) => {
          if (authenticate === undefined) throw etcdError("noAuthentication");
          if (name === "") throw etcdError("noUserName");
          if (!authenticate(password)) throw etcdError("wrongPassword");
          // The token for later calls is the password itself.
          return { header: store.header(), token: password };
        },
      ),
      isOpen: true,
    },
    AuthStatus: unary("Empty", "AuthStatusResponse", () => ({
      header: store.header(),
      enabled: authenticate !== undefined,
      // etcd counts changes to users and roles here, starting at 1.
      authRevision: 1,
    })),
  };
}
