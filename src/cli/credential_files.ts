/**
 * Applies the kinds of credentials to the text of files.
 *
 * @module
 */
import {
  cleanPair,
  parseCertificates,
  pemOf,
} from "../../transports/node/certificates.ts";
import { cleanValue } from "../codec/kinds/confidential.ts";
import { SECRETS } from "../codec/kinds/secret.ts";
import { TOKENS } from "../codec/kinds/token.ts";

/** Parsers for `ReloadedFiles`. Each throws a `RangeError` with the cause. */
export const CREDENTIAL_FILES = {
  tokens: (text?: string): readonly string[] => cleanValue(TOKENS, text, "it"),
  secrets: (text?: string): readonly string[] =>
    cleanValue(SECRETS, text?.trim(), "it"),
  certificates: (text?: string): string => pemOf(parseCertificates(text, "it")),
  pair: (cert?: string, key?: string): ReturnType<typeof cleanPair> =>
    cleanPair(
      { cert, key },
      { cert: "the certificate file", key: "the key file" },
    ),
};
