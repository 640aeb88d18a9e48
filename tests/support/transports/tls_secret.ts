/** What a transport with `tls` needs besides: a secret on Deno, or else trust in the whole CA. */
export const SECRET_FOR_TLS: { secret: string } | { insecure: true } =
  "Deno" in globalThis
    ? { secret: "the secret that TLS needs on Deno" }
    : { insecure: true };
