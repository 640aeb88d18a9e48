/**
 * Groups with names, which a program creates and deletes while it runs. The list
 * of the groups is replicated, and every host follows it. See
 * {@linkcode startCatalog} for an example.
 *
 * @module
 */
export { startCatalog } from "./catalog.ts";
export type {
  Catalog,
  CatalogChangeOptions,
  CatalogOptions,
  CatalogProblem,
  CreateGroupOptions,
  DeleteGroupOptions,
  NamedGroupOptions,
  StartedGroup,
} from "./types.ts";
