/** Runs the commands of the README, and those of the recipes in `deploy`. */
import {
  describePages,
  shellCommandOf,
} from "../../../../../tests/support/e2e/docs/shell_pages.ts";

const COPY = "cp -r $ROOT/contrib/etcd/deploy/* .";

describePages("the etcd server's README and deployment pages", {
  pages: ["README.md", "docs/deployment.md", "docs/operations.md"].map((page) =>
    `contrib/etcd/${page}`
  ),
  situations: {
    "Try it": "",
    "Containers": COPY,
    "Kubernetes": `
      cluster
      balsa backup kv.backup
      lose 1 2 3
      rm logs/*
      ${COPY}`,
    "systemd": COPY,
    "Renew the certificate": `${COPY}; ./make_secrets.sh kv-1`,
  },
  prelude: `SERVER="${shellCommandOf("contrib/etcd/main.ts")}"\n` +
    Deno.readTextFileSync("contrib/etcd/tests/verify/docs/pages.sh"),
  needs: ["etcd"],
});
