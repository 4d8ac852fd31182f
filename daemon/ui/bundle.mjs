// Bundles web/ into files with hashed names and the page that loads them: node bundle.mjs CRATE_DIR OUT_DIR.
// This script runs from a copy next to node_modules, which is outside the source tree.

import { createHash } from "node:crypto";
import { readFileSync, readdirSync, writeFileSync } from "node:fs";
import { basename, dirname, join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";

const [crate, out] = process.argv.slice(2).map((path) => resolve(path));
const scriptDirectory = dirname(fileURLToPath(import.meta.url));

const { metafile } = await build({
  absWorkingDir: scriptDirectory,
  entryPoints: { main: join(crate, "web/main.tsx") },
  tsconfig: join(crate, "tsconfig.json"),
  nodePaths: [join(scriptDirectory, "node_modules")],
  outdir: out,
  entryNames: "[name]-[hash]",
  chunkNames: "[name]-[hash]",
  bundle: true,
  splitting: true,
  minify: true,
  format: "esm",
  target: "es2022",
  legalComments: "none",
  metafile: true,
  logLevel: "warning",
});

const url = (path) => `/ui/assets/${basename(path)}`;

function emit(name, extension, content) {
  const file = `${name}-${createHash("sha256").update(content).digest("hex").slice(0, 8)}.${extension}`;
  writeFileSync(join(out, file), content);
  return url(file);
}

/** The licence texts of the bundled packages, which their licences require to be distributed with them. */
function licenses() {
  const packages = Object.keys(metafile.inputs).map((path) => /node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(path)?.[1]);
  const texts = [...new Set(packages.filter(Boolean))].sort().map((name) => {
    const directory = join(scriptDirectory, "node_modules", name);
    const file = readdirSync(directory).find((entry) => /^licen[cs]e/i.test(entry));
    if (!file) throw new Error(`the package ${name} has no licence file`);
    return `${name}\n\n${readFileSync(join(directory, file), "utf8")}`;
  });
  return texts.join("\n\n");
}

const [script, main] = Object.entries(metafile.outputs).find(([, output]) => output.entryPoint?.endsWith("main.tsx"));
const staticImports = main.imports.filter((entry) => entry.kind === "import-statement");
const head = [
  `<link rel="icon" href="${emit("icon", "svg", readFileSync(join(crate, "web/icon.svg")))}">`,
  `<link rel="license" href="${emit("licenses", "txt", licenses())}">`,
  `<link rel="stylesheet" href="${url(main.cssBundle)}">`,
  ...staticImports.map((entry) => `<link rel="modulepreload" href="${url(entry.path)}">`),
  `<script type="module" src="${url(script)}"></script>`,
];
const page = readFileSync(join(crate, "web/index.html"), "utf8");
writeFileSync(join(out, "index.html"), page.replace("<!-- bundle -->", head.join("")));
