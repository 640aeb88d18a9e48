/**
 * The routes of the admin app, from the OpenAPI document.
 *
 * @module
 */
import * as z from "zod";
import { GROUP_PARAMETER } from "../../src/admin/routes/member_routes.ts";
import { code, codeList, table } from "./markdown.ts";

const BODY = z.object({
  content: z.record(
    z.string(),
    z.object({
      schema: z.object({ properties: z.looseObject({}).optional() }).optional(),
    }),
  ).optional(),
});

const OPERATION = z.object({
  summary: z.string(),
  "x-access": z.string(),
  parameters: z.array(z.object({ name: z.string(), in: z.string() }))
    .default([]),
  requestBody: BODY.optional(),
});

const DOCUMENT = z.object({ paths: z.record(z.string(), z.looseObject({})) });
const GROUP_PREFIX = `/groups/{${GROUP_PARAMETER}}`;

type Route = z.output<typeof OPERATION> & { readonly title: string };

export function adminRoutes(document: unknown): string {
  const rows = routesOf(document).map((route) => [
    route.title,
    route["x-access"],
    describe(route),
  ]);
  return table(["Route", "Access", "Description"], rows);
}

function routesOf(document: unknown): Route[] {
  const { paths } = DOCUMENT.parse(document);
  return Object.entries(paths)
    .filter(([path]) => !path.startsWith(GROUP_PREFIX))
    .flatMap(([path, { parameters: _, ...methods }]) =>
      Object.entries(methods).map(([method, operation]) => {
        const isPerGroup = GROUP_PREFIX + path in paths;
        const title = code(`${method.toUpperCase()} ${path}`) +
          (isPerGroup ? "†" : "");
        return { ...OPERATION.parse(operation), title };
      })
    );
}

function describe(route: Route): string {
  const { parameters, requestBody, summary } = route;
  const parts = {
    Query: parameters.filter((it) => it.in === "query").map((it) => it.name),
    Body: fieldsOf(requestBody),
  };
  const lines = Object.entries(parts).filter(([, names]) => names.length > 0)
    .map(([part, names]) => `${part}: ${codeList(names)}`);
  return [`${summary}.`, ...lines].join("<br>");
}

function fieldsOf(body: z.output<typeof BODY> | undefined): string[] {
  const schema = body?.content?.["application/json"]?.schema;
  return Object.keys(schema?.properties ?? {});
}
