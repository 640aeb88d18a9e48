/**
 * Gives servers IP addresses of their own, even on systems such as macOS, whose
 * loopback interface has only 127.0.0.1. Connections are real, but go to another
 * destination, as behind a NAT.
 *
 * @module
 */
import { Socket, type TcpSocketConnectOpts } from "node:net";

/**
 * Redirects every outgoing connection to the port of 127.0.0.1 that `translate`
 * returns for its destination.
 *
 * @returns A function that ends the redirection.
 */
export function translateAddresses(
  translate: (address: string) => number,
): () => void {
  const { connect } = Socket.prototype;
  const redirect = (options: TcpSocketConnectOpts) => ({
    ...options,
    host: "127.0.0.1",
    port: translate(`${options.host}:${options.port}`),
  });
  Socket.prototype.connect = function (this: Socket, ...args: unknown[]) {
    // `net.connect` passes its arguments as one array.
    const [options, ...rest] = args.flat();
    const redirected = redirect(options as TcpSocketConnectOpts);
    return Reflect.apply(connect, this, [redirected, ...rest]);
  };

  const deno = Reflect.get(globalThis, "Deno") ?? {};
  const denoConnect = deno.connect;
  Reflect.set(deno, "connect", (options: Deno.ConnectOptions) =>
    denoConnect({
      ...options,
      hostname: "127.0.0.1",
      port: translate(`${options.hostname}:${options.port}`),
    }));

  return () => {
    Socket.prototype.connect = connect;
    deno.connect = denoConnect;
  };
}
