// tools/site/build.ts copies this project to dist, and adds the pages and
// site.json.
import { slug } from "github-slugger";
import { defineConfig } from "vitepress";
import site from "../site.json" with { type: "json" };

const { base, nav, repository, sidebar } = site;

/** Skips syntax highlighting, which is slow and of no use to the index. */
function renderForSearch(source, env, markdown) {
  const { highlight } = markdown.options;
  const html = markdown.set({ highlight: null }).render(source, env);
  markdown.set({ highlight });
  return env.frontmatter?.search === false ? "" : html;
}

export default defineConfig({
  title: "Balsa",
  description: "Raft consensus as a TypeScript library for Deno, Bun and Node",
  base,
  head: [["link", { rel: "icon", href: `${base}logo.svg` }]],
  // The finished site is checked instead, with its anchors and API pages.
  ignoreDeadLinks: true,
  metaChunk: true,
  markdown: {
    theme: { light: "github-light", dark: "github-dark-default" },
    // The pages are also read on GitHub, so they use its anchors and syntax.
    anchor: { slugify: slug },
    attrs: { disable: true },
    config(markdown) {
      // Vue would evaluate `{{ … }}` in inline code.
      const { rules } = markdown.renderer;
      const render = rules.code_inline;
      rules.code_inline = (...args) =>
        render(...args).replace("<code", "<code v-pre");
    },
  },
  themeConfig: {
    logo: "/logo.svg",
    nav,
    sidebar,
    outline: [2, 3],
    search: {
      provider: "local",
      options: {
        detailedView: true,
        _render: renderForSearch,
        miniSearch: { searchOptions: { combineWith: "AND" } },
      },
    },
    socialLinks: repository ? [{ icon: "github", link: repository }] : [],
    footer: { message: "Released under the MIT License." },
  },
});
