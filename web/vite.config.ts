import { fileURLToPath } from "node:url";
import { defineConfig, type Plugin } from "vite";

/**
 * Rewrites the inline styles of xterm.js, which the Content Security Policy blocks, to use the CSSOM.
 * See src/remote/adopted-style.ts. The build fails if an upgrade changes the patterns.
 */
function xtermWithoutInlineStyles(): Plugin {
  const rewrites: [RegExp, string][] = [
    [/createElement\("style"\)/g, 'createElement("adopted-style")'],
    [/\.setAttribute\("style",/g, ".style.cssText=("],
  ];
  return {
    name: "xterm-without-inline-styles",
    transform: {
      filter: { id: /xterm\.mjs$/ },
      handler(code) {
        for (const [pattern, replacement] of rewrites) {
          if (!code.match(pattern)) this.error(`xterm.js no longer contains ${pattern}`);
          code = code.replace(pattern, replacement);
        }
        return code;
      },
    },
  };
}

export default defineConfig({
  plugins: [xtermWithoutInlineStyles()],
  resolve: { alias: { "@": fileURLToPath(new URL("src", import.meta.url)) } },
  build: {
    outDir: "../internal/rpc/console/dist",
    emptyOutDir: true,
    target: "es2023",
    assetsInlineLimit: 0,
    modulePreload: { polyfill: false },
    license: { fileName: "licenses.txt" },
  },
});
