/** Looks for a misplaced credential in everything that the failure prints. */
import { describe } from "node:test";
import {
  damaged,
  hides,
  KEY,
  SECRET,
  URLS,
} from "../../../../../tests/support/member/leak_checks.ts";
import { SETTINGS } from "../../../config/settings.ts";
import { readSettings } from "../../../config/sources.ts";
import { readCredentials } from "../../../server/credentials.ts";

describe("A credential appears in no error or cause of", () => {
  hides("the server's credential files", [
    { "token-file": SECRET },
    { "token-file": damaged },
    { "secret-file": SECRET },
    { "secret-file": damaged },
    { "tls-cert": damaged, "tls-key": KEY },
    { "tls-cert": damaged, "tls-key": damaged },
  ], (files) => readCredentials(files, () => {}));

  hides("the server's settings", [
    { BALSA_CONFIG: damaged },
    ...URLS.map((url) => ({ BALSA_MEMBERS: url })),
  ], (env) => readSettings(SETTINGS, { env, flags: new Map() }));
});
