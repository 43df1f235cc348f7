import { defineConfig } from "vitest/config";

// The oldest browsers that know `light-dark()`, so that it need not be rewritten.
const BROWSERS = ["chrome123", "firefox120", "safari17.5"];

const PARTS = [
  /src\/actions\/(\w+Button|FormDialog|useDraft)\./,
  /src\/ui\/(NamePicker|Records|Search|save|useQueryParams)\./,
  /src\/.*\/(Entry|Facts|NotFound|Totals|content|features|task|useClock)\./,
];

export default defineConfig(({ mode }) => ({
  // `npm run dev` shows a pool that is only in memory; `vite --mode development` speaks to a host, whose address POOL_WEB holds.
  define: { __FAKE__: JSON.stringify(mode === "fake") },
  build: {
    outDir: mode === "fake" ? "node_modules/.fake" : "dist",
    emptyOutDir: true,
    target: BROWSERS,
    cssTarget: BROWSERS,
    // The policy for content permits `data:` addresses only for images.
    assetsInlineLimit: 0,
    modulePreload: { polyfill: false },
    reportCompressedSize: true,
    rollupOptions: {
      output: {
        // Bundle what the first page loads anyway, so that other pages need fewer import statements.
        codeSplitting: {
          groups: [
            { name: "libraries", tags: ["$initial"], test: /node_modules|preload-helper/ },
            { name: "shared", tags: ["$initial"], test: /\.tsx?$/, minShareCount: 2 },
            // Small modules that many pages use cost more as separate files than their code does.
            { name: "parts", test: id => PARTS.some(part => part.test(id)) },
            { name: "logins", test: /(login|session)_pb|api\/oidc/ },
            { name: "window", test: /FullScreen|OwnWindow/ },
          ],
        },
        entryFileNames: "assets/[name]-[hash:7].js",
        chunkFileNames: "assets/[name]-[hash:7].js",
        assetFileNames: "assets/[name]-[hash:7][extname]",
      },
    },
  },
  server: {
    host: "127.0.0.1",
    ...(process.env.POOL_WEB && {
      proxy: { "^/(pool\\.v1\\..*|upload/.*|alive)": { target: process.env.POOL_WEB, secure: false } },
    }),
  },
  test: { include: ["src/**/*.test.{ts,tsx}"], environment: "node" },
}));
