/** What a transport with `tls` needs besides: a secret, but only on Deno. */
export const SECRET_FOR_TLS: { readonly secret?: string } = "Deno" in globalThis
  ? { secret: "the secret that TLS needs on Deno" }
  : {};
