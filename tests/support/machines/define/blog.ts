/**
 * A blogging service whose ordinary calls touch thousands of rows.
 *
 * @module
 */
import * as z from "zod";
import { defineMachine, Table } from "../../../../mod.ts";

const RANGE = z.tuple([z.int(), z.int()]);
const BY_ARTICLE = z.tuple([z.int(), z.string()]);

export const newBlog = defineMachine({
  state: {
    articles: new Table({
      key: z.int(),
      row: z.object({
        author: z.string(),
        slug: z.string(),
        body: z.string(),
        at: z.date(),
      }),
      indexes: {
        bySlug: { on: ["slug"], unique: true },
        byAuthor: { on: ["author", "at"] },
        byDate: { on: ["at"] },
      },
    }),
    tags: new Table({
      key: BY_ARTICLE,
      row: z.null(),
      indexes: { byTag: { on: [1] } },
    }),
    favourites: new Table({
      key: BY_ARTICLE,
      row: z.null(),
      indexes: { byUser: { on: [1] } },
    }),
    comments: new Table({
      key: RANGE,
      row: z.object({ author: z.string(), body: z.string(), at: z.date() }),
    }),
  },
  commands: {
    write: {
      input: RANGE,
      run({ articles, tags }, [from, to]) {
        for (let id = from; id < to; id++) {
          const body = "x".repeat(1_000);
          articles.set(id, {
            author: "ada",
            slug: `article-${id}`,
            body,
            at: new Date(id),
          });
          for (const tag of ["raft", "deno"]) tags.set([id, tag], null);
        }
      },
    },
    /** Each user of the range likes article 0 and comments on it. */
    react: {
      input: RANGE,
      run({ comments, favourites }, [from, to]) {
        for (let id = from; id < to; id++) {
          const author = `user-${id}`;
          favourites.set([0, author], null);
          comments.set([0, id], {
            author,
            body: "x".repeat(200),
            at: new Date(id),
          });
        }
      },
    },
    deleteUser: {
      input: z.string(),
      run({ articles, comments, favourites, tags }, author) {
        let count = 0;
        for (
          const [id] of articles.index("byAuthor").entries({ prefix: [author] })
        ) {
          count += Number(articles.delete(id));
          for (const table of [comments, favourites, tags]) {
            count += table.deleteRange({ prefix: [id] });
          }
        }
        return count;
      },
    },
  },
  queries: {
    comments: {
      input: z.int(),
      run: ({ comments }, article) =>
        Array.from(
          comments.entries({ prefix: [article] }),
          ([[, id], { at, author, body }]) => ({
            id,
            body,
            createdAt: at,
            updatedAt: at,
            author: { name: author, bio: "", image: null, following: false },
            isEdited: false,
          }),
        ),
    },
  },
});
