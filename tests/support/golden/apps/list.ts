/**
 * All apps. This module needs Deno, because it loads miniflare.
 *
 * @module
 */
import type { App } from "./app.ts";
import { DATABASES } from "./databases.ts";
import { OBJECTS } from "./objects.ts";
import { WORKERS } from "./workers.ts";

export const ALL_APPS: readonly App[] = [...DATABASES, WORKERS, OBJECTS];
