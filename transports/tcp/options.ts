/**
 * The options of a `TcpTransport`.
 *
 * @module
 */
import * as z from "zod/mini";
import type { OptionShape } from "../../src/codec/options.ts";
import { LINK_OPTIONS, type LinkOptions } from "../link/options.ts";
import type { ExposureOptions } from "../node/exposure.ts";
import { MEMBER_NAMES } from "../node/member_names.ts";
import type { TlsOptions } from "../node/tls.ts";

export const TCP_OPTIONS = z.strictObject(
  {
    ...LINK_OPTIONS,
    insecure: z._default(z.boolean(), false),
    // `TlsSource` checks the credentials, and never shows the key in a message.
    tls: z.optional(z.custom<TlsOptions["tls"]>()),
    memberNames: MEMBER_NAMES,
  } satisfies OptionShape<LinkOptions & TlsOptions & ExposureOptions>,
);
