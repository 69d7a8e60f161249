// Bundles the front end into the directory given as the argument. `ci/console` runs it.

import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { build } from "esbuild";

const out = resolve(process.argv[2]);
process.chdir(import.meta.dirname);
mkdirSync(out, { recursive: true });
await build({
  entryPoints: { app: "src/app.tsx" },
  outdir: out,
  bundle: true,
  minify: true,
  target: "es2023",
  format: "esm",
  legalComments: "none",
});
await build({
  entryPoints: { app: "src/styles/app.css" },
  outdir: out,
  bundle: true,
  minify: true,
  external: ["inter.woff2"],
});
const font = "@fontsource-variable/inter";
copyFileSync(`node_modules/${font}/files/inter-latin-wght-normal.woff2`, join(out, "inter.woff2"));
for (const name of ["index.html", "icon.svg"]) copyFileSync(`src/${name}`, join(out, name));
const licenses = ["preact", "uplot", font].map(
  (name) => `${name}\n\n${readFileSync(`node_modules/${name}/LICENSE`, "utf8")}`,
);
writeFileSync(join(out, "licenses.txt"), licenses.join("\n\n"));
